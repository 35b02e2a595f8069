//go:build linux

package connections

import (
	"slices"
	"time"
)

// These are the times of the manual. They are not imported, so that a change in the product fails the test.
const (
	detection   = 600 * time.Millisecond // of a silent node
	stallGrace  = 10 * time.Second       // for relayed connections and UDP flows
	deadSilence = 30 * time.Second       // until the connections to the pods of a NotReady node are reset
	doubt       = 5 * time.Second        // for which unknown packets are dropped after a change, and not reset
	newNodeHold = 3 * time.Second        // for which a node that has come back announces nothing

	// reaction is what an agent may take to carry out a decision.
	reaction = 1500 * time.Millisecond
)

// fate is what is promised for a connection. The zero value means that it must stay and work.
type fate struct {
	excuse string // why it may end
	doomed bool   // it must end
	// cause and deadline say since when and until when. The deadline is zero while it depends on a future event.
	cause, deadline time.Time
}

func doomed(excuse string, cause, deadline time.Time) fate {
	return fate{excuse, true, cause, deadline}
}

// grace returns how long the Service's connections wait for a silent node.
func (s *service) grace() time.Duration {
	if s.drainTimeout > 0 {
		return min(s.drainTimeout, stallGrace)
	}
	return stallGrace
}

// entryNode returns the node that has translated a connection. The source address that the pod sees gives it away.
func (w *world) entryNode(c *conn, first answer) *node {
	switch {
	case c.from != nil:
		return c.from
	case first.source == lanAddr(client) || !lanNetwork.Contains(first.source):
		return w.pods[first.pod].node
	}
	return w.nodes[first.source.As4()[3]-1]
}

// bootAt returns the boot of a node that was the latest one at a time.
func (n *node) bootAt(t time.Time) *boot {
	for _, b := range slices.Backward(n.boots) {
		if b.started.Before(t) {
			return b
		}
	}
	return n.boots[0]
}

// fateOf returns what is promised for a TCP connection at a time.
func (w *world) fateOf(c *conn, first answer, at time.Time) fate {
	p, entry := w.pods[first.pod], w.entryNode(c, first)
	f := w.doomOf(c, p, entry.bootAt(first.at), at)
	if f.excuse == "" {
		f.excuse = w.excuseOf(c, p, entry, at)
	}
	return f
}

// doomOf returns the fate of a connection whose pod is gone or draining, or whose entry node has died.
func (w *world) doomOf(c *conn, p *pod, entry *boot, at time.Time) fate {
	s := c.service
	happened := func(t time.Time) bool { return !t.IsZero() && t.Before(at) }

	switch {
	case happened(entry.killed):
		f := afterDeath("its entry node died", entry, s.deadEntryDeadline(entry))
		if !f.deadline.IsZero() {
			f.deadline = later(f.deadline, w.lastChange(s).Add(doubt))
		}
		return f
	case happened(p.boot.killed):
		return afterDeath("its pod's node died", p.boot, s.deadPodDeadline(p.boot))
	case happened(p.exited):
		return doomed("its pod exited", p.exited, p.exited.Add(doubt))
	case s.drainTimeout > 0 && happened(p.terminating) && happened(p.terminating.Add(s.drainTimeout)):
		return doomed("its pod was drained", p.terminating, p.terminating.Add(s.drainTimeout))
	}
	return fate{}
}

// afterDeath returns the fate of a connection through a dead node. Once the node is back, no node knows the
// connection, and it is reset when the nodes agree.
func afterDeath(excuse string, b *boot, deadline time.Time) fate {
	if !b.rebooted.IsZero() {
		deadline = time.Time{}
		if !b.replaced.IsZero() {
			deadline = b.replaced.Add(newNodeHold + doubt)
		}
	}
	return doomed(excuse, b.killed, deadline)
}

// lastChange returns when the nodes last had a reason to disagree about the way to a Service's connections.
func (w *world) lastChange(s *service) (last time.Time) {
	if s.direct {
		last = s.published
	}
	for _, m := range w.lan.movesOf(s.vip(), w.began, time.Now()) {
		last = later(last, m.at)
	}
	return later(last, w.lan.lastResumed().Add(newNodeHold))
}

// deadEntryDeadline returns when the other nodes give up the connections that have entered at a dead one.
func (s *service) deadEntryDeadline(b *boot) time.Time {
	switch {
	case !s.direct:
		return b.killed.Add(detection + s.grace())
	case s.drainTimeout > 0 && s.drainTimeout <= doubt:
		return b.killed.Add(detection + doubt)
	case b.notReady.IsZero():
		return time.Time{}
	}
	return b.notReady.Add(doubt)
}

// deadPodDeadline returns when a living node resets its connections to the pods of a dead one.
func (s *service) deadPodDeadline(b *boot) time.Time {
	switch {
	case s.drainTimeout > 0:
		return b.killed.Add(detection + s.drainTimeout)
	case b.notReady.IsZero():
		return time.Time{}
	}
	return later(b.notReady, b.killed.Add(detection+deadSilence))
}

