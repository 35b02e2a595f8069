// Package lan announces load balancer addresses on a node's Ethernet interfaces. It answers ARP requests (RFC 826) and
// IPv6 neighbor solicitations (RFC 4861) for them. When an address moves to this node, it sends gratuitous
// announcements to every machine on the link.
//
// The addresses are not assigned to any interface, so nothing is left behind when the process exits. The kernel never
// answers for them itself, and the dataplane intercepts their packets before routing.
//
// A Speaker is an apply.Publisher: it stops answering in the withdraw phase, and starts once the dataplane is ready. It
// only carries out the plan of package announce. When another machine uses one of the addresses, the Speaker reports
// the conflict and announces the address again (RFC 5227, 2.4 c), but does not give it up. The exception is an agent
// that has lost contact with the others; see contest.go.
//
// The Speaker is independent of the protocol. It uses one Transport per interface: an arpLink or an ndpLink.
package lan

import (
	"context"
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
	// numQuickAnnouncements is how many announcements of a new address are sent at quickAnnounceInterval.
	numQuickAnnouncements = 5
	// quickAnnounceInterval is just over a second, because Linux ignores a second change of a neighbor entry within one
	// second (metallb#172).
	quickAnnounceInterval = 1100 * time.Millisecond
	// slowAnnounceInterval is the time between announcements after the first numQuickAnnouncements. Announcements never
	// stop, because switches forget where an address is (metallb#2910).
	slowAnnounceInterval = 30 * time.Second

	// handoverTimeout limits how long this node keeps answering for an address that has moved, while it waits for the new
	// node to announce it.
	handoverTimeout = time.Second

	// minRetryDelay and maxRetryDelay bound the backoff between attempts to reopen a link that has failed.
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = 10 * time.Second
)

// Config configures a Speaker.
type Config struct {
	Node  string
	Netns netns.NS
	// Addr is the node's own address. The Speaker announces addresses of the same IP family.
	Addr       netip.Addr
	ExtraAddrs []netip.Addr // the node's other addresses; an interface that has one is always used

	// WatchLinks reports the node's interfaces. If it is nil, the package's WatchLinks function is used.
	WatchLinks func(context.Context, netns.NS, []netip.Addr, func([]Link)) error
	// OpenTransport opens an interface. If it is nil, a packet socket is used.
	OpenTransport func(ns netns.NS, l Link, from netip.Addr) (Transport, error)

	// OnConflict, if set, is called once when another machine keeps claiming an address of the given Services. It must not
	// call the Speaker.
	OnConflict func(services []model.ServiceName, text string)
	// OnMissingInterface, if set, is called once when this node is elected for an address of the given Services, but has
	// none of the interfaces on which it may announce the address. It must not call the Speaker.
	OnMissingInterface func(services []model.ServiceName, text string)
	// OnOutsideSubnet, if set, is called once when an address of the given Services is not in the subnet of any
	// interface. It must not call the Speaker.
	OnOutsideSubnet func(services []model.ServiceName, text string)

	// HasSuccessor, if set, reports whether a newer process has replaced this one. This process's plan is then outdated,
	// so it stops answering for an address as soon as another machine announces it.
	HasSuccessor func() bool
	// IsNodeMAC, if set, reports whether a MAC address belongs to another node of the cluster. Such a node is not reported
	// as a conflict, because a slow node may keep announcing an address for a while after it has moved.
	IsNodeMAC func(net.HardwareAddr) bool
	// MayHaveFailedOver, if set, reports whether other nodes may have taken over this node's addresses; see
	// heartbeat.Heartbeat.MayHaveFailedOver.
	MayHaveFailedOver func() bool
	// Correct, if set, adds a finding about an address to the model.Liveness of later snapshots. It must not call the
	// Speaker.
	Correct func(netip.Addr, model.Correction)

	Log *slog.Logger
}

// Transport sends and receives the packets of one protocol, ARP or NDP, on one interface. One goroutine calls Receive,
// and another one calls the other methods.
type Transport interface {
	// Receive returns the next request or announcement. After Close, it returns an error that wraps os.ErrClosed.
	Receive() (Message, error)
	// Answer replies to a request, saying that this node has the address.
	Answer(Message) error
	// Announce tells every machine on the link that this node has the address, and probes for another owner.
	Announce(netip.Addr) error
	// Probe asks whether any machine has the address, without claiming it.
	Probe(netip.Addr) error
	Close() error
}

