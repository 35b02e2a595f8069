package lan

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/livenesstest"
)

// segment is a LAN in memory, on which Speakers hear each other.
type segment struct {
	t     *testing.T
	world *model.Snapshot
	addrs []netip.Addr
	sleep func(time.Duration)

	mu        sync.Mutex
	nodes     []*station
	probes    int
	announcer map[netip.Addr][]int // the nodes that have announced each address, without repetitions
}

// packet is a Message on its way.
type packet struct {
	Message
	arrivesAt time.Time
}

// latency lets the packets that two nodes send at once cross each other.
const latency = time.Millisecond

// station is a node on a segment. It applies its own corrections, as an agent does.
type station struct {
	*Speaker
	lan    *segment
	number int
	in     chan packet
	closed chan struct{}

	// segment.mu guards these.
	part   int // packets only reach the nodes in the same part
	record model.Liveness

	applied model.Liveness
}

func (s *station) mac() MAC { return MAC{2, 0, 0, 0, 0, byte(s.number)} }

func (s *station) send(msg Message, to MAC) error {
	s.lan.mu.Lock()
	defer s.lan.mu.Unlock()

	announcers := s.lan.announcer[msg.Addr]
	switch {
	case msg.From.IsUnspecified():
		s.lan.probes++
	case !msg.IsAnswer && (len(announcers) == 0 || announcers[len(announcers)-1] != s.number):
		s.lan.announcer[msg.Addr] = append(announcers, s.number)
	}

	msg.MAC = s.mac()
	for _, other := range s.lan.nodes {
		if other != s && other.part == s.part && (to == Broadcast || to == other.mac()) {
			other.in <- packet{Message: msg, arrivesAt: time.Now().Add(latency)}
		}
	}
	return nil
}

func (s *station) Answer(q Message) error {
	return s.send(Message{Addr: q.Addr, From: q.Addr, IsAnswer: true}, q.MAC)
}

func (s *station) Announce(addr netip.Addr) error {
	_ = s.send(Message{Addr: addr, From: addr}, Broadcast)
	return s.Probe(addr)
}

func (s *station) Probe(addr netip.Addr) error {
	return s.send(Message{Addr: addr, From: netip.IPv4Unspecified()}, Broadcast)
}

func (s *station) Receive() (Message, error) {
	select {
	case p := <-s.in:
		time.Sleep(time.Until(p.arrivesAt))
		return p.Message, nil
	case <-s.closed:
		return Message{}, os.ErrClosed
	}
}

func (s *station) Close() error {
	close(s.closed)
	return nil
}

func stationName(number int) string { return fmt.Sprint("node", number) }

// newSegment returns nodes that hear each other, and have announced their addresses.
func newSegment(t *testing.T, numNodes, numAddrs int) *segment {
	l := newEmptySegment(t, vip, numNodes, numAddrs)
	l.sleep = synctest.Sleep
	for i := range numNodes {
		s := &station{lan: l, number: i + 1, in: make(chan packet, 1<<14), closed: make(chan struct{})}
		l.start(s, Config{
			Addr:          netip.MustParseAddr("192.0.2.11"),
			OpenTransport: func(netns.NS, Link, netip.Addr) (Transport, error) { return s, nil },
			WatchLinks: func(ctx context.Context, _ netns.NS, _ []netip.Addr, found func([]Link)) error {
				found([]Link{{Name: "eth0", MAC: s.mac()}})
				<-ctx.Done()
				return nil
			},
		})
	}

	l.run(time.Minute)
	return l
}

// newEmptySegment returns a segment with addresses from first on, whose nodes have not started.
func newEmptySegment(t *testing.T, first netip.Addr, numNodes, numAddrs int) *segment {
	l := &segment{t: t, announcer: map[netip.Addr][]int{}}
	var names []string
	for addr := first; len(names) < numAddrs; addr = addr.Next() {
		names = append(names, fmt.Sprint("web", len(names)))
		l.addrs = append(l.addrs, addr)
	}

	world := World(first, names...)
	l.world = world.Edit(func(e *model.Editor) {
		for i := range numNodes {
			e.SetNode(&model.Node{Name: stationName(i + 1), Ready: true, Addrs: world.NodeByName("node1").Addrs})
		}
	})
	return l
}

// start runs the Speaker of a node. cfg says how it reaches the LAN.
func (l *segment) start(s *station, cfg Config) {
	s.record = model.Liveness{Self: stationName(s.number), Corrections: map[netip.Addr]model.Correction{}}
	cfg.Node = stationName(s.number)
	cfg.Log = slog.New(slog.DiscardHandler)
	cfg.Correct = func(addr netip.Addr, correction model.Correction) {
		l.mu.Lock()
		defer l.mu.Unlock()
		s.record.Corrections[addr] = correction
		if correction == 0 {
			delete(s.record.Corrections, addr)
		}
	}
	s.Speaker = New(cfg)

	l.mu.Lock()
	l.nodes = append(l.nodes, s)
	l.mu.Unlock()

	var running sync.WaitGroup
	l.t.Cleanup(running.Wait)
	running.Go(func() { _ = s.Run(l.t.Context()) })
}

