//go:build linux

package bgp

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"

	"minato/internal/apply/status"
	"minato/internal/loadbalancer/announce/bfd"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

const (
	// The pause between attempts doubles from retryMin to retryMax, or to the connect time of the peer.
	retryMin, retryMax = 100 * time.Millisecond, 5 * time.Second
	// A session that ends sooner than this is flapping, so the pause goes on growing.
	stableTime = 10 * time.Second
	// A router may refuse connections for a moment after the last session. That is not worth an Event.
	settleTime = 3 * time.Second

	notConnected = "not connected yet"
)

// session keeps a connection to one peer. Only the settings that are not negotiated can change.
type session struct {
	cfg      *Config
	name     string
	settings model.BGPSession
	table    *table
	ctx      context.Context
	stop     func(ending)
	done     chan struct{}
	edited   wake.Signal // of the connect time
	// keepsRoutes says that the peer has agreed to graceful restart in the last connection.
	keepsRoutes atomic.Bool

	mu       sync.Mutex
	peer     model.BGPPeer // as it is now
	outdated bool          // the negotiated settings of peer differ, and wait for this node's turn
	status   status.BGPSession
	detector detector
	fail     func(error) // ends the present connection

	reporting sync.Mutex
	reported  string // what Config.OnSessionChange was told last
}

func newSession(cfg *Config, ports *bfd.Listeners, peer model.BGPPeer) *session {
	ctx, stop := context.WithCancelCause(context.Background())
	s := &session{
		cfg:      cfg,
		name:     peer.Name,
		settings: peer.Session,
		table:    newTable(),
		ctx:      ctx,
		peer:     peer,
		edited:   wake.New(),
		stop:     func(how ending) { stop(how) },
		done:     make(chan struct{}),
		fail:     func(error) {},
		status: status.BGPSession{
			Node:    cfg.Node,
			Peer:    peer.Name,
			Address: peer.Session.Remote(),
			Since:   time.Now(),
			Reason:  notConnected,
		},
	}

	s.detector = detector{ports: ports, profile: peer.BFD, failed: s.bfdFailed}
	return s
}

// update follows the settings of a peer that do not need a new session.
func (s *session) update(peer model.BGPPeer) {
	s.mu.Lock()
	before := s.peer.Session
	s.peer, s.outdated = peer, peer.Session.Negotiated() != s.settings.Negotiated()
	s.mu.Unlock()
	if before.ConnectRetry != peer.Session.ConnectRetry {
		s.edited.Notify()
	}
	if before.Keepalive != peer.Session.Keepalive {
		s.table.wake.Notify()
	}
	s.detector.setProfile(peer.BFD)
}

// newest returns the current BGPPeer, and whether its changes need a new session.
func (s *session) newest() (peer model.BGPPeer, outdated bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.peer, s.outdated
}

func (s *session) ended() bool {
	select {
	case <-s.done:
		return true
	default:
		return false
	}
}

// run connects again and again until the session is stopped. It begins when the sessions before it have ended.
func (s *session) run(before []*session) {
	defer close(s.done)

	for _, b := range before {
		<-b.done
	}

	if s.cfg.PredecessorDone != nil {
		select {
		case <-s.cfg.PredecessorDone:
		case <-s.ctx.Done():
		}
	}

	restarted := true
	pause := retryMin
	began := time.Now()
	var refusal error // the last NOTIFICATION since the session was up
	for s.ctx.Err() == nil {
		established, err := s.connect(restarted)
		if s.ctx.Err() != nil {
			break
		}

		if !established.IsZero() {
			restarted = false
			refusal = nil
			if time.Since(established) > stableTime {
				pause = retryMin
			}
		}

		// After a NOTIFICATION, routers refuse connections for a while. That must not hide the cause.
		if n, ok := errors.AsType[notification](err); ok {
			refusal = err
			s.mu.Lock()
			s.status.Notification = string(n)
			s.mu.Unlock()
		}

		reason := err.Error()
		if refusal != nil && refusal != err {
			reason = refusal.Error() + "; since then: " + reason
		}

		s.record(status.BGPSession{Reason: reason}, !established.IsZero() || time.Since(began) > settleTime)
		select {
		case <-s.ctx.Done():
		case <-s.edited:
		case <-time.After(pause - rand.N(pause/4)): // so that the nodes do not all come back at once
		}

		peer, _ := s.newest()
		pause = min(2*pause, cmp.Or(peer.Session.ConnectRetry, retryMax))
	}

	why, _ := errors.AsType[ending](context.Cause(s.ctx))
	s.detector.stop(why)
}

