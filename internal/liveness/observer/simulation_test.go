package observer

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"minato/internal/model"
)

// simNode is a node in a simulation. Its zero state is healthy.
type simNode struct {
	index int
	id    ID
	agent *Agent
	last  Decision

	dead        bool // the node neither runs nor answers
	side        int  // packets get through only between nodes on the same side
	deaf, mute  bool // the node receives nothing, or its packets are lost
	lacksAPI    bool
	pausedUntil time.Duration
	backlog     []packet // what arrived during a pause
	read        Input    // the Lease as the node has last read it
	profile     Profile
	isStarting  bool
	isOf07      bool // the agent sends no Hello, and knows no Roster
}

type packet struct {
	from ID
	m    Message
}

// simulation runs Agents on a lossy network. They tick in a random but fixed order, and read a change of the Lease in
// the next round.
type simulation struct {
	t        *testing.T
	rand     *rand.Rand
	now      time.Duration
	loss     float64
	ring     Ring
	snapshot *model.Snapshot
	nodes    []*simNode
	byID     map[ID]*simNode
	cutLinks map[[2]ID]bool // from, to

	apiDown      bool
	lease        Listing
	roster       *Roster
	rosterWrites int
	listedAt     map[ID]time.Duration
	writes       int
	// mayAccuse reports whether a verdict on the node would be right. Any other verdict fails the test.
	mayAccuse func(*simNode) bool
}

func testNode(i, zones int) *model.Node {
	return &model.Node{Name: fmt.Sprint("node", i), Zone: fmt.Sprint("zone", i%zones), Ready: true,
		Addrs: []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})}}
}

func testSnapshot(size, zones int) *model.Snapshot {
	return model.EmptySnapshot().Edit(func(e *model.Editor) {
		for i := range size {
			e.SetNode(testNode(i, zones))
		}
	})
}

// newSimulation returns a cluster whose recorders have warmed up.
func newSimulation(t *testing.T, seed uint64, size, zones int, loss float64) *simulation {
	s := &simulation{t: t, rand: rand.New(rand.NewPCG(seed, 0)), loss: loss, snapshot: testSnapshot(size, zones),
		byID: map[ID]*simNode{}, cutLinks: map[[2]ID]bool{}, listedAt: map[ID]time.Duration{}}
	s.mayAccuse = func(n *simNode) bool { return n.dead }
	s.ring.Update(s.snapshot)

	for _, i := range s.rand.Perm(size) {
		n := &simNode{index: i, id: IDOf(testNode(i, zones).Name)}
		s.restart(n)
		s.nodes = append(s.nodes, n)
		s.byID[n.id] = n
	}

	s.run(max(warmUp, refuteDelay) + time.Second)
	return s
}

func (s *simulation) restart(n *simNode) {
	n.dead = false
	n.agent = NewAgent(testNode(n.index, 1).Name, &s.ring, func(to ID, m Message) { s.deliver(n, s.byID[to], m) }, s.now)
}

func (s *simulation) deliver(from, to *simNode, m Message) {
	m.IgnoresRoster = from.isOf07
	blocked := to.dead || to.deaf || from.mute || from.side != to.side || s.cutLinks[[2]ID{from.id, to.id}]
	switch {
	case from.isOf07 && m.Kind == Hello:
	case blocked || s.rand.Float64() < s.loss:
	case s.now < to.pausedUntil:
		to.backlog = append(to.backlog, packet{from.id, m})
	default:
		to.agent.Receive(from.id, m)
	}
}

func (s *simulation) run(d time.Duration) {
	for end := s.now + d; s.now < end; {
		s.round()
	}
}

func (s *simulation) round() {
	s.now += Interval
	for id, entry := range s.lease {
		if !entry.Expired && s.now-s.listedAt[id] >= VerdictTTL {
			s.lease = maps.Clone(s.lease)
			s.lease[id] = Entry{Node: entry.Node, InForce: true, Expired: true}
		}
	}

	published := Input{Listing: s.lease, Roster: s.roster}
	for _, n := range s.nodes {
		if n.dead || s.now < n.pausedUntil {
			continue
		}
		for _, p := range n.backlog {
			n.agent.Receive(p.from, p.m)
		}
		n.backlog = nil

		hasAPI := !s.apiDown && !n.lacksAPI
		if hasAPI {
			n.read = published
		}
		n.read.Profile = n.profile
		n.read.IsStarting = n.isStarting
		n.last = n.agent.Tick(s.now, n.read)
		if n.isOf07 {
			n.last.RosterUpdate = RosterUpdate{}
		}
		if hasAPI {
			s.write(n.last)
		}
	}
}

func (s *simulation) write(d Decision) {
	if update := d.RosterUpdate; update.From == s.roster && update.To != s.roster {
		s.roster = update.To
		s.rosterWrites++
	}
	if len(d.Add)+len(d.Remove) == 0 {
		return
	}

	next := Listing{}
	maps.Copy(next, s.lease)
	for _, id := range d.Remove {
		delete(next, id)
	}
	for _, v := range d.Add {
		id := IDOf(v.Node)
		if !v.HasQuorum() || !s.mayAccuse(s.byID[id]) {
			s.t.Errorf("false verdict at %s: %+v", s.now, v)
		}
		next[id] = Entry{Node: v.Node, InForce: true}
		s.listedAt[id] = s.now
	}

	if !maps.Equal(next, s.lease) {
		s.writes++
	}
	s.lease = next
}

func (s *simulation) pick(count int) (nodes []*simNode) {
	for _, i := range s.rand.Perm(len(s.nodes))[:count] {
		nodes = append(nodes, s.nodes[i])
	}
	return nodes
}

func (s *simulation) observersOf(n *simNode) (observers []*simNode) {
	for _, id := range s.ring.observersOf(n.id) {
		observers = append(observers, s.byID[id])
	}
	return observers
}

