// Package lan announces load balancer addresses on a node's links: it answers requests for them, by ARP (RFC 826) or
// for IPv6 by Neighbor Discovery (RFC 4861), and tells every machine on the link when an address has come to this node.
//
// No interface has these addresses, so nothing of them is left when the process ends, and the kernel never answers for
// them itself: the dataplane takes their packets before they are routed. A Speaker is an apply.Publisher: it stops
// answering in the withdraw phase, and starts when the dataplane is ready. It announces what package announce has
// planned, and decides nothing. When another machine uses one of the addresses, the Speaker reports the conflict and
// announces the address again (RFC 5227, 2.4 c), but does not give it up.
//
// A Speaker knows no protocol. It has a Transport for each link: arpLink or ndpLink.
package lan

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

const (
	// A new address is announced this often at first. The pause is longer than the second in which Linux ignores a
	// second change of an address (metallb#172).
	numQuickAnnouncements = 5
	quickAnnounceInterval = 1100 * time.Millisecond
	// Later announcements never end, because switches forget where an address is (metallb#2910).
	slowAnnounceInterval = 30 * time.Second
	// An address that moves to another node is answered for here until that node announces it, but no longer than this.
	handoverTimeout = time.Second
	// Pauses between attempts to open a link that has failed.
	minRetryDelay, maxRetryDelay = 100 * time.Millisecond, 10 * time.Second
)

// Config is what a Speaker works with.
type Config struct {
	Node  string
	Netns netns.NS
	// Addr is the node's own address. The Speaker announces addresses of the same IP family.
	Addr       netip.Addr
	ExtraAddrs []netip.Addr // further addresses of the node, see WatchLinks
	// WatchLinks is nil for WatchLinks, and Open is nil for real links.
	WatchLinks    func(context.Context, netns.NS, []netip.Addr, func([]Link)) error
	OpenTransport func(ns netns.NS, l Link, from netip.Addr) (Transport, error)
	// OnConflict, optional, is called once when another machine keeps claiming an address of these Services. It must not
	// call the Speaker.
	OnConflict func(services []model.ServiceName, text string)
	// OnMissingInterface, optional, is called once when this node is chosen for an address of these Services, but may
	// announce it only on interfaces that it does not have. It must not call the Speaker.
	OnMissingInterface func(services []model.ServiceName, text string)
	// OnOutsideSubnet, optional, is called once when an address of these Services is in the network of none of the links.
	// It must not call the Speaker.
	OnOutsideSubnet func(services []model.ServiceName, text string)
	// HasSuccessor, optional, reports whether another process has taken over the node. That process decides which node
	// announces an address, so this one gives an address up as soon as another node announces it.
	HasSuccessor func() bool
	// IsNodeMAC, optional, recognizes the other nodes of the cluster. Their claims are no conflict: a slow node may claim
	// an address for some time after it has moved.
	IsNodeMAC func(net.HardwareAddr) bool
	// MayHaveFailedOver, optional, reports whether other nodes may have taken over; see heartbeat.Heartbeat.Unfit.
	MayHaveFailedOver func() bool
	Log               *slog.Logger
}

// Transport sends and receives the packets of one protocol on one link. One goroutine calls Receive, and another one
// calls the other methods. After Close, Receive returns an error that wraps os.ErrClosed.
type Transport interface {
	Receive() (Message, error)
	Answer(Message) error      // answers a request: this node has the address
	Announce(netip.Addr) error // tells every machine that this node has the address, and probes for another owner
	Probe(netip.Addr) error    // asks who has an address, without claiming it
	Close() error
}

// Message is a request for the owner of Addr, or, where From is the same address, an announcement that MAC has it.
type Message struct {
	Addr netip.Addr
	From netip.Addr // the sender's; unspecified in a probe, which asks whether Addr is free
	MAC  MAC        // of the sender
}

// Speaker announces addresses of one IP family. Its methods are safe for concurrent use.
type Speaker struct {
	cfg             Config
	scheduleChanged wake.Signal // nextDueAt has changed

	mu           sync.Mutex
	plan         *announce.Plan
	pendingAddrs map[netip.Addr]bool // planned for this node, and not announced before Publish
	peers        []model.Peer        // as of the last Publish
	addrs        map[netip.Addr]*addrState
	nextDueAt    time.Time // no address has to be announced before
	activeLinks  []*activeLink
	linkStates   model.LANInterfaces // also those without a port, because they are down
	linksListed  bool                // the links were listed
	muted        bool

	// announceMu is held while due addresses are announced. Publish holds it from the start, so that it announces its
	// new addresses itself, and learns when that fails.
	announceMu sync.Mutex
}