// run lets time pass. Each node looks at its record ten times a second, and applies it if it has changed.
func (l *segment) run(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); l.sleep(100 * time.Millisecond) {
		for _, s := range l.nodes {
			l.mu.Lock()
			if !s.record.InDoubt() {
				clear(s.record.Corrections)
			}
			record := s.record
			record.Corrections = maps.Clone(record.Corrections)
			l.mu.Unlock()

			if !record.Equal(s.applied) {
				s.applied = record
				Apply(l.t, s.Speaker, livenesstest.With(l.world, record), Nobody)
			}
		}
	}
}

func (l *segment) set(part int, standing model.Standing, nodes ...*station) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range nodes {
		s.part = part
		s.record.Standing = standing
	}
}

// wantOneAnnouncerAmong checks that exactly one of the nodes answers for each address, and that its plan says so.
func (l *segment) wantOneAnnouncerAmong(nodes ...*station) (owners []int) {
	l.t.Helper()
	for _, addr := range l.addrs {
		answering := slices.DeleteFunc(slices.Clone(nodes), func(s *station) bool { return !s.IsAnnounced(addr) })
		if len(answering) != 1 {
			l.t.Fatalf("%d nodes answer for %s", len(answering), addr)
		}

		owners = append(owners, answering[0].number)
		for _, s := range nodes {
			if isPlanned := s.currentPlan().Lookup(addr).Node == stationName(s.number); isPlanned != (s == answering[0]) {
				l.t.Errorf("node%d plans to announce %s: %t, but node%d does", s.number, addr, isPlanned, answering[0].number)
			}
		}
	}
	return owners
}

func (s *station) currentPlan() *announce.Plan {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.plan
}

func TestNodesInDoubtMoveNothingAndProbeNoMoreThanFewWould(t *testing.T) {
	for _, numNodes := range []int{2, 30} {
		synctest.Test(t, func(t *testing.T) {
			const numAddrs, seconds = 20, 20
			l := newSegment(t, numNodes, numAddrs)
			l.set(0, model.CutOff, l.nodes...)
			l.run(3 * time.Second)

			l.mu.Lock()
			l.probes = 0
			l.mu.Unlock()
			l.run(seconds * time.Second)
			l.wantOneAnnouncerAmong(l.nodes...)

			l.mu.Lock()
			defer l.mu.Unlock()
			if perSecond := l.probes / numAddrs / seconds; perSecond > 2 {
				t.Errorf("%d nodes send %d probes a second for each address", numNodes, perSecond)
			}
			for addr, announcers := range l.announcer {
				if len(announcers) != 1 {
					t.Errorf("%s was announced by the nodes %v", addr, announcers)
				}
			}
		})
	}
}

func TestEachPartOfALANHasOneAnnouncerAndTheWholeHasTheOldOneAfterHealing(t *testing.T) {
	for _, others := range []model.Standing{model.InMajority, model.CutOff} {
		for cutFor := 2 * time.Second; cutFor < 13*time.Second; cutFor += 1130 * time.Millisecond {
			synctest.Test(t, func(t *testing.T) {
				l := newSegment(t, 5, 20)
				before := l.wantOneAnnouncerAmong(l.nodes...)

				l.set(0, others, l.nodes[2:]...)
				l.set(1, model.CutOff, l.nodes[:2]...)
				l.run(cutFor)
				l.wantOneAnnouncerAmong(l.nodes[:2]...)

				l.set(0, model.CutOff, l.nodes[:2]...) // only ARP works again
				l.run(2 * time.Second)
				after := l.wantOneAnnouncerAmong(l.nodes...)

				// The LAN may heal between a stand-in's probe and its announcement, which then moves the clients.
				standInsAreQuiet := cutFor > 9*time.Second
				if standInsAreQuiet && !slices.Equal(after, before) {
					t.Errorf("after %s, the announcers are %v, want %v", cutFor, after, before)
				}
			})
		}
	}
}

func TestANodeInDoubtYieldsToTheMajorityAndDoesNotPullItsClientsBack(t *testing.T) {
	for _, hearsTheMove := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			l := newSegment(t, 3, 20)
			if hearsTheMove {
				l.set(0, model.CutOff, l.nodes[0])
			} else {
				l.set(1, model.CutOff, l.nodes[0])
			}

			l.mu.Lock()
			for _, s := range l.nodes[1:] {
				s.record.Peers = []model.Peer{{NodeName: "node1", State: model.PeerDead}}
			}
			l.mu.Unlock()
			l.run(10 * time.Second)

			l.mu.Lock()
			clear(l.announcer)
			l.mu.Unlock()
			l.set(0, model.CutOff, l.nodes[0])
			l.run(2 * time.Second)
			if owners := l.wantOneAnnouncerAmong(l.nodes...); slices.Contains(owners, 1) {
				t.Errorf("the announcers are %v", owners)
			}

			l.run(time.Minute)
			l.mu.Lock()
			defer l.mu.Unlock()
			for addr, announcers := range l.announcer {
				if slices.Contains(announcers, 1) {
					t.Errorf("node1 has announced %s after its return", addr)
				}
			}
		})
	}
}

func TestANodeInDoubtStandsInForAnotherThatDiesLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newSegment(t, 4, 20)
		l.set(0, model.CutOff, l.nodes...)
		l.run(time.Minute)

		l.set(1, model.CutOff, l.nodes[0])
		l.run(2500 * time.Millisecond)
		l.wantOneAnnouncerAmong(l.nodes[1:]...)
	})
}
