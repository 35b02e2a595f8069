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
	// The delay between connection attempts doubles from minRetryDelay up to the peer's connect time, or up to
	// maxRetryDelay if the peer has none.
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = 5 * time.Second
	// minStableUptime is how long a connection must last to reset the retry delay. A shorter one counts as flapping.
	minStableUptime = 10 * time.Second
	// startupGracePeriod is how long a new session may fail to connect before that is reported. A router may refuse
	// connections for a moment after the previous session, which is not worth an Event.
	startupGracePeriod = 3 * time.Second

	reasonNotConnected = "not connected yet"
)

// session maintains the connection to one BGP peer, and reconnects after failures. Settings that are negotiated with
// the peer are fixed for its lifetime; the others can be updated.
type session struct {
	cfg                *Config
	settings           model.BGPSession // the settings at the time the session was created
	table              *peerTable
	ctx                context.Context
	stop               func(stopReason)
	done               chan struct{}
	connectTimeChanged wake.Signal // signals a change of the BGPPeer's connectTime
	// peerKeepsRoutes is true if the peer agreed to graceful restart on the last connection.
	peerKeepsRoutes atomic.Bool

	mu   sync.Mutex
	peer model.BGPPeer // the latest version of the BGPPeer
	// needsReset is true if a change of the BGPPeer requires a new session, but another node may be resetting its own.
	needsReset      bool
	status          status.BGPSession
	bfd             bfdMonitor
	abortConnection func(error) // terminates the current connection

	reportMu     sync.Mutex
	lastReported string // identifies the status that was last passed to Config.OnSessionChange
}

func newSession(cfg *Config, listeners *bfd.Listeners, peer model.BGPPeer) *session {
	ctx, cancel := context.WithCancelCause(context.Background())
	s := &session{
		cfg:                cfg,
		settings:           peer.Session,
		table:              newPeerTable(),
		ctx:                ctx,
		peer:               peer,
		connectTimeChanged: wake.New(),
		stop:               func(reason stopReason) { cancel(reason) },
		done:               make(chan struct{}),
		abortConnection:    func(error) {},
		status: status.BGPSession{
			Node:    cfg.Node,
			Peer:    peer.Name,
			Address: peer.Session.Remote(),
			Since:   time.Now(),
			Reason:  reasonNotConnected,
		},
	}
	s.bfd = bfdMonitor{listeners: listeners, profile: peer.BFD, onFailure: s.handleBFDFailure}
	return s
}

// updatePeer applies the BGPPeer settings that can change on a running session. It sets needsReset if other settings
// have changed too.
func (s *session) updatePeer(peer model.BGPPeer) {
	s.mu.Lock()
	old := s.peer.Session
	s.peer = peer
	s.status.Peer = peer.Name
	s.needsReset = peer.Session.WithoutLocalTimers() != s.settings.WithoutLocalTimers()
	s.mu.Unlock()

	if old.ConnectRetry != peer.Session.ConnectRetry {
		s.connectTimeChanged.Notify()
	}
	if old.Keepalive != peer.Session.Keepalive {
		s.table.updated.Notify() // wakes the connection, which then adjusts its keepalive timer
	}
	s.bfd.setProfile(peer.BFD)
}

// hasSameEnds reports whether a BGPPeer connects the same two addresses as this session.
func (s *session) hasSameEnds(peer model.BGPPeer) bool {
	return peer.Session.Remote() == s.settings.Remote() && peer.Session.Source == s.settings.Source
}