// addrState is an address that this node announces, or answers for until another node does.
type addrState struct {
	announceCount  int       // announcements so far
	announceAt     time.Time // of the next announcement
	handoverEndsAt time.Time // end of the handover to another node; zero while the address is this node's
	claimant       claimant
	// hasNoLink says that no link may announce the address, and outside that it is in the network of none.
	hasNoLink, outsideSubnets bool
}

// New makes a Speaker. It announces nothing before Run.
func New(cfg Config) *Speaker {
	if cfg.OpenTransport == nil {
		cfg.OpenTransport = openTransport
	}
	if cfg.WatchLinks == nil {
		cfg.WatchLinks = WatchLinks
	}

	for _, report := range []*func([]model.ServiceName, string){&cfg.OnConflict,
		&cfg.OnMissingInterface, &cfg.OnOutsideSubnet} {
		if *report == nil {
			*report = func([]model.ServiceName, string) {}
		}
	}

	if cfg.HasSuccessor == nil {
		cfg.HasSuccessor = func() bool { return false }
	}

	return &Speaker{
		cfg:             cfg,
		scheduleChanged: wake.New(),
		plan:            &announce.Plan{},
		pendingAddrs:    map[netip.Addr]bool{},
		addrs:           map[netip.Addr]*addrState{},
	}
}

// Name is the component's name on the status board.
func (s *Speaker) Name() string {
	if s.cfg.Addr.Is6() {
		return "ndp"
	}
	return "arp"
}

// Withdraw stops announcing every address that next does not give to this node.
func (s *Speaker) Withdraw(_ context.Context, next *model.Snapshot) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.updatePlan(next)
	return nil
}

// updatePlan plans next. New addresses wait for Publish. The caller holds the mutex.
func (s *Speaker) updatePlan(next *model.Snapshot) {
	plan := s.plan.Next(next)
	plan.Diff(s.plan, func(a netip.Addr, last, planned *announce.Announcement) {
		t := s.addrs[a]
		switch {
		case a.Is6() != s.cfg.Addr.Is6():
		case planned == nil || planned.Node != s.cfg.Node:
			delete(s.pendingAddrs, a)
			s.releaseAddr(a, planned)
		case t == nil || !t.handoverEndsAt.IsZero():
			s.pendingAddrs[a] = true
		case last != nil && !slices.Equal(last.Interfaces, planned.Interfaces):
			t.announceCount = 0
			t.announceAt = time.Time{}
			s.nextDueAt = time.Time{}
		}
	})
	s.plan = plan // last, so that the next call repeats the work after a panic
}

// releaseAddr stops announcing an address. While this node can still forward its connections, the address is answered for
// until another node announces it: a client that asks in between would wait for a second before it asks again.
func (s *Speaker) releaseAddr(a netip.Addr, planned *announce.Announcement) {
	switch t := s.addrs[a]; {
	case t == nil:
		return
	// the last: the other node was quicker
	case planned == nil || !planned.CanForward(s.cfg.Node) || t.claimant.isNew(time.Now()):
		delete(s.addrs, a)
	case t.handoverEndsAt.IsZero():
		t.handoverEndsAt = time.Now().Add(handoverTimeout)
	default:
		return
	}
	s.cfg.Log.Info("stopped announcing a load balancer address", "address", a)
}

// Publish announces new addresses. An address whose Services are all held waits until one of them is programmed. When
// Publish returns, the new addresses have been announced: a pod on another node may wait for that before it stops.
func (s *Speaker) Publish(_ context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	s.announceMu.Lock()
	defer s.announceMu.Unlock()
	if some, err := s.activatePendingAddrs(next, held); !some || err != nil {
		return err
	}
	defer s.scheduleChanged.Notify()
	_, err := s.announceDue()
	return err
}

// activatePendingAddrs adds the new addresses of next. It reports whether this node has any, and fails if no link can announce them.
func (s *Speaker) activatePendingAddrs(next *model.Snapshot, held func(model.ServiceName) bool) (some bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.updatePlan(next)
	if s.muted {
		return false, nil
	}
	if !slices.Equal(s.peers, next.Peers) { // after a network partition, some machines have missed announcements
		s.peers = next.Peers
		s.reannounceAll()
	}

	for a := range s.pendingAddrs {
		services := s.plan.Lookup(a).Services
		if !slices.ContainsFunc(services, func(n model.ServiceName) bool { return !held(n) }) {
			continue
		}
		delete(s.pendingAddrs, a)
		s.addrs[a], s.nextDueAt = &addrState{}, time.Time{}
		s.cfg.Log.Info("announcing a load balancer address", "address", a, "services", services)
	}

	if len(s.addrs) == 0 {
		return false, nil // without addresses, no link is needed
	}
	return true, s.checkLinks()
}