// wantListed checks that the Lease lists exactly these nodes.
func (s *simulation) wantListed(nodes ...*simNode) {
	s.t.Helper()
	for _, n := range s.nodes {
		want := slices.Contains(nodes, n)
		if _, listed := s.lease[n.id]; listed != want {
			s.t.Errorf("at %s, node%d is listed: %t, want %t", s.now, n.index, listed, want)
		}
	}
}

// wantInDoubt checks that exactly these live nodes are in doubt.
func (s *simulation) wantInDoubt(nodes ...*simNode) {
	s.t.Helper()
	for _, n := range s.nodes {
		if want := slices.Contains(nodes, n); !n.dead && n.last.InDoubt != want {
			s.t.Errorf("at %s, node%d is in doubt: %t, want %t", s.now, n.index, n.last.InDoubt, want)
		}
	}
}

// runWithPauses runs the simulation while one node in a hundred starts a pause below the timeout in every second.
func (s *simulation) runWithPauses(d time.Duration) {
	for end := s.now + d; s.now < end; s.round() {
		for range max(1, len(s.nodes)/500) {
			if n := s.nodes[s.rand.IntN(len(s.nodes))]; s.now >= n.pausedUntil+Timeout {
				n.pausedUntil = s.now + time.Duration(s.rand.Int64N(int64(Timeout)))
			}
		}
	}
}

// faults each start a fault that lasts until heal. They return the nodes that must get a verdict.
var faults = []func(*simulation) []*simNode{
	func(s *simulation) []*simNode { return s.kill(s.pick(1)) },
	func(s *simulation) []*simNode { return s.kill(s.pick(min(40, len(s.nodes)/25))) },
	func(s *simulation) []*simNode { // a third or a half is cut off, and still reaches the API
		divisor := 2 + s.rand.IntN(2)
		for _, n := range s.nodes {
			n.side = min(1, n.index%divisor)
		}
		return nil
	},
	func(s *simulation) []*simNode { // a rack is cut off with a recorder in it, and still reaches the API
		rack := append(s.pick(min(40, len(s.nodes)/25)), s.byID[s.ring.recorders()[0]])
		for _, n := range rack {
			n.side = 1
		}
		s.mayAccuse = func(n *simNode) bool { return n.side == 1 }
		return nil
	},
	func(s *simulation) []*simNode { // one node in twenty loses one direction of the link to an observer
		for _, n := range s.pick(len(s.nodes) / 20) {
			link := [2]ID{n.id, s.observersOf(n)[s.rand.IntN(numObservers)].id}
			if s.rand.IntN(2) == 0 {
				link[0], link[1] = link[1], link[0]
			}
			s.cutLinks[link] = true
		}
		return nil
	},
	func(s *simulation) []*simNode { // one node is deaf, and one is mute
		nodes := s.pick(2)
		nodes[0].deaf = true
		nodes[1].mute = true
		s.mayAccuse = func(n *simNode) bool { return n.deaf || n.mute }
		return nodes
	},
	func(s *simulation) []*simNode {
		s.apiDown = true
		s.kill(s.pick(3))
		return nil
	},
}

// kill returns the killed nodes that have enough live observers for a verdict.
func (s *simulation) kill(nodes []*simNode) []*simNode {
	for _, n := range nodes {
		n.dead = true
	}
	return slices.DeleteFunc(nodes, func(n *simNode) bool {
		return len(slices.DeleteFunc(s.observersOf(n), func(o *simNode) bool { return o.dead })) < Quorum
	})
}

// heal ends all faults. The API returns last, so no verdict may come from the votes of its outage.
func (s *simulation) heal() {
	clear(s.cutLinks)
	for _, n := range s.nodes {
		n.side, n.deaf, n.mute = 0, false, false
		if n.dead {
			s.restart(n)
		}
	}

	s.runWithPauses(time.Second)
	s.apiDown = false
	s.mayAccuse = func(n *simNode) bool { return n.dead }
}

// simulate goes through the faults in turn, one every 30 s.
func simulate(t *testing.T, seed uint64, size int, duration time.Duration) {
	zones := []int{3, 1, 2}[seed%3]
	s := newSimulation(t, seed, size, zones, 0.01)

	var delays []time.Duration
	maxWrites := 0
	for i := 0; i < int(duration/(30*time.Second)); i++ {
		start, writesBefore := s.now, s.writes
		failed := faults[i%len(faults)](s)
		s.runWithPauses(10 * time.Second)
		for _, n := range failed {
			if !s.lease[n.id].InForce {
				t.Errorf("at %s, the failed node%d has no verdict", s.now, n.index)
				continue
			}
			delays = append(delays, s.listedAt[n.id]-start)
		}
		maxWrites = max(maxWrites, s.writes-writesBefore)

		s.heal()
		s.runWithPauses(17 * time.Second)
		s.run(2 * time.Second)
		s.wantListed()
		s.wantInDoubt()
	}

	slices.Sort(delays)
	t.Logf("simulated, %d nodes in %d zones: %d verdicts after %s (median) to %s, at most %d writes for one fault",
		size, zones, len(delays), delays[len(delays)/2], delays[len(delays)-1], maxWrites)
}

// test/stress/observers passes larger values.
var (
	simulatedSeeds = flag.Uint64("seeds", 3, "how many simulations to run")
	simulatedNodes = flag.Int("nodes", 200, "the size of the simulated cluster")
	simulatedTime  = flag.Duration("simulate", 210*time.Second, "the simulated time")
)

func TestSimulatedFaultsCauseNoFalseVerdict(t *testing.T) {
	for seed := range *simulatedSeeds {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) { simulate(t, seed, *simulatedNodes, *simulatedTime) })
	}
}