// Message is a received ARP or NDP packet. If From equals Addr, it is an announcement that the sender has Addr.
// Otherwise it is a request that asks who has Addr.
type Message struct {
	Addr netip.Addr
	From netip.Addr // the sender's IP address; unspecified in a probe, which asks whether Addr is free
	MAC  MAC        // the sender's MAC address
	// IsAnswer is true for an announcement that only answers a request, and so moves no other machine to the sender.
	IsAnswer bool
}

// Speaker announces the addresses of one IP family on the LAN. Its methods are safe for concurrent use.
type Speaker struct {
	cfg             Config
	scheduleChanged wake.Signal // wakes announceLoop after nextDueAt has changed

	mu                 sync.Mutex
	plan               *announce.Plan
	pendingAddrs       map[netip.Addr]bool // addresses that are planned for this node, but wait for Publish
	lastPublishedPeers []model.Peer        // the heartbeat states in the last published snapshot
	addrs              map[netip.Addr]*addrState
	contests           map[netip.Addr]*contest // nil unless the agent is in doubt
	probedAt           time.Time               // when the contests could last send probes
	nextDueAt          time.Time               // no announcement is due before this time
	activeLinks        []*activeLink
	linkStates         model.LANInterfaces // all interfaces, including those that are down
	linksListed        bool                // the interfaces have been listed at least once
	muted              bool

	// announceMu is held while announcements are sent. Publish holds it from start to end, so that announceLoop cannot
	// send the new addresses' announcements first and hide an error from Publish.
	announceMu sync.Mutex
}

// addrState is the state of an address that this node announces, or still answers for during a handover.
type addrState struct {
	announceCount    int       // the number of announcements sent so far
	announceAt       time.Time // when the next announcement is due
	handoverEndsAt   time.Time // when to stop answering for an address that has moved away; zero if it has not
	claimant         claimant  // the last other machine that claimed the address
	hasNoLink        bool      // no interface is allowed to announce the address
	isOutsideSubnets bool      // the address is not in the subnet of any interface
}

// isHandingOver reports whether the address has moved to another node.
func (a *addrState) isHandingOver() bool { return !a.handoverEndsAt.IsZero() }

// restartAnnouncements makes the address due immediately, with a new series of quick announcements.
func (a *addrState) restartAnnouncements() {
	a.announceCount = 0
	a.announceAt = time.Time{}
}

// scheduleNext counts an announcement and sets the time of the next one.
func (a *addrState) scheduleNext(now time.Time) {
	a.announceCount++
	interval := slowAnnounceInterval
	if a.announceCount < numQuickAnnouncements {
		interval = quickAnnounceInterval
	}
	a.announceAt = now.Add(interval)
}

// New creates a Speaker. It announces nothing until Run is called.
func New(cfg Config) *Speaker {
	if cfg.OpenTransport == nil {
		cfg.OpenTransport = openTransport
	}
	if cfg.WatchLinks == nil {
		cfg.WatchLinks = WatchLinks
	}
	if cfg.HasSuccessor == nil {
		cfg.HasSuccessor = func() bool { return false }
	}

	ignore := func([]model.ServiceName, string) {}
	if cfg.OnConflict == nil {
		cfg.OnConflict = ignore
	}
	if cfg.OnMissingInterface == nil {
		cfg.OnMissingInterface = ignore
	}
	if cfg.OnOutsideSubnet == nil {
		cfg.OnOutsideSubnet = ignore
	}

	return &Speaker{
		cfg:             cfg,
		scheduleChanged: wake.New(),
		plan:            &announce.Plan{},
		pendingAddrs:    map[netip.Addr]bool{},
		addrs:           map[netip.Addr]*addrState{},
	}
}

// Name returns the component's name in the status.
func (s *Speaker) Name() string {
	if s.cfg.Addr.Is6() {
		return "ndp"
	}
	return "arp"
}