// currentPeer returns the latest BGPPeer, and whether applying its settings requires a new session.
func (s *session) currentPeer() (peer model.BGPPeer, needsReset bool) {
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

// run keeps the session connected until it is stopped. A router accepts only one session per address, so run first
// waits until the earlier sessions of this process and of the previous process have ended.
func (s *session) run(earlier []*session) {
	defer close(s.done)

	for _, old := range earlier {
		<-old.done
	}
	if s.cfg.PredecessorDone != nil {
		select {
		case <-s.cfg.PredecessorDone:
		case <-s.ctx.Done():
		}
	}

	s.reconnectLoop()

	reason, _ := errors.AsType[stopReason](context.Cause(s.ctx))
	s.bfd.stop(reason)
}

// reconnectLoop connects to the peer, and reconnects with exponential backoff until the session is stopped.
func (s *session) reconnectLoop() {
	startedAt := time.Now()
	delay := minRetryDelay
	// Until its first connection is established, the session tells the peer that it has restarted (RFC 4724).
	restarted := true
	var lastNotification error // the peer's last NOTIFICATION; cleared when a connection is established

	for s.ctx.Err() == nil {
		establishedAt, err := s.connectAndServe(restarted)
		if s.ctx.Err() != nil {
			return
		}

		wasEstablished := !establishedAt.IsZero()
		if wasEstablished {
			restarted = false
			lastNotification = nil
			if time.Since(establishedAt) > minStableUptime {
				delay = minRetryDelay
			}
		}

		if notification, ok := errors.AsType[notificationError](err); ok {
			lastNotification = err
			s.mu.Lock()
			s.status.Notification = string(notification)
			s.mu.Unlock()
		}

		// After sending a NOTIFICATION, routers refuse connections for a while. Keep the NOTIFICATION in the status, because
		// it is the real cause.
		reason := err.Error()
		if lastNotification != nil && lastNotification != err {
			reason = lastNotification.Error() + "; since then: " + reason
		}
		s.setStatus(status.BGPSession{Reason: reason})
		// Failures right after the start are expected, so they are recorded but not yet reported.
		if wasEstablished || time.Since(startedAt) > startupGracePeriod {
			s.reportStatus()
		}

		s.waitBeforeRetry(delay)
		peer, _ := s.currentPeer()
		delay = min(2*delay, cmp.Or(peer.Session.ConnectRetry, maxRetryDelay))
	}
}

// waitBeforeRetry sleeps for up to delay. It returns early if the session is stopped or its connect time changes.
func (s *session) waitBeforeRetry(delay time.Duration) {
	jitter := rand.N(delay / 4) // so that the nodes do not all reconnect at once
	select {
	case <-s.ctx.Done():
	case <-s.connectTimeChanged:
	case <-time.After(delay - jitter):
	}
}

// connectAndServe opens one connection and serves it until it ends. It returns the time when the BGP session was
// established, or the zero time if it never was, and the reason why the connection ended. restarted is the Restart
// State flag for graceful restart.
func (s *session) connectAndServe(restarted bool) (establishedAt time.Time, err error) {
	path, err := findPath(s.ctx, s.cfg, &s.settings)
	if err != nil {
		return time.Time{}, err
	}

	// As in FRR, ebgpMultiHop selects multihop BFD even if the peer is in the node's subnet. The node and the router must
	// agree on this, because single-hop and multihop BFD use different ports.
	multiHop := s.settings.MultiHop || (s.settings.IsIBGP() && !path.onLink)
	s.bfd.setPath(bfd.Config{
		Local:    path.local,
		Remote:   path.remote,
		Device:   path.device,
		MultiHop: s.settings.Interface == "" && multiHop,
	})

	conn, err := path.dial(s.ctx, s.cfg, &s.settings)
	if err != nil {
		return time.Time{}, err
	}
	defer conn.Close()

	// Stopping the session aborts the handshake by closing the connection.
	msgConn := newMessageConn(conn)
	cancelAbort := context.AfterFunc(s.ctx, func() { conn.Close() })
	params, err := handshake(msgConn, &s.settings, path, restarted)
	cancelAbort()
	if err != nil {
		msgConn.sendNotification(err)
		return time.Time{}, err
	}

	establishedAt = time.Now()
	return establishedAt, s.serveConnection(msgConn, params)
}

// serveConnection advertises the session's routes on an established connection. It returns the reason why the
// connection has ended.
func (s *session) serveConnection(msgConn *messageConn, params *sessionParams) error {
	ctx, fail := context.WithCancelCause(s.ctx)
	defer fail(nil)

	// Let handleBFDFailure end this connection.
	s.mu.Lock()
	s.abortConnection = fail
	s.mu.Unlock()

	conn := connection{
		messageConn:   msgConn,
		sessionParams: params,
		table:         s.table,
		onRoutesSent: func(numRoutes int, unsentErr error) {
			s.markUp(params, numRoutes, unsentErr)
		},
		wantedKeepalive: func() time.Duration {
			peer, _ := s.currentPeer()
			return peer.Session.Keepalive
		},
	}

	// IPv6 routes on an IPv4 connection, or the reverse, cannot use the connection's local address as their next hop. They
	// use another address of the node, which can change at any time, so watch it.
	carriesOtherFamily := s.settings.CarriesFamily(!params.local.Is6())
	if carriesOtherFamily {
		pathUpdates := make(chan peerPath)
		conn.pathUpdates = pathUpdates
		go params.peerPath.watchNextHops(ctx, s.cfg, pathUpdates)
	}
	go s.watchBFD(ctx)

	isBFDUp := func() bool { return s.bfd.sessionState() == "up" }
	return conn.serve(ctx, isBFDUp)
}

// markUp records and reports that the session is up and has sent numRoutes routes. unsentErr explains why other routes
// could not be sent, and may be nil.
func (s *session) markUp(params *sessionParams, numRoutes int, unsentErr error) {
	s.peerKeepsRoutes.Store(params.gracefulRestart)

	var problem string
	if unsentErr != nil {
		problem = unsentErr.Error()
	}
	if s.settings.GracefulRestart && !params.gracefulRestart {
		problem = joinReasons(problem, "the peer does not offer graceful restart")
	}

	s.setStatus(status.BGPSession{
		Up:          true,
		Routes:      numRoutes,
		Reason:      problem,
		LacksFamily: errors.Is(unsentErr, errFamilyNotEnabled),
	})
	s.reportStatus()
}

// watchBFD calls reportStatus periodically until ctx is canceled, because BFD has no callback for coming up late or
// never.
func (s *session) watchBFD(ctx context.Context) {
	for {
		if err := wake.Sleep(ctx, bfdStartTimeout/4); err != nil {
			return
		}
		s.reportStatus()
	}
}

// handleBFDFailure terminates the current connection with a Cease notification (RFC 9384).
func (s *session) handleBFDFailure(cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.abortConnection(packet.NewMessageError(packet.BGP_ERROR_CEASE, subcodeBFDDown, nil, cause.Error()))
}

// setStatus copies the fields Up, Routes, Reason and LacksFamily into the session's status. It updates Since if Up has
// changed.
func (s *session) setStatus(update status.BGPSession) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if update.Up != s.status.Up {
		s.status.Since = time.Now()
	}
	s.status.Up = update.Up
	s.status.Routes = update.Routes
	s.status.Reason = update.Reason
	s.status.LacksFamily = update.LacksFamily
}