// connect makes one connection, and serves it. It returns when that was established, if it was, and why it has ended.
func (s *session) connect(restarted bool) (established time.Time, err error) {
	p, err := findPath(s.ctx, s.cfg, &s.settings)
	if err != nil {
		return established, err
	}

	// As in FRR, ebgpMultiHop counts even if the peer is in the node's network. Both sides must choose the same port.
	s.detector.setPath(bfd.Config{
		Local:    p.local,
		Remote:   p.remote,
		Device:   p.device,
		MultiHop: s.settings.Interface == "" && (s.settings.MultiHop || (s.settings.IsIBGP() && !p.direct)),
	})

	conn, err := p.dial(s.ctx, s.cfg, &s.settings)
	if err != nil {
		return established, err
	}
	defer conn.Close()

	w := newWire(conn)
	opened := context.AfterFunc(s.ctx, func() { conn.Close() })
	agreed, err := handshake(w, &s.settings, p, restarted)
	opened()
	if err != nil {
		w.notify(err)
		return established, err
	}

	ctx, fail := context.WithCancelCause(s.ctx)
	defer fail(nil)

	s.mu.Lock()
	s.fail = fail
	s.mu.Unlock()
	c := connection{
		wire:  w,
		terms: agreed,
		table: s.table,
		report: func(routes int, unsent error) {
			problem := ""
			if unsent != nil {
				problem = unsent.Error()
			}

			s.keepsRoutes.Store(agreed.gracefulRestart)
			if s.settings.GracefulRestart && !agreed.gracefulRestart {
				problem = joinReasons(problem, "the peer does not offer graceful restart")
			}

			s.record(status.BGPSession{
				Up:          true,
				Routes:      routes,
				Reason:      problem,
				LacksFamily: errors.Is(unsent, errFamily),
			}, true)
		},
	}

	c.wantedKeepalive = func() time.Duration { peer, _ := s.newest(); return peer.Session.Keepalive }
	if s.settings.CarriesFamily(!p.local.Is6()) {
		paths := make(chan path)
		c.paths = paths
		go p.followHops(ctx, s.cfg, paths)
	}

	established = time.Now()
	go s.watchBFD(ctx)
	return established, c.serve(ctx, func() bool { return s.detector.state() == "up" })
}

// watchBFD reports when BFD stays down beside a connection, and when it comes up after all.
func (s *session) watchBFD(ctx context.Context) {
	for wake.Sleep(ctx, bfdPatience/4) == nil {
		s.report()
	}
}

func (s *session) bfdFailed(why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fail(packet.NewMessageError(packet.BGP_ERROR_CEASE, bfdDown, nil, why.Error()))
}

// record sets the state, and may report it.
func (s *session) record(now status.BGPSession, report bool) {
	s.mu.Lock()
	if now.Up != s.status.Up {
		s.status.Since = time.Now()
	}
	s.status.Up = now.Up
	s.status.Routes = now.Routes
	s.status.Reason = now.Reason
	s.status.LacksFamily = now.LacksFamily
	s.mu.Unlock()
	if report {
		s.report()
	}
}

// report logs a state that is new, and calls Config.OnSessionChange.
func (s *session) report() {
	s.reporting.Lock()
	defer s.reporting.Unlock()

	peer, _ := s.newest()
	state := s.state()
	text := "a BGP session is down"
	if state.Up {
		text = "a BGP session is up"
	}

	if s.reported != text+state.Reason {
		s.reported = text + state.Reason
		if state.Reason == "" {
			s.cfg.Log.Info(text, "peer", s.name, "address", state.Address)
		} else {
			s.cfg.Log.Warn(text, "peer", s.name, "address", state.Address, "error", state.Reason)
		}
		s.cfg.OnSessionChange(peer.Object, state)
	}
}

func (s *session) state() status.BGPSession {
	s.mu.Lock()
	state := s.status
	if s.outdated && state.Up {
		state.Reason = joinReasons(state.Reason, "the changed BGPPeer waits until other nodes have their new sessions")
	}
	s.mu.Unlock()
	state.BFD, state.Reason = s.detector.state(), joinReasons(state.Reason, s.detector.problem(state))
	return state
}

func joinReasons(a, b string) string { return strings.Trim(a+"; "+b, "; ") }