// Withdraw stops announcing every address for which this node is not elected in the snapshot.
func (s *Speaker) Withdraw(_ context.Context, next *model.Snapshot) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.updatePlan(next)
	return nil
}

// updatePlan plans a snapshot and releases the addresses that this node has lost. New addresses stay pending until
// Publish. The caller must hold s.mu.
func (s *Speaker) updatePlan(next *model.Snapshot) {
	plan := s.plan.Next(next)
	plan.Diff(s.plan, func(addr netip.Addr, old, planned *announce.Announcement) {
		if addr.Is6() != s.cfg.Addr.Is6() {
			return
		}

		state := s.addrs[addr]
		switch {
		case planned == nil || planned.Node != s.cfg.Node:
			delete(s.pendingAddrs, addr)
			s.releaseAddr(addr, planned)
		case state == nil || state.isHandingOver():
			// The address is new to this node, or is coming back.
			s.pendingAddrs[addr] = true
		case old != nil && !slices.Equal(old.Interfaces, planned.Interfaces):
			// The address stays here, but must be announced on other interfaces.
			state.restartAnnouncements()
			s.nextDueAt = time.Time{}
		}
	})

	s.updateContests(plan)

	// Store the plan last: if the code above panics, the next call then sees the same changes again.
	s.plan = plan
}

// releaseAddr stops announcing an address. If this node can still forward its connections, it keeps answering ARP and
// NDP requests until the new node announces the address. An unanswered client would wait a second before retrying. The
// caller must hold s.mu.
func (s *Speaker) releaseAddr(addr netip.Addr, planned *announce.Announcement) {
	state := s.addrs[addr]
	if state == nil {
		return
	}

	// If another machine has started to use the address within the last second, assume that it is the new node.
	canForward := planned != nil && planned.CanForward(s.cfg.Node)
	newNodeHasAnnounced := state.claimant.isUnconfirmed(time.Now())
	switch {
	case !canForward || newNodeHasAnnounced:
		delete(s.addrs, addr)
	case state.isHandingOver():
		return
	default:
		state.handoverEndsAt = time.Now().Add(handoverTimeout)
	}
	s.cfg.Log.Info("stopped announcing a load balancer address", "address", addr)
}

// Publish announces the addresses that are new to this node. held reports the Services whose rules could not be
// programmed; an address is not announced until at least one of its Services has rules.
//
// Publish returns only after the announcements are sent, because a terminating pod on another node may be waiting for
// them.
func (s *Speaker) Publish(_ context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	s.announceMu.Lock()
	defer s.announceMu.Unlock()

	hasAddrs, err := s.activatePendingAddrs(next, held)
	if err != nil || !hasAddrs {
		return err
	}

	defer s.scheduleChanged.Notify()
	_, err = s.announceDueAddrs()
	return err
}

// activatePendingAddrs schedules the announcement of the addresses that are new to this node. An address stays pending
// while held reports all its Services as not programmed. hasAddrs is true if this node has any address to announce; in
// that case, err is set if no interface works.
func (s *Speaker) activatePendingAddrs(next *model.Snapshot,
	held func(model.ServiceName) bool) (hasAddrs bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.updatePlan(next)
	if s.muted {
		return false, nil
	}

	// A changed heartbeat state may mean that a network partition has ended. Machines on the other side have missed
	// announcements, so repeat them.
	if !slices.Equal(s.lastPublishedPeers, next.Liveness.Peers) {
		s.lastPublishedPeers = next.Liveness.Peers
		s.reannounceAll()
	}

	isProgrammed := func(name model.ServiceName) bool { return !held(name) }
	for addr := range s.pendingAddrs {
		hasRules := slices.ContainsFunc(s.plan.Lookup(addr).Services, isProgrammed)
		if c := s.contests[addr]; c != nil {
			c.isProgrammed = hasRules // the contest activates the address, after an unanswered probe
		} else if hasRules {
			s.activate(addr)
		}
	}

	if len(s.addrs) == 0 {
		return false, nil // without addresses, no interface is needed
	}
	return true, s.checkLinks()
}

