package observer

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"slices"

	"minato/internal/model"
)

const (
	// numObservers is the number of agents that observe a node, and also the number of recorders.
	numObservers = 5
	// Quorum is the number of observers that must agree on a verdict.
	Quorum = numObservers/2 + 1
	// MaxSubjects is the number of a node's successors on the ring among which its observers are chosen. It therefore
	// also limits how many nodes one agent observes, even if that agent is alone in its zone.
	MaxSubjects = 16
)

// ID is a node's position on the ring. Messages name nodes by their IDs.
type ID uint64

// IDOf returns the ID of the named node.
func IDOf(node string) ID {
	sum := sha256.Sum256([]byte(node))
	return ID(binary.BigEndian.Uint64(sum[:]))
}

// Member is a node on the ring.
type Member struct {
	ID   ID
	Name string
	Zone string
	Addr netip.Addr
}

// Ring holds the nodes that the API reports as Ready and as having an agent, in the order of their IDs. The zero value
// is an empty ring.
type Ring struct {
	members  []Member
	snapshot *model.Snapshot
	revision int // increases whenever members changes
}

// Update brings the ring up to date with a snapshot. It visits only the nodes that have changed.
func (r *Ring) Update(next *model.Snapshot) {
	previous := r.snapshot
	r.snapshot = next
	if previous == next {
		return
	}

	// The first and the last known agent change the meaning of LacksAgent for every node.
	if previous == nil || previous.AgentsKnown() != next.AgentsKnown() {
		r.rebuild()
		return
	}

	changes := model.Diff(previous, next)
	for _, change := range changes.NodeChanges {
		r.updateNode(change.Name)
	}
	for _, name := range changes.Agents {
		r.updateNode(name)
	}
}

func (r *Ring) rebuild() {
	r.members = nil
	for node := range r.snapshot.Nodes() {
		if member, belongs := r.memberFor(node.Name); belongs {
			r.members = append(r.members, member)
		}
	}

	slices.SortFunc(r.members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	r.revision++
}

func (r *Ring) updateNode(name string) {
	member, belongs := r.memberFor(name)
	i, found := r.search(IDOf(name))
	switch {
	case belongs && !found:
		r.members = slices.Insert(r.members, i, member)
	case belongs && r.members[i] != member:
		r.members[i] = member
	case !belongs && found:
		r.members = slices.Delete(r.members, i, i+1)
	default:
		return
	}
	r.revision++
}

// memberFor returns the named node as a Member, and whether it belongs on the ring.
func (r *Ring) memberFor(name string) (Member, bool) {
	node := r.snapshot.NodeByName(name)
	if node == nil || !node.Ready || len(node.Addrs) == 0 || r.snapshot.LacksAgent(name) {
		return Member{}, false
	}
	return Member{ID: IDOf(name), Name: name, Zone: node.Zone, Addr: node.Addrs[0]}, true
}

func (r *Ring) search(id ID) (int, bool) {
	return slices.BinarySearchFunc(r.members, id, func(m Member, id ID) int { return cmp.Compare(m.ID, id) })
}

// Lookup returns the member with the given ID.
func (r *Ring) Lookup(id ID) (Member, bool) {
	i, found := r.search(id)
	if !found {
		return Member{}, false
	}
	return r.members[i], true
}

// observersOf returns the observers of a node. It takes the nearest successor from each zone, then the second nearest
// from each zone, and so on.
func (r *Ring) observersOf(id ID) []ID {
	first, found := r.search(id)
	numCandidates := len(r.members)
	if found {
		first++
		numCandidates--
	}
	numCandidates = min(numCandidates, MaxSubjects)

	var observers []ID
	chosenInZone := map[string]int{}
	for limit := 1; limit <= numObservers; limit++ {
		for i := range numCandidates {
			m := r.members[(first+i)%len(r.members)]
			if len(observers) < numObservers && chosenInZone[m.Zone] < limit && !slices.Contains(observers, m.ID) {
				observers = append(observers, m.ID)
				chosenInZone[m.Zone]++
			}
		}
	}
	return observers
}

// subjectsOf returns the nodes that a member observes.
func (r *Ring) subjectsOf(id ID) []ID {
	position, found := r.search(id)
	if !found {
		return nil
	}

	var subjects []ID
	for distance := 1; distance <= min(MaxSubjects, len(r.members)-1); distance++ {
		candidate := r.members[(position-distance+len(r.members))%len(r.members)].ID
		if slices.Contains(r.observersOf(candidate), id) {
			subjects = append(subjects, candidate)
		}
	}
	return subjects
}

// recorders returns the agents that count the votes, in the order in which they write.
func (r *Ring) recorders() []ID { return r.observersOf(0) }