// IsAnnounced reports whether requests for the address are answered now. They are not while another machine has just
// claimed it: that may be the node to which the address moves, which has learned of the move before this one, and an
// answer would take the clients back.
func (s *Speaker) IsAnnounced(a netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.addrs[a]
	now := time.Now()
	return t != nil && !t.hasNoLink && (t.handoverEndsAt.IsZero() || now.Before(t.handoverEndsAt)) && !t.claimant.isNew(now) &&
		!s.isPlanStale()
}

// isPlanStale reports whether the plan is from before a stall of this process. To announce by it would take the clients
// from the node that has stepped in, before this node relays their connections. The caller holds the mutex.
func (s *Speaker) isPlanStale() bool {
	if s.cfg.MayHaveFailedOver == nil || s.plan.Snapshot() == nil {
		return false
	}
	plannedAsFit := slices.ContainsFunc(s.plan.Snapshot().Peers, func(p model.Peer) bool {
		return p.NodeName == s.cfg.Node && p.State == model.PeerHealthy
	})
	return plannedAsFit && s.cfg.MayHaveFailedOver()
}

// SetMuted silences the Speaker without withdrawing anything, as if its program hung. Afterwards, it announces nothing
// before the next Publish.
func (s *Speaker) SetMuted(muted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.muted = muted
	if muted {
		s.plan = &announce.Plan{} // so that every address is new to the next Publish
		clear(s.addrs)
		clear(s.pendingAddrs)
	}
}

// reannounceAll makes every address due, as if it were new. The caller holds the mutex.
func (s *Speaker) reannounceAll() {
	for _, t := range s.addrs {
		t.announceCount = 0
		t.announceAt = time.Time{}
	}
	s.nextDueAt = time.Time{}
}

// announceLoop announces each address when it is due, until ctx ends.
func (s *Speaker) announceLoop(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-s.scheduleChanged:
		case <-timer.C:
		}
		s.announceMu.Lock()
		next, _ := s.announceDue() // the port of a link that fails logs the error
		s.announceMu.Unlock()
		timer.Reset(next)
	}
}

// announceDue announces the addresses that are due, and returns how long to wait for the next. A link that fails is
// opened anew, and then all addresses are due again. That is an error only if no other link works. The caller holds
// announcing.
func (s *Speaker) announceDue() (next time.Duration, err error) {
	due, next := s.takeDueAddrs(time.Now())
	sent := false
	for link, addrs := range due {
		var failure error
		for i := 0; i < len(addrs) && failure == nil; i++ {
			failure = link.Announce(addrs[i])
		}
		if failure != nil {
			link.fail(failure)
		}
		sent = sent || failure == nil
		err = errors.Join(err, failure)
	}

	if sent {
		return next, nil
	}
	return next, err
}

// takeDueAddrs takes the addresses that are due on each link, and returns how long to wait for the next.
func (s *Speaker) takeDueAddrs(now time.Time) (due map[*linkTransport][]netip.Addr, next time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if now.Before(s.nextDueAt) {
		return nil, s.nextDueAt.Sub(now)
	}
	if s.isPlanStale() {
		return nil, minRetryDelay
	}

	due = map[*linkTransport][]netip.Addr{}
	s.nextDueAt = now.Add(slowAnnounceInterval)
	for a, t := range s.addrs {
		if !t.handoverEndsAt.IsZero() {
			if !now.Before(t.handoverEndsAt) {
				delete(s.addrs, a)
			}
			continue
		}

		if !t.announceAt.After(now) {
			for _, p := range s.selectLinksAndWarn(a, t) {
				if p.transport != nil {
					due[p.transport] = append(due[p.transport], a)
				}
			}
			t.announceCount++
			pause := slowAnnounceInterval
			if t.announceCount < numQuickAnnouncements {
				pause = quickAnnounceInterval
			}
			t.announceAt = now.Add(pause)
		}

		if t.announceAt.Before(s.nextDueAt) {
			s.nextDueAt = t.announceAt
		}
	}
	return due, s.nextDueAt.Sub(now)
}