// reportStatus logs the status and calls Config.OnSessionChange, unless the same state and reason were reported last
// time.
func (s *session) reportStatus() {
	s.reportMu.Lock()
	defer s.reportMu.Unlock()

	peer, _ := s.currentPeer()
	current := s.currentStatus()
	msg := "a BGP session is down"
	if current.Up {
		msg = "a BGP session is up"
	}

	if s.lastReported == msg+current.Reason {
		return
	}
	s.lastReported = msg + current.Reason

	if current.Reason == "" {
		s.cfg.Log.Info(msg, "peer", peer.Name, "address", current.Address)
	} else {
		s.cfg.Log.Warn(msg, "peer", peer.Name, "address", current.Address, "error", current.Reason)
	}
	s.cfg.OnSessionChange(peer.Object, current)
}

// currentStatus returns the session's status, including the state of BFD and any postponed reset.
func (s *session) currentStatus() status.BGPSession {
	s.mu.Lock()
	current := s.status
	if s.needsReset && current.Up {
		current.Reason = joinReasons(current.Reason, "the changed BGPPeer waits until other nodes have their new sessions")
	}
	s.mu.Unlock()

	current.BFD = s.bfd.sessionState()
	current.Reason = joinReasons(current.Reason, s.bfd.describeProblem(current))
	return current
}

// joinReasons joins two reasons with a semicolon. Either may be empty.
func joinReasons(a, b string) string { return strings.Trim(a+"; "+b, "; ") }
