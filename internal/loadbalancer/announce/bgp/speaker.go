//go:build linux

// Package bgp advertises load balancer addresses to routers by BGP (RFC 4271). It only carries out the plan of package
// announce.
//
// A Speaker only dials and only advertises: it listens on no port, and discards its peers' routes without parsing them.
// Messages are encoded and decoded by gobgp. The gobgp server is not used, because it cannot open sockets in the
// network namespace of a virtual node, and because it stores every route that a peer sends.
//
//	speaker.go       applies snapshots, and starts and stops sessions
//	rollingreset.go  resets sessions on one node at a time
//	routes.go        tracks the routes of each address, including draining ones
//	table.go         holds the routes that one peer should have
//	session.go       connects to one peer, and reconnects after failures
//	bfd.go           runs BFD for a session
//	path.go          finds the addresses for a session, and dials
//	unnumbered.go    discovers the router on an unnumbered link
//	open.go          negotiates the session parameters
//	parameters.go    parses the peer's OPEN message
//	connection.go    sends the table over an established connection, and closes it
//	update.go        encodes routes as UPDATE messages
//	wire.go          reads and writes messages
//	metrics.go       exports the state of the sessions
package bgp

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"minato/internal/apply/status"
	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/announce/bfd"
	"minato/internal/model"
	"minato/internal/sys/netns"
)

// drainPeriod is how long a route carries the GRACEFUL_SHUTDOWN community before a planned withdrawal (RFC 8326).
const drainPeriod = time.Second

// Config configures a Speaker. Node and Log are required.
type Config struct {
	Node  string
	Netns netns.NS
	Addrs []netip.Addr // the node's addresses; preferred as next hops for routes of the other IP family
	// PredecessorDone is closed once the previous process has closed its sessions. The Speaker waits for that, because a
	// router accepts only one session per address. It is nil if there is no previous process.
	PredecessorDone <-chan struct{}
	// HasSuccessor reports whether another process is about to reopen the sessions.
	HasSuccessor func() bool
	// ForwardsAfterExit is true if the node keeps forwarding traffic after this process has exited.
	ForwardsAfterExit bool
	// AcquireResetLock takes a cluster-wide lock, so that only one node resets its BGP sessions at a time. It blocks until
	// it has the lock or ctx is canceled; done releases the lock. It is nil if there are no other nodes.
	AcquireResetLock func(ctx context.Context) (done func())
	// OnSessionChange is called when a session comes up, or is down for a new reason. It must not block.
	OnSessionChange func(peer model.ConfigObject, s status.BGPSession)
	Log             *slog.Logger
}

// Speaker manages the BGP sessions of one node. It implements apply.Publisher. Its methods are safe for concurrent use.
type Speaker struct {
	cfg          Config
	bfdListeners bfd.Listeners
	done         chan struct{}

	mu                sync.Mutex
	plan              *announce.Plan
	peers             []model.BGPPeer
	routes            routeSet
	pendingAddrs      map[netip.Addr]bool // addresses with new routes that wait for Publish
	sessions          map[string]*session // keyed by peer name
	stoppingSessions  []*session
	hasInitialRoutes  bool // the initial routes are in the tables, so End-of-RIB may be sent
	awaitingResetLock bool // runRollingReset is waiting for the reset lock

	// While any of these is set, the Speaker has no sessions.
	muted, leaving, closed bool
}

// New creates a Speaker. It opens no socket until a snapshot has a peer for its node.
func New(cfg Config) *Speaker {
	if cfg.HasSuccessor == nil {
		cfg.HasSuccessor = func() bool { return false }
	}
	if cfg.OnSessionChange == nil {
		cfg.OnSessionChange = func(model.ConfigObject, status.BGPSession) {}
	}

	s := &Speaker{
		cfg:          cfg,
		bfdListeners: bfd.Listeners{Netns: cfg.Netns},
		done:         make(chan struct{}),
		plan:         &announce.Plan{},
		pendingAddrs: map[netip.Addr]bool{},
		sessions:     map[string]*session{},
	}
	s.routes = newRouteSet(func(route announce.Route, delta int) {
		if session := s.sessions[route.Peer]; session != nil {
			session.table.adjustRoute(route, delta)
		}
	})
	return s
}

// Name returns the component's name in the status.
func (s *Speaker) Name() string { return "bgp" }

// Withdraw withdraws the routes that are not planned in the snapshot. Routes that the node can still serve are drained
// first.
func (s *Speaker) Withdraw(_ context.Context, next *model.Snapshot) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.updatePlan(next)
	s.commitTables()
	return nil
}

