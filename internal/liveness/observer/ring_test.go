package observer

import (
	"math/rand/v2"
	"slices"
	"testing"

	"minato/internal/model"
)

func ringOf(s *model.Snapshot) *Ring {
	r := &Ring{}
	r.Update(s)
	return r
}

// Agents of different releases must agree on the ring.
func TestAnIDIsTheStartOfTheSHA256(t *testing.T) {
	if got := IDOf("abc"); got != 0xba7816bf8f01cfea {
		t.Errorf("got %x", got)
	}
}

func TestObserversAreSpreadOverTheZones(t *testing.T) {
	r := ringOf(testSnapshot(1000, 3))
	numWithMajorityZone := 0
	for _, m := range r.members {
		observers := r.observersOf(m.ID)
		if len(observers) != numObservers || slices.Contains(observers, m.ID) {
			t.Fatalf("%s has the observers %v", m.Name, observers)
		}

		perZone := map[string]int{}
		for _, id := range observers {
			o, _ := r.Lookup(id)
			if perZone[o.Zone]++; perZone[o.Zone] == Quorum {
				numWithMajorityZone++
			}
			if !slices.Contains(r.subjectsOf(id), m.ID) {
				t.Fatalf("%s does not know that it observes %s", o.Name, m.Name)
			}
		}
	}

	// Sometimes a zone has no node among the successors.
	if numWithMajorityZone > 20 {
		t.Errorf("one zone has a quorum for %d of 1,000 nodes", numWithMajorityZone)
	}
}

func TestANewNodeChangesOnlyTheObserversOfItsSubjects(t *testing.T) {
	small, large := ringOf(testSnapshot(500, 3)), ringOf(testSnapshot(501, 3))
	changed := 0
	for _, m := range small.members {
		if !slices.Equal(small.observersOf(m.ID), large.observersOf(m.ID)) {
			changed++
		}
	}
	if changed == 0 || changed > MaxSubjects {
		t.Errorf("%d nodes have other observers", changed)
	}
}

func TestAnUpdatedRingEqualsANewOne(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	snapshot := model.EmptySnapshot()
	r := ringOf(snapshot)
	for step := range 2000 {
		node := testNode(random.IntN(6), 1+random.IntN(3))
		node.Ready = random.IntN(4) > 0
		snapshot = snapshot.Edit(func(e *model.Editor) {
			switch random.IntN(4) {
			case 0:
				e.DeleteNode(node.Name)
			case 1:
				e.SetAgent(node.Name, random.IntN(3) == 0)
			default:
				e.SetNode(node)
			}
		})

		r.Update(snapshot)
		if want := ringOf(snapshot).members; !slices.Equal(r.members, want) {
			t.Fatalf("step %d: got %v, want %v", step, r.members, want)
		}
	}
}

func TestOtherChangesLeaveTheRingAlone(t *testing.T) {
	snapshot := testSnapshot(200, 3)
	r := ringOf(snapshot)
	before := r.revision
	r.Update(snapshot.Edit(func(e *model.Editor) {
		e.SetService(&model.Service{Name: model.ServiceName{Namespace: "default", Name: "web"}})
		node := testNode(7, 3)
		node.Terminating = true
		e.SetNode(node)
	}))
	if r.revision != before {
		t.Error("the ring has changed")
	}
}
