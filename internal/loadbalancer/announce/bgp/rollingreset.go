//go:build linux

package bgp

import (
	"context"
	"slices"
	"time"
)

const (
	// resetTimeout is how long the next node waits for a session that does not come up. OpenBGPD refuses a neighbor for up
	// to two minutes after repeated resets.
	resetTimeout = 150 * time.Second
	// routeInstallDelay lets the routers install the routes of a new session.
	routeInstallDelay = time.Second
	resetPollInterval = 100 * time.Millisecond
)

// runRollingReset resets the sessions whose settings have changed, once no other node does so. The next node waits until the
// new sessions are up, so the routers always keep the paths through all nodes but one.
func runRollingReset(s *Speaker) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	granted := make(chan func(), 1)
	go func() { granted <- s.cfg.AcquireResetLock(ctx) }()
	for len(replaceOutdatedSessions(s, false)) > 0 { // a session that fails meanwhile has nothing to wait for
		select {
		case done := <-granted:
			defer done()
			waitUntilEstablished(replaceOutdatedSessions(s, true))
			return
		case <-time.After(resetPollInterval):
		}
	}

	cancel()
	(<-granted)()
}

// replaceOutdatedSessions replaces the outdated sessions that may end now. It returns the new ones if it is this node's turn,
// and otherwise those that still wait.
func replaceOutdatedSessions(s *Speaker, myTurn bool) (result []*session) {
	s.mu.Lock()
	defer s.mu.Unlock()

	var outdated []string
	for name, session := range s.sessions {
		if _, is := session.currentPeer(); is {
			outdated = append(outdated, name)
		}
	}

	s.stopOutdatedSessions(myTurn)
	s.startSessions()
	for _, name := range outdated {
		if session := s.sessions[name]; session != nil {
			if _, waits := session.currentPeer(); waits || myTurn {
				result = append(result, session)
			}
		}
	}

	s.awaitingResetLock = !myTurn && len(result) > 0
	return result
}

func waitUntilEstablished(all []*session) {
	pending := func(s *session) bool { return s.ctx.Err() == nil && !s.currentStatus().Up }
	for deadline := time.Now().Add(resetTimeout); slices.ContainsFunc(all, pending) && time.Now().Before(deadline); {
		time.Sleep(resetPollInterval)
	}
	time.Sleep(routeInstallDelay)
}