// Publish advertises new routes. held reports the Services whose rules could not be programmed; an address is not
// advertised until at least one of its Services has rules. An unreachable peer is not an error; Sessions reports it
// instead.
func (s *Speaker) Publish(_ context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.updatePlan(next)
	numPending := len(s.pendingAddrs)
	s.advertisePending(held)

	// Once the initial routes are complete, the sessions send End-of-RIB, and the routers drop the previous process's
	// routes. Postpone that if none of the pending addresses could be programmed, because the old routes may still work.
	allHeld := numPending > 0 && len(s.pendingAddrs) == numPending
	if next.LoadBalancing != nil && !allHeld {
		s.hasInitialRoutes = true
	}

	s.startSessions()
	s.commitTables()
	return nil
}

// advertisePending adds the routes of each pending address that has at least one programmed Service. held reports the
// Services that are not programmed. The caller must hold s.mu.
func (s *Speaker) advertisePending(held func(model.ServiceName) bool) {
	if len(s.pendingAddrs) == 0 {
		return
	}

	isProgrammed := func(name model.ServiceName) bool { return !held(name) }
	alwaysDrain := func(announce.Route) bool { return true }
	for addr := range s.pendingAddrs {
		announcement := s.plan.Lookup(addr)
		if slices.ContainsFunc(announcement.Services, isProgrammed) {
			s.routes.setPlanned(addr, announcement.Routes(s.cfg.Node), alwaysDrain)
			delete(s.pendingAddrs, addr)
		}
	}

	if len(s.pendingAddrs) == 0 {
		s.pendingAddrs = map[netip.Addr]bool{} // Go maps never shrink, so replace this one to keep iteration fast
	}
}

// updatePlan plans a snapshot, stops outdated sessions, and withdraws or drains the routes that are no longer planned.
// New routes stay pending until Publish. The caller must hold s.mu.
func (s *Speaker) updatePlan(next *model.Snapshot) {
	s.peers = announce.NodeBGPPeers(next, s.cfg.Node)
	s.followRenamedPeers()
	s.stopOutdatedSessions(withoutResetLock)

	// Without peers, use an empty plan. It costs nothing to compute, and removes all routes.
	plan := &announce.Plan{}
	if len(s.peers) > 0 {
		plan = s.plan.Next(next)
	}

	anyDraining := false
	plan.DiffRoutes(s.plan, s.cfg.Node, func(addr netip.Addr, announcement *announce.Announcement) {
		startedDraining := s.updateRoutes(addr, announcement)
		anyDraining = anyDraining || startedDraining
	})
	if anyDraining {
		time.AfterFunc(drainPeriod, s.withdrawDrainedRoutes)
	}

	// Store the plan last: if the code above panics, the next call then sees the same changes again.
	s.plan = plan
}

// updateRoutes withdraws or drains the routes of an address that are no longer planned. It does not add new routes, but
// marks the address as pending for Publish. announcement is nil if the address is gone. The caller must hold s.mu.
func (s *Speaker) updateRoutes(addr netip.Addr, announcement *announce.Announcement) (startedDraining bool) {
	var planned []announce.Route
	if announcement != nil {
		planned = announcement.Routes(s.cfg.Node)
	}
	canDrain := func(route announce.Route) bool {
		return announcement != nil && announcement.CanDrainRoute(s.cfg.Node, route.Prefix)
	}

	kept := s.routes.filterAdvertised(addr, planned)
	startedDraining = s.routes.setPlanned(addr, kept, canDrain)

	delete(s.pendingAddrs, addr)
	if len(kept) < len(planned) {
		s.pendingAddrs[addr] = true
	}
	return startedDraining
}

// withdrawDrainedRoutes withdraws the routes whose drainPeriod has ended.
func (s *Speaker) withdrawDrainedRoutes() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.routes.expireDraining(time.Now())
	s.commitTables()
}

// commitTables makes all route changes visible to the connections. The caller must hold s.mu.
func (s *Speaker) commitTables() {
	for _, session := range s.sessions {
		session.table.commitChanges(s.hasInitialRoutes)
	}
}

// followRenamedPeers gives the session of a removed BGPPeer to a new one that connects to the same router, so that a
// rename counts as an edit. The caller must hold s.mu.
func (s *Speaker) followRenamedPeers() {
	for name, session := range s.sessions {
		if slices.ContainsFunc(s.peers, func(peer model.BGPPeer) bool { return peer.Name == name }) {
			continue
		}

		i := slices.IndexFunc(s.peers, func(peer model.BGPPeer) bool {
			return s.sessions[peer.Name] == nil && session.hasSameEnds(peer)
		})
		if i >= 0 {
			delete(s.sessions, name)
			s.sessions[s.peers[i].Name] = session
			s.routes.renamePeer(name, s.peers[i].Name)
		}
	}
}

