//go:build linux

// Package bgp advertises load balancer addresses to routers (RFC 4271). It advertises what package announce has
// planned, and decides nothing.
//
// A Speaker only connects and only sends: it listens at no port, and skips the routes of its peers without parsing
// them. gobgp encodes and decodes the messages. Its server is not used, because that cannot open its sockets in the
// network namespace of a virtual node, and keeps every route that a peer sends.
//
//	speaker.go     follows the snapshots, and starts and stops sessions
//	rollingreset.go        lets one node after the other reset its sessions
//	routes.go      the routes of each address, and those that are being withdrawn
//	table.go       the routes that one peer should have
//	session.go     connects to one peer again and again; bfd.go runs its BFD
//	path.go        finds the addresses of a session, and dials; unnumbered.go finds the router on a link
//	open.go        negotiates a connection; parameters.go reads what the peer offers
//	connection.go  keeps a connection in line with the table, and ends it
//	update.go      encodes routes; wire.go reads and writes messages
//	metrics.go     exports the state of the sessions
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

// drainPeriod is how long a route has the community GRACEFUL_SHUTDOWN before a planned withdrawal (RFC 8326).
const drainPeriod = time.Second

// Config is what a Speaker works with. Node and Log must be set.
type Config struct {
	Node  string
	Netns netns.NS
	Addrs []netip.Addr // of the node; preferred as next hops of the other IP family
	// PredecessorDone is closed when no earlier process has sessions any more, because a router accepts only one from each
	// address. nil: there is no such process.
	PredecessorDone <-chan struct{}
	// HasSuccessor reports whether another process is about to open the sessions again.
	HasSuccessor func() bool
	// ForwardsAfterExit says that the node goes on forwarding after this process has ended.
	ForwardsAfterExit bool
	// AcquireResetLock waits until no other node resets its sessions, or until ctx ends. Other nodes then wait for done.
	// nil: there is no other node.
	AcquireResetLock func(ctx context.Context) (done func())
	// OnSessionChange is called when a session has come up, or is down for a new reason. It must not block.
	OnSessionChange func(peer model.ConfigObject, s status.BGPSession)
	Log             *slog.Logger
}

// Speaker has the BGP sessions of one node. It is an apply.Publisher. Its methods are safe for concurrent use.
type Speaker struct {
	cfg          Config
	bfdListeners bfd.Listeners
	done         chan struct{}

	mu                sync.Mutex
	plan              *announce.Plan
	peers             []model.BGPPeer
	routes            routeSet
	pendingAddrs      map[netip.Addr]bool // have routes that are not advertised before Publish
	sessions          map[string]*session // by the name of the peer
	stoppingSessions  []*session
	synced            bool // the routes of a complete snapshot are in the tables
	awaitingResetLock bool // the node waits for its turn

	muted, leaving, closed bool // each of them means that there are no sessions
}

// New makes a Speaker. It opens no socket before a snapshot has a peer for its node.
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

	s.routes = newRouteSet(func(r announce.Route, count int) {
		if session := s.sessions[r.Peer]; session != nil {
			session.table.adjustRoute(r, count)
		}
	})
	return s
}

// Name is the component's name on the status board.
func (s *Speaker) Name() string { return "bgp" }

// Withdraw withdraws the routes that next does not have. Those that the node can still serve are drained first.
func (s *Speaker) Withdraw(_ context.Context, next *model.Snapshot) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.updatePlan(next)
	s.commitTables()
	return nil
}

// Publish advertises new routes. An address whose Services are all held waits until one of them is programmed. A peer
// that cannot be reached is no error of the revision; Sessions tells of it.
func (s *Speaker) Publish(_ context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.updatePlan(next)
	waited := len(s.pendingAddrs)
	for addr := range s.pendingAddrs {
		if a := s.plan.Lookup(addr); slices.ContainsFunc(a.Services, func(n model.ServiceName) bool { return !held(n) }) {
			s.routes.setPlanned(addr, a.Routes(s.cfg.Node), func(announce.Route) bool { return true })
			delete(s.pendingAddrs, addr)
		}
	}

	if waited > 0 && len(s.pendingAddrs) == 0 {
		s.pendingAddrs = map[netip.Addr]bool{} // Go maps never shrink, and every round ranges over this one
	}

	// If nothing could be programmed, the rules of the last process may still work, and End-of-RIB would end its routes.
	s.synced = s.synced || (next.LoadBalancing != nil && (waited == 0 || len(s.pendingAddrs) < waited))
	s.startSessions()
	s.commitTables()
	return nil
}

