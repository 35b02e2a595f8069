//go:build linux

package assign

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// weights has the number of slots of each endpoint.
type weights map[netip.AddrPort]int

func endpointAt(n int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}), 80)
}

// weigh brings the pool to the weights, checks every look-up after each step, and counts the elements that it adds.
func (k *kernelInWords) weigh(t *testing.T, want weights) (added map[rules.SetName]int) {
	t.Helper()
	plan := planOf([]int{})
	pool := &plan.Pools[0]
	pool.Class, pool.Endpoints = nftables.Class{}, slices.SortedFunc(maps.Keys(want), netip.AddrPort.Compare)
	for _, e := range pool.Endpoints {
		pool.SlotsPerEndpoint, pool.Class.SlotCount = append(pool.SlotsPerEndpoint, want[e]), pool.Class.SlotCount+want[e]
	}
	if pool.Class.SlotCount == len(want) {
		pool.SlotsPerEndpoint = nil
	}
	key := plan.Frontends[0].Key
	before := k.state.frontends[key]
	c, err := Assign(k.state, Plan{Name: model.ServiceName{Name: "web"}, ServicePlan: plan})
	if err != nil {
		t.Fatal(err)
	}
	b := k.state.NewBatch()
	b.Add(c)
	added = map[rules.SetName]int{}
	for step := range NumSteps {
		ops := b.Operations(step)
		for e := range ops.Add {
			added[e.Set]++
		}
		b.MarkCommitted(step, ops)
		inUse := pool.Class.SlotCount
		if step != StepClean {
			inUse = max(inUse, int(before.Class.SlotCount))
		}
		for i, ep := range k.state.poolByID(k.state.frontends[key].PoolID).slots[:inUse] {
			if _, ok := k.state.endpointAddr(ep); !ok {
				t.Fatalf("after step %d, slot %d has no endpoint", step, i)
			}
		}
	}
	got := weights{}
	for _, e := range k.state.Endpoints(k.state.frontends[key].PoolID) {
		got[e]++
	}
	if !maps.Equal(got, want) || len(k.state.endpoints) != len(want) {
		t.Fatalf("got %v with %d ids, want %v", got, len(k.state.endpoints), want)
	}
	return added
}

func TestAnyChangeOfWeightsWritesOnlyTheMissingSlots(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		k, before := newKernelInWords(), weights{}
		for range 10 {
			want, most, missing := weights{}, []int{1, 3, 100}[r.IntN(3)], 0
			for range 1 + r.IntN(8) {
				want[endpointAt(r.IntN(10))] = 1 + r.IntN(most)
			}
			size := 0
			for e, n := range want {
				size, missing = size+n, missing+max(0, n-before[e])
			}
			old := 0
			for _, n := range before {
				old += n
			}
			// The slots that a shrinking pool loses may have to be made up for.
			if got, limit := k.weigh(t, want)[rules.PoolSlotMap], missing+max(0, old-size); got > limit {
				t.Fatalf("seed %d: %d slots are written from %v to %v, want at most %d", seed, got, before, want, limit)
			}
			if again := k.weigh(t, want); len(again) > 0 {
				t.Fatalf("seed %d: the same plan writes %v", seed, again)
			}
			before = want
		}
	}
}

func TestReplacedEndpointsPassOnTheirSlots(t *testing.T) {
	k := newKernelInWords()
	k.weigh(t, weights{endpointAt(1): 192, endpointAt(2): 32, endpointAt(3): 32})
	got := k.weigh(t, weights{endpointAt(9): 192, endpointAt(8): 32, endpointAt(3): 32})
	if want := (map[rules.SetName]int{rules.EndpointAddrMap: 2}); !maps.Equal(got, want) {
		t.Errorf("written are %v, want %v", got, want)
	}
}