// stopOutdatedSessions stops the sessions whose peer was removed, or whose negotiated settings have changed. If
// resetting a session would withdraw routes, the reset is postponed until this node holds the reset lock. The caller
// must hold s.mu.
func (s *Speaker) stopOutdatedSessions(hasResetLock bool) {
	for name, session := range s.sessions {
		i := slices.IndexFunc(s.peers, func(peer model.BGPPeer) bool { return peer.Name == name })
		removed := i < 0
		if !removed && s.peers[i].Session.WithoutLocalTimers() == session.settings.WithoutLocalTimers() {
			session.updatePeer(s.peers[i])
			continue
		}

		switch {
		case removed:
			s.stopSession(name, stopDeconfigured)
		case s.peers[i].Session.GracefulRestart && session.hasSameEnds(s.peers[i]) && session.peerKeepsRoutes.Load():
			// With graceful restart, the router keeps the routes until the replacement session is up.
			s.stopSession(name, stopRestart)
		case !hasResetLock && s.cfg.AcquireResetLock != nil && session.currentStatus().Up:
			// Keep the old session running until runRollingReset gets the lock.
			session.updatePeer(s.peers[i])
			if !s.awaitingResetLock {
				s.awaitingResetLock = true
				go s.runRollingReset()
			}
		default:
			s.stopSession(name, stopReconfigured)
		}
	}
}

// startSessions starts a session for every peer that has none. The caller must hold s.mu.
func (s *Speaker) startSessions() {
	if s.isSuspended() {
		return
	}

	s.stoppingSessions = slices.DeleteFunc(s.stoppingSessions, (*session).isDone)
	for _, peer := range s.peers {
		if s.sessions[peer.Name] != nil {
			continue
		}

		session := newSession(&s.cfg, &s.bfdListeners, peer)
		for route := range s.routes.allRoutes() {
			if route.Peer == peer.Name {
				session.table.adjustRoute(route, routeAdded)
			}
		}
		session.table.commitChanges(s.hasInitialRoutes)

		s.sessions[peer.Name] = session
		go session.run(slices.Clone(s.stoppingSessions))
	}
}

// stopSession tells a session to stop, without waiting for it. The caller must hold s.mu.
func (s *Speaker) stopSession(peerName string, reason stopReason) {
	session := s.sessions[peerName]
	session.stop(reason)
	delete(s.sessions, peerName)
	s.stoppingSessions = append(s.stoppingSessions, session)
}

// isSuspended reports whether the Speaker must have no sessions. The caller must hold s.mu.
func (s *Speaker) isSuspended() bool { return s.muted || s.leaving || s.closed }

// setSuspended sets or clears flag, which must be s.muted, s.leaving or s.closed. Setting it stops all sessions and
// waits until they have ended. Clearing it restarts the sessions, unless another of these flags is set.
func (s *Speaker) setSuspended(flag *bool, suspended bool, reason stopReason) {
	s.mu.Lock()
	*flag = suspended
	if !suspended {
		s.startSessions()
		s.mu.Unlock()
		return
	}

	for name := range s.sessions {
		s.stopSession(name, reason)
	}
	stopping := slices.Clone(s.stoppingSessions)
	s.mu.Unlock()

	for _, session := range stopping {
		<-session.done
	}
}

// SetMuted closes the sessions without notifying the peers, as if the process had crashed. Passing false reopens them.
func (s *Speaker) SetMuted(muted bool) {
	s.setSuspended(&s.muted, muted, stopSilent)
}

// SetLeaving drains and withdraws all routes, because the node is about to stop. Passing false advertises them again.
func (s *Speaker) SetLeaving(leaving bool) {
	s.setSuspended(&s.leaving, leaving, stopShutdown)
}

// Run blocks until ctx is canceled, then closes all sessions and returns nil.
func (s *Speaker) Run(ctx context.Context) error {
	defer close(s.done)
	<-ctx.Done()

	reason := stopShutdown
	switch {
	case s.cfg.HasSuccessor():
		reason = stopRestart
	case s.cfg.ForwardsAfterExit:
		reason = stopExit
	}
	s.setSuspended(&s.closed, true, reason)
	return nil
}

// Done returns a channel that is closed when Run has returned.
func (s *Speaker) Done() <-chan struct{} { return s.done }

// Sessions returns the status of the session with each peer.
func (s *Speaker) Sessions() []status.BGPSession {
	s.mu.Lock()
	defer s.mu.Unlock()

	var statuses []status.BGPSession
	for _, peer := range s.peers {
		if session := s.sessions[peer.Name]; session != nil {
			statuses = append(statuses, session.currentStatus())
			continue
		}

		reason := reasonNotConnected
		if s.isSuspended() {
			reason = "the node or its agent is stopped"
		}
		statuses = append(statuses, status.BGPSession{
			Node:    s.cfg.Node,
			Peer:    peer.Name,
			Address: peer.Session.Remote(),
			Reason:  reason,
		})
	}
	return statuses
}
