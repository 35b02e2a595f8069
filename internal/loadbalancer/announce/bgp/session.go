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
	// The pause between attempts doubles from minRetryDelay to maxRetryDelay, or to the connect time of the peer.
	minRetryDelay, maxRetryDelay = 100 * time.Millisecond, 5 * time.Second
	// A session that ends sooner than this is flapping, so the pause goes on growing.
	minStableUptime = 10 * time.Second
	// A router may refuse connections for a moment after the last session. That is not worth an Event.
	startupGracePeriod = 3 * time.Second

	reasonNotConnected = "not connected yet"
)

// session keeps a connection to one peer. Only the settings that are not negotiated can change.
type session struct {
	cfg          *Config
	name         string
	settings     model.BGPSession
	table        *peerTable
	ctx          context.Context
	stop         func(stopReason)
	done         chan struct{}
	retryChanged wake.Signal // of the connect time
	// peerKeepsRoutes says that the peer has agreed to graceful restart in the last connection.
	peerKeepsRoutes atomic.Bool

	mu         sync.Mutex
	peer       model.BGPPeer // as it is now
	needsReset bool          // the negotiated settings of peer differ, and wait for this node's turn
	status     status.BGPSession
	bfd        bfdMonitor
	failConn   func(error) // ends the present connection

	reportMu     sync.Mutex
	lastReported string // what Config.OnSessionChange was told last
}

func newSession(cfg *Config, ports *bfd.Listeners, peer model.BGPPeer) *session {
	ctx, stop := context.WithCancelCause(context.Background())
	s := &session{
		cfg:          cfg,
		name:         peer.Name,
		settings:     peer.Session,
		table:        newPeerTable(),
		ctx:          ctx,
		peer:         peer,
		retryChanged: wake.New(),
		stop:         func(how stopReason) { stop(how) },
		done:         make(chan struct{}),
		failConn:     func(error) {},
		status: status.BGPSession{
			Node:    cfg.Node,
			Peer:    peer.Name,
			Address: peer.Session.Remote(),
			Since:   time.Now(),
			Reason:  reasonNotConnected,
		},
	}

	s.bfd = bfdMonitor{listeners: ports, profile: peer.BFD, onFailure: s.handleBFDFailure}
	return s
}

// updatePeer follows the settings of a peer that do not need a new session.
func (s *session) updatePeer(peer model.BGPPeer) {
	s.mu.Lock()
	before := s.peer.Session
	s.peer, s.needsReset = peer, peer.Session.Negotiated() != s.settings.Negotiated()
	s.mu.Unlock()
	if before.ConnectRetry != peer.Session.ConnectRetry {
		s.retryChanged.Notify()
	}
	if before.Keepalive != peer.Session.Keepalive {
		s.table.updated.Notify()
	}
	s.bfd.setProfile(peer.BFD)
}

// currentPeer returns the current BGPPeer, and whether its changes need a new session.
func (s *session) currentPeer() (peer model.BGPPeer, outdated bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.peer, s.needsReset
}

func (s *session) isDone() bool {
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
	pause := minRetryDelay
	began := time.Now()
	var refusal error // the last NOTIFICATION since the session was up
	for s.ctx.Err() == nil {
		established, err := s.connectAndServe(restarted)
		if s.ctx.Err() != nil {
			break
		}

		if !established.IsZero() {
			restarted = false
			refusal = nil
			if time.Since(established) > minStableUptime {
				pause = minRetryDelay
			}
		}

		// After a NOTIFICATION, routers refuse connections for a while. That must not hide the cause.
		if n, ok := errors.AsType[notificationError](err); ok {
			refusal = err
			s.mu.Lock()
			s.status.Notification = string(n)
			s.mu.Unlock()
		}

		reason := err.Error()
		if refusal != nil && refusal != err {
			reason = refusal.Error() + "; since then: " + reason
		}

		s.setStatus(status.BGPSession{Reason: reason}, !established.IsZero() || time.Since(began) > startupGracePeriod)
		select {
		case <-s.ctx.Done():
		case <-s.retryChanged:
		case <-time.After(pause - rand.N(pause/4)): // so that the nodes do not all come back at once
		}

		peer, _ := s.currentPeer()
		pause = min(2*pause, cmp.Or(peer.Session.ConnectRetry, maxRetryDelay))
	}

	why, _ := errors.AsType[stopReason](context.Cause(s.ctx))
	s.bfd.stop(why)
}