// excuseOf returns the documented limit by which a connection may end although its pod is healthy; empty if none.
func (w *world) excuseOf(c *conn, p *pod, entry *node, at time.Time) string {
	s := c.service
	if s.drainTimeout > 0 && w.lan.wasSilent(p.node.number, s.drainTimeout, c.opened, at) {
		return "its pod's node was silent for the drain timeout"
	}
	if c.from != nil || s.direct {
		return ""
	}

	if w.lan.wasSilent(entry.number, s.grace(), c.opened, at) {
		return "its entry node was silent for too long"
	}
	if w.forgottenByReboot(c, entry, at) {
		return "a rebooted node has its IP, and does not know its entry node"
	}
	return ""
}

// forgottenByReboot reports whether a node has rebooted since a connection opened, and has then taken the IP from
// another node than the connection's entry node.
func (w *world) forgottenByReboot(c *conn, entry *node, at time.Time) bool {
	vip := c.service.vip()
	for _, n := range w.nodes {
		for _, b := range n.boots {
			knowsEntry := w.lan.announcerAt(vip, b.started) == entry.number
			if knowsEntry || b.started.Before(c.opened.Add(-reaction)) {
				continue
			}
			if slices.ContainsFunc(w.lan.movesOf(vip, b.started, at), func(m move) bool { return m.to == n.number }) {
				return true
			}
		}
	}
	return false
}

// check compares all clients with what is promised, and forgets those that are done.
func (w *world) check() {
	w.t.Helper()
	w.conns = slices.DeleteFunc(w.conns, func(c *conn) bool {
		outcome := w.checkConn(c)
		if outcome != "" {
			w.tally[outcome]++
			c.close()
		}
		return outcome != ""
	})

	if writes := w.takeStatusWrites(); len(writes) > 0 {
		w.t.Errorf("the leader changes the addresses of Services: %q", writes)
	}
	if w.t.Failed() {
		w.t.FailNow()
	}
}

// checkConn returns what has become of a client, or nothing while it goes on.
func (w *world) checkConn(c *conn) (outcome string) {
	state := c.current()
	for _, a := range state.answers {
		if p := w.pods[a.pod]; p == nil || p.service != c.service {
			w.t.Errorf("a reply comes from a wrong Service: %s", c)
			return "failed"
		}
	}

	switch {
	case len(state.answers) == 0 && state.err != nil:
		return "not answered" // see expectNewConnections
	case len(state.answers) == 0 && c.network == "tcp" && time.Since(c.opened) > 2*dialTimeout:
		return "not answered"
	case len(state.answers) == 0:
		return ""
	case c.network == "udp":
		w.checkUDP(c, state)
		return ""
	}
	return w.checkTCP(c, state)
}

func (w *world) checkTCP(c *conn, state connState) (outcome string) {
	if len(state.answers) > 1 {
		w.t.Errorf("a connection has changed its pod: %s", c)
	}

	if state.err != nil {
		excuse := w.fateOf(c, state.answers[0], state.ended).excuse
		if excuse != "" {
			return "ended, because " + excuse
		}
		if time.Since(state.ended) > reaction { // the capture may have yet to see the cause
			w.t.Errorf("a healthy connection has ended: %s", c)
		}
		return ""
	}

	f := w.fateOf(c, state.answers[0], time.Now())
	if f.doomed {
		if w.outlives(c, f) {
			w.t.Errorf("a connection should have ended at %s, because %s: %s", clock(f.deadline), f.excuse, c)
		}
		return ""
	}

	// Only an answer shows that the connection has worked until now.
	if !c.expires.IsZero() && state.lastAnswer.After(c.expires) {
		return "closed by the client"
	}
	return ""
}

// outlives reports whether a client has sent a packet after a deadline, and has had time for the response.
func (w *world) outlives(c *conn, f fate) bool {
	now := time.Now()
	if f.deadline.IsZero() || !c.sentAfter(f.deadline.Add(reaction+w.lan.lag(f.cause, now))) {
		c.overdue = time.Time{}
		return false
	}

	if c.overdue.IsZero() {
		c.overdue = now
	}
	return now.Sub(c.overdue) > time.Second+w.lan.lag(c.overdue, now)
}

// checkUDP checks that a flow leaves a dead pod in time, and that a flow to a ClusterIP leaves no healthy one. A flow
// may change its pod whenever a load balancer IP moves.
func (w *world) checkUDP(c *conn, state connState) {
	grace := c.service.grace()
	for i, a := range state.answers[1:] {
		before := state.answers[i]
		p := w.pods[before.pod]
		left := !p.terminating.IsZero() || !p.boot.killed.IsZero()
		if c.from != nil && !left && !w.lan.wasSilent(p.node.number, grace, before.at, a.at) {
			w.t.Errorf("a UDP flow has left the healthy pod %s: %s", p.name, c)
		}
	}

	p := w.pods[state.answers[len(state.answers)-1].pod]
	if p.boot.killed.IsZero() {
		return
	}
	f := afterDeath("its pod's node died", p.boot, p.boot.killed.Add(detection+grace))
	if w.outlives(c, f) {
		w.t.Errorf("a UDP flow should have moved at %s, because %s: %s", clock(f.deadline), f.excuse, c)
	}
}
