//go:build linux

package bgp

import (
	"fmt"
	"sync"
	"time"

	"minato/internal/apply/status"
	"minato/internal/loadbalancer/announce/bfd"
	"minato/internal/model"
)

// bfdStartTimeout is how long BFD may take to come up before that is reported as a problem.
const bfdStartTimeout = 10 * time.Second

// bfdMonitor runs the BFD session for one BGP peer, and replaces it when the profile or the path changes. The BFD
// session outlives individual BGP connections, because some routers accept a connection only while BFD is up.
type bfdMonitor struct {
	listeners *bfd.Listeners
	onFailure func(error)

	mu           sync.Mutex
	profile      *model.BFDProfile // nil if BFD is disabled
	path         bfd.Config        // the addresses and interface for BFD; zero while they are unknown
	activeConfig bfd.Config        // the configuration of the session that is running or being started
	session      *bfd.Session
	startedAt    time.Time
	startErr     error
}

// setProfile changes the BFD profile. A nil profile disables BFD.
func (m *bfdMonitor) setProfile(profile *model.BFDProfile) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.profile = profile
	if profile == nil {
		m.reconcileSession(bfd.StopAdminDown)
	} else {
		m.reconcileSession(bfd.StopForHandover)
	}
}

// setPath changes the addresses and the interface that the BFD session uses.
func (m *bfdMonitor) setPath(path bfd.Config) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.path = path
	m.reconcileSession(bfd.StopAdminDown)
}

// stop stops the BFD session. reason is why the BGP session has stopped, and determines what the BFD peer is told.
func (m *bfdMonitor) stop(reason stopReason) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.path = bfd.Config{}
	switch reason {
	case stopSilent:
		m.reconcileSession(bfd.StopSilently)
	case stopRestart, stopReconfigured:
		m.reconcileSession(bfd.StopForHandover)
	default:
		m.reconcileSession(bfd.StopAdminDown)
	}
}

// reconcileSession starts, stops or replaces the BFD session to match the profile and the path. stopMode is used to
// stop the old session. The caller must hold m.mu.
func (m *bfdMonitor) reconcileSession(stopMode bfd.StopMode) {
	var wanted bfd.Config
	if m.profile != nil && m.path.Remote.IsValid() {
		wanted = m.path
		wanted.Profile = *m.profile
	}
	if wanted == m.activeConfig {
		return
	}

	if m.session != nil {
		m.session.Stop(stopMode)
	}
	m.activeConfig = wanted
	m.session = nil
	m.startErr = nil

	if wanted.Remote.IsValid() {
		m.startSession()
	}
}

// startSession starts the BFD session. If that fails, it retries later, because the BFD daemon of the previous load
// balancer may still hold the port. The caller must hold m.mu.
func (m *bfdMonitor) startSession() {
	m.session, m.startErr = m.listeners.StartSession(m.activeConfig, m.onFailure)
	if m.startErr == nil {
		m.startedAt = time.Now()
		return
	}

	errToRetry := m.startErr
	time.AfterFunc(maxRetryDelay, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.startErr == errToRetry { // skip the retry if the configuration has changed since
			m.startSession()
		}
	})
}

// sessionState returns the value for status.BGPSession.BFD: "up", "down", or "" if BFD is disabled.
func (m *bfdMonitor) sessionState() string {
	m.mu.Lock()
	defer m.mu.Unlock()

	switch {
	case m.profile == nil:
		return ""
	case m.session != nil && m.session.IsUp():
		return "up"
	}
	return "down"
}

// describeProblem explains why BFD is not protecting a BGP session, or returns "" if there is no problem.
func (m *bfdMonitor) describeProblem(bgpStatus status.BGPSession) string {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.startErr != nil {
		return m.startErr.Error()
	}
	if !bgpStatus.Up || m.session == nil || m.session.IsUp() {
		return ""
	}

	// BGP is up and BFD is down. BFD cannot have failed, which would have ended the BGP session, so it is still starting.
	waited := min(time.Since(m.startedAt), time.Since(bgpStatus.Since))
	if waited <= bfdStartTimeout {
		return ""
	}
	return fmt.Sprintf("BFD does not come up at UDP port %d; check the router's BFD, ebgpMultiHop on both sides, "+
		"and firewalls", m.activeConfig.Port())
}