// connectAndServe makes one connection, and serves it. It returns when that was established, if it was, and why it has ended.
func (s *session) connectAndServe(restarted bool) (established time.Time, err error) {
	p, err := findPath(s.ctx, s.cfg, &s.settings)
	if err != nil {
		return established, err
	}

	// As in FRR, ebgpMultiHop counts even if the peer is in the node's network. Both sides must choose the same port.
	s.bfd.setPath(bfd.Config{
		Local:    p.local,
		Remote:   p.remote,
		Device:   p.device,
		MultiHop: s.settings.Interface == "" && (s.settings.MultiHop || (s.settings.IsIBGP() && !p.onLink)),
	})

	conn, err := p.dial(s.ctx, s.cfg, &s.settings)
	if err != nil {
		return established, err
	}
	defer conn.Close()

	w := newMessageConn(conn)
	opened := context.AfterFunc(s.ctx, func() { conn.Close() })
	agreed, err := handshake(w, &s.settings, p, restarted)
	opened()
	if err != nil {
		w.sendNotification(err)
		return established, err
	}

	ctx, fail := context.WithCancelCause(s.ctx)
	defer fail(nil)

	s.mu.Lock()
	s.failConn = fail
	s.mu.Unlock()
	c := connection{
		messageConn:   w,
		sessionParams: agreed,
		table:         s.table,
		onUpdate: func(routes int, unsent error) {
			problem := ""
			if unsent != nil {
				problem = unsent.Error()
			}

			s.peerKeepsRoutes.Store(agreed.gracefulRestart)
			if s.settings.GracefulRestart && !agreed.gracefulRestart {
				problem = joinReasons(problem, "the peer does not offer graceful restart")
			}

			s.setStatus(status.BGPSession{
				Up:          true,
				Routes:      routes,
				Reason:      problem,
				LacksFamily: errors.Is(unsent, errFamilyNotEnabled),
			}, true)
		},
	}

	c.wantedKeepalive = func() time.Duration { peer, _ := s.currentPeer(); return peer.Session.Keepalive }
	if s.settings.CarriesFamily(!p.local.Is6()) {
		paths := make(chan peerPath)
		c.pathUpdates = paths
		go p.watchNextHops(ctx, s.cfg, paths)
	}

	established = time.Now()
	go s.watchBFD(ctx)
	return established, c.serve(ctx, func() bool { return s.bfd.sessionState() == "up" })
}

// watchBFD reports when BFD stays down beside a connection, and when it comes up after all.
func (s *session) watchBFD(ctx context.Context) {
	for wake.Sleep(ctx, bfdStartTimeout/4) == nil {
		s.reportStatus()
	}
}

func (s *session) handleBFDFailure(why error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failConn(packet.NewMessageError(packet.BGP_ERROR_CEASE, subcodeBFDDown, nil, why.Error()))
}

// setStatus sets the state, and may report it.
func (s *session) setStatus(now status.BGPSession, report bool) {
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
		s.reportStatus()
	}
}

// reportStatus logs a state that is new, and calls Config.OnSessionChange.
func (s *session) reportStatus() {
	s.reportMu.Lock()
	defer s.reportMu.Unlock()

	peer, _ := s.currentPeer()
	state := s.currentStatus()
	text := "a BGP session is down"
	if state.Up {
		text = "a BGP session is up"
	}

	if s.lastReported != text+state.Reason {
		s.lastReported = text + state.Reason
		if state.Reason == "" {
			s.cfg.Log.Info(text, "peer", s.name, "address", state.Address)
		} else {
			s.cfg.Log.Warn(text, "peer", s.name, "address", state.Address, "error", state.Reason)
		}
		s.cfg.OnSessionChange(peer.Object, state)
	}
}

func (s *session) currentStatus() status.BGPSession {
	s.mu.Lock()
	state := s.status
	if s.needsReset && state.Up {
		state.Reason = joinReasons(state.Reason, "the changed BGPPeer waits until other nodes have their new sessions")
	}
	s.mu.Unlock()
	state.BFD, state.Reason = s.bfd.sessionState(), joinReasons(state.Reason, s.bfd.describeProblem(state))
	return state
}

func joinReasons(a, b string) string { return strings.Trim(a+"; "+b, "; ") }