// updatePlan plans next. New routes wait for Publish. The caller holds the mutex, as for all methods in lower case.
func (s *Speaker) updatePlan(next *model.Snapshot) {
	s.peers = announce.NodeBGPPeers(next, s.cfg.Node)
	s.stopOutdatedSessions(false)
	plan := &announce.Plan{}
	if len(s.peers) > 0 {
		plan = s.plan.Next(next)
	}

	draining := false
	plan.DiffRoutes(s.plan, s.cfg.Node, func(addr netip.Addr, a *announce.Announcement) {
		var planned []announce.Route
		if a != nil {
			planned = a.Routes(s.cfg.Node)
		}
		drains := func(r announce.Route) bool { return a != nil && a.CanDrainRoute(s.cfg.Node, r.Prefix) }
		kept := s.routes.filterAdvertised(addr, planned)
		draining = s.routes.setPlanned(addr, kept, drains) || draining
		delete(s.pendingAddrs, addr)
		if len(kept) < len(planned) {
			s.pendingAddrs[addr] = true
		}
	})

	if draining {
		time.AfterFunc(drainPeriod, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.routes.expireDraining(time.Now())
			s.commitTables()
		})
	}
	s.plan = plan // last, so that the next call repeats the work after a panic
}

func (s *Speaker) commitTables() {
	for _, session := range s.sessions {
		session.table.commitChanges(s.synced)
	}
}

// stopOutdatedSessions stops the sessions whose peers are gone or have other settings. Unless it is this node's turn, a session
// stays while its end would withdraw routes.
func (s *Speaker) stopOutdatedSessions(myTurn bool) {
	for name, session := range s.sessions {
		before := session.settings
		i := slices.IndexFunc(s.peers, func(p model.BGPPeer) bool { return p.Name == name })
		if i >= 0 && s.peers[i].Session.Negotiated() == before.Negotiated() {
			session.updatePeer(s.peers[i])
			continue
		}

		succeeds := func(p model.BGPPeer) bool { // maybe under another name
			return (p.Name == name || s.sessions[p.Name] == nil) && p.Session.GracefulRestart &&
				p.Session.Remote() == before.Remote() && p.Session.Source == before.Source
		}

		switch {
		case slices.ContainsFunc(s.peers, succeeds) && (session.peerKeepsRoutes.Load() || i < 0):
			s.stopSession(session, stopRestart)
		case i >= 0 && !myTurn && s.cfg.AcquireResetLock != nil && session.currentStatus().Up:
			session.updatePeer(s.peers[i])
			if !s.awaitingResetLock {
				s.awaitingResetLock = true
				go runRollingReset(s)
			}
		case i >= 0:
			s.stopSession(session, stopReconfigured)
		default:
			s.stopSession(session, stopDeconfigured)
		}
	}
}

func (s *Speaker) startSessions() {
	if s.muted || s.leaving || s.closed {
		return
	}

	s.stoppingSessions = slices.DeleteFunc(s.stoppingSessions, (*session).isDone)
	for _, peer := range s.peers {
		if s.sessions[peer.Name] != nil {
			continue
		}
		session := newSession(&s.cfg, &s.bfdListeners, peer)
		for r := range s.routes.allRoutes() {
			if r.Peer == peer.Name {
				session.table.adjustRoute(r, 1)
			}
		}
		session.table.commitChanges(s.synced)
		s.sessions[peer.Name] = session
		go session.run(slices.Clone(s.stoppingSessions))
	}
}

func (s *Speaker) stopSession(session *session, how stopReason) {
	session.stop(how)
	delete(s.sessions, session.name)
	s.stoppingSessions = append(s.stoppingSessions, session)
}

// setSuspended sets or clears one of the reasons for having no sessions, and waits for the end of those that it stops.
func (s *Speaker) setSuspended(reason *bool, set bool, how stopReason) {
	s.mu.Lock()
	*reason = set
	if !set {
		s.startSessions()
		s.mu.Unlock()
		return
	}

	for _, session := range s.sessions {
		s.stopSession(session, how)
	}

	retiring := slices.Clone(s.stoppingSessions)
	s.mu.Unlock()
	for _, session := range retiring {
		<-session.done
	}
}

// SetMuted drops the sessions without a word, as if the program had died, or opens them again.
func (s *Speaker) SetMuted(muted bool) { s.setSuspended(&s.muted, muted, stopSilent) }

// SetLeaving withdraws all routes before the node stops, or advertises them again.
func (s *Speaker) SetLeaving(leaving bool) { s.setSuspended(&s.leaving, leaving, stopShutdown) }

// Run ends the sessions when ctx ends, and then returns nil.
func (s *Speaker) Run(ctx context.Context) error {
	defer close(s.done)
	<-ctx.Done()
	how := stopShutdown
	switch {
	case s.cfg.HasSuccessor():
		how = stopRestart
	case s.cfg.ForwardsAfterExit:
		how = stopExit
	}
	s.setSuspended(&s.closed, true, how)
	return nil
}

// Done is closed when Run has returned.
func (s *Speaker) Done() <-chan struct{} { return s.done }

// Sessions returns the state of the session with each peer.
func (s *Speaker) Sessions() (all []status.BGPSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, peer := range s.peers {
		state := status.BGPSession{Node: s.cfg.Node, Peer: peer.Name, Address: peer.Session.Remote(), Reason: reasonNotConnected}
		if session := s.sessions[peer.Name]; session != nil {
			state = session.currentStatus()
		} else if s.muted || s.leaving || s.closed {
			state.Reason = "the node or its agent is stopped"
		}
		all = append(all, state)
	}
	return all
}