// activate starts to announce a pending address. The caller must hold s.mu.
func (s *Speaker) activate(addr netip.Addr) {
	delete(s.pendingAddrs, addr)
	s.addrs[addr] = &addrState{}
	s.nextDueAt = time.Time{}
	s.cfg.Log.Info("announcing a load balancer address", "address", addr, "services", s.plan.Lookup(addr).Services)
}

// IsAnnounced reports whether the Speaker currently answers requests for the address. It pauses for a second after
// another machine starts to use the address. That machine may be a node that has learned of a move first, and an answer
// would pull the clients back here.
func (s *Speaker) IsAnnounced(addr netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	state := s.addrs[addr]
	if state == nil || state.hasNoLink {
		return false
	}

	now := time.Now()
	if state.isHandingOver() && !now.Before(state.handoverEndsAt) {
		return false
	}
	return !state.claimant.isUnconfirmed(now) && !s.isPlanStale()
}

// isPlanStale reports whether the plan dates from before a stall of this process. Another node may have taken over the
// addresses since. Announcing them now would attract that node's clients before this node can relay their connections.
// The caller must hold s.mu.
func (s *Speaker) isPlanStale() bool {
	if s.cfg.MayHaveFailedOver == nil || s.plan.Snapshot() == nil {
		return false
	}

	// The plan is stale if it still trusts this node, although the heartbeats no longer do.
	record := s.plan.Snapshot().Liveness
	self, _ := record.Peer(s.cfg.Node)
	return record.HasStarted() && !record.InDoubt() && self.State == model.PeerHealthy && s.cfg.MayHaveFailedOver()
}

// SetMuted mutes or unmutes the Speaker. A muted Speaker stops sending without withdrawing anything, as if the process
// had hung. After it is unmuted, it announces nothing until the next Publish.
func (s *Speaker) SetMuted(muted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.muted = muted
	if muted {
		s.plan = &announce.Plan{} // so that the next Publish treats every address as new
		clear(s.addrs)
		clear(s.pendingAddrs)
		s.contests = nil
	}
}

// reannounceAll makes every address due immediately, as if it were new. The caller must hold s.mu.
func (s *Speaker) reannounceAll() {
	for _, state := range s.addrs {
		state.restartAnnouncements()
	}
	s.nextDueAt = time.Time{}
}

// announceLoop announces each address when it is due, until ctx is canceled.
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
		wait, _ := s.announceDueAddrs() // the failed interface's own goroutine logs the error
		s.announceMu.Unlock()
		timer.Reset(wait)
	}
}

// announceDueAddrs sends the announcements and probes that are due, and returns the time until the next one is. An
// error is returned only if sending has failed on every interface. The caller must hold s.announceMu.
func (s *Speaker) announceDueAddrs() (wait time.Duration, err error) {
	now := time.Now()
	out := outbox{}

	s.mu.Lock()
	wait = s.takeDueAddrs(now, out)
	if len(s.contests) > 0 {
		s.runContests(now, out)
		wait = min(wait, contestTick)
	}
	s.mu.Unlock()

	return wait, out.send()
}

// takeDueAddrs adds the announcements that are due to out, and schedules the next ones. It also removes the addresses
// whose handover has ended. It returns the time until the next address is due. The caller must hold s.mu.
func (s *Speaker) takeDueAddrs(now time.Time, out outbox) (wait time.Duration) {
	if now.Before(s.nextDueAt) {
		return s.nextDueAt.Sub(now)
	}
	if s.isPlanStale() {
		// Do not announce by an outdated plan. A new plan will arrive soon, so check again shortly.
		return minRetryDelay
	}

	s.nextDueAt = now.Add(slowAnnounceInterval)
	for addr, state := range s.addrs {
		// An address that has moved to another node is no longer announced, although requests for it are still answered.
		if state.isHandingOver() {
			if !now.Before(state.handoverEndsAt) {
				delete(s.addrs, addr)
			}
			continue
		}

		if s.contests[addr] != nil {
			continue // the contest announces it
		}

		if !state.announceAt.After(now) {
			out.addAnnouncement(s.selectLinksAndWarn(addr, state), addr)
			state.scheduleNext(now)
		}

		if state.announceAt.Before(s.nextDueAt) {
			s.nextDueAt = state.announceAt
		}
	}
	return s.nextDueAt.Sub(now)
}
