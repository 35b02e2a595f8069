//go:build linux

package bgp

import (
	"context"
	"slices"
	"time"
)

const (
	// resetTimeout is how long a node keeps the reset lock while a new session does not come up. It is this long because
	// OpenBGPD refuses a neighbor for up to two minutes after repeated resets.
	resetTimeout = 150 * time.Second
	// routeInstallDelay gives the routers time to install the routes of a new session.
	routeInstallDelay = time.Second
	resetPollInterval = 100 * time.Millisecond
)

// Values for the hasResetLock parameters.
const (
	withoutResetLock = false
	withResetLock    = true
)

// runRollingReset waits for the cluster-wide reset lock, and then resets the sessions whose settings have changed. It
// holds the lock until the new sessions are up, so that the routers lose the routes of only one node at a time.
func (s *Speaker) runRollingReset() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	acquired := make(chan func(), 1)
	go func() { acquired <- s.cfg.AcquireResetLock(ctx) }()

	// Poll while waiting for the lock: a session that goes down in the meantime has no routes to lose, and can be replaced
	// without the lock.
	for {
		_, anyWaiting := s.replaceOutdatedSessions(withoutResetLock)
		if !anyWaiting {
			break
		}

		select {
		case release := <-acquired:
			defer release()
			replacements, _ := s.replaceOutdatedSessions(withResetLock)
			waitUntilEstablished(replacements)
			return
		case <-time.After(resetPollInterval):
		}
	}

	// No session needs the lock any more. Cancel the request, and release the lock in case it was just granted.
	cancel()
	release := <-acquired
	release()
}

// replaceOutdatedSessions replaces the sessions whose negotiated settings have changed, and returns the new sessions. A
// session that is up is replaced only if hasResetLock is true; anyWaiting reports whether one still waits for the lock.
func (s *Speaker) replaceOutdatedSessions(hasResetLock bool) (replacements []*session, anyWaiting bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	var outdated []string
	for name, session := range s.sessions {
		if _, needsReset := session.currentPeer(); needsReset {
			outdated = append(outdated, name)
		}
	}

	s.stopOutdatedSessions(hasResetLock)
	s.startSessions()

	for _, name := range outdated {
		session := s.sessions[name]
		if session == nil {
			continue // stopped without a replacement
		}
		if _, needsReset := session.currentPeer(); needsReset && !hasResetLock {
			anyWaiting = true
		} else {
			replacements = append(replacements, session)
		}
	}

	s.awaitingResetLock = anyWaiting
	return replacements, anyWaiting
}

// waitUntilEstablished waits until every session is up or stopped, but no longer than resetTimeout. It then waits for
// routeInstallDelay.
func waitUntilEstablished(sessions []*session) {
	isConnecting := func(s *session) bool { return s.ctx.Err() == nil && !s.currentStatus().Up }
	deadline := time.Now().Add(resetTimeout)
	for slices.ContainsFunc(sessions, isConnecting) && time.Now().Before(deadline) {
		time.Sleep(resetPollInterval)
	}
	time.Sleep(routeInstallDelay)
}
