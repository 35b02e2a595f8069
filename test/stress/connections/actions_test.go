//go:build linux

package connections

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/test/kit/agenttest"
	"minato/test/kit/previous"
	"minato/test/kit/testenv"
)

var (
	seed     = flag.Uint64("seed", 0, "run only the round with this seed, to its end; 0: random rounds")
	duration = flag.Duration("duration", 10*time.Minute, "how long new actions are begun; a minute with -short")
)

// decksPerRound is how often a round does each kind of action, before the next round starts with a new cluster.
const decksPerRound = 3

func TestHealthyConnectionsStayAndDeadOnesEnd(t *testing.T) {
	testenv.RequireMake(t)
	testenv.RequirePrivileges(t)
	agenttest.Binary(t) // the build must not count as test time

	var previousAgent string
	if testing.Short() {
		*duration = time.Minute
	} else {
		previousAgent = previous.Agent(t)
	}

	first, end := cmp.Or(*seed, rand.Uint64()>>12), time.Now().Add(*duration)
	hasTime := func() bool { return *seed != 0 || time.Now().Before(end) }
	for s := first; s == first || *seed == 0 && hasTime() && !t.Failed(); s++ {
		t.Run(fmt.Sprint("seed ", s), func(t *testing.T) { round(t, s, previousAgent, hasTime) })
	}
}

// round shuffles all kinds of actions like a deck of cards, so that a short run has many kinds too.
func round(t *testing.T, seed uint64, previousAgent string, hasTime func() bool) {
	w := newWorld(t, seed, previousAgent)
	w.createRoutes()
	w.pass(newNodeHold)
	w.settle()

	var actions []func()
	for range decksPerRound {
		deck := []func(){w.rollOut, w.scale, w.stall, w.stall, w.killNode, w.moveAddresses, w.replaceAgents,
			w.flushRules, w.blockHeartbeats}
		if !testing.Short() { // each takes a minute
			deck = append(deck, w.cutAPI, w.growAndShrink)
		}
		w.random.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
		actions = append(actions, deck...)
	}
	for i := 0; i < len(actions) && (i == 0 || hasTime()); i++ {
		actions[i]()
		w.settle()
	}

	t.Logf("%d clients; the machine held up an agent or the test for %s", w.opened, w.lan.lag(w.began, time.Now()))
	for _, outcome := range slices.Sorted(maps.Keys(w.tally)) {
		t.Logf("%6d %s", w.tally[outcome], outcome)
	}
}

// between returns a random duration.
func (w *world) between(least, most time.Duration) time.Duration {
	return (least + time.Duration(w.random.Int64N(int64(most-least)))).Round(100 * time.Millisecond)
}

func (w *world) rollOut() { w.changePods("roll out", false) }
func (w *world) scale()   { w.changePods("scale", true) }

// changePods gives three Services a new placement. With reuse, the pods stay that fit it.
func (w *world) changePods(verb string, reuse bool) {
	var changed []*service
	for _, i := range w.random.Perm(len(w.services))[:3] {
		changed = append(changed, w.services[i])
	}

	linger := w.between(time.Second, 4*time.Second)
	for _, s := range changed {
		surplus := s.readyPods()
		var names []string
		for _, n := range w.choosePlacement() {
			names = append(names, n.name)
			if i := slices.IndexFunc(surplus, func(p *pod) bool { return p.node == n }); reuse && i >= 0 {
				surplus = slices.Delete(surplus, i, i+1)
			} else {
				w.startPod(s, n)
			}
		}
		w.record("%s %s to %s", verb, s, names)
		w.publishEndpoints(s)

		for _, p := range surplus {
			w.pass(w.between(0, 500*time.Millisecond))
			p.terminating = time.Now()
			w.publishEndpoints(s)
		}
		linger = max(linger, s.drainTimeout)
	}

	// The old pods outlast a drain timeout, so that minato has to end their connections.
	w.pass(linger)
	w.awaitClients()
	w.record("  the terminating pods exit")
	for _, s := range changed {
		w.removePods(s, func(p *pod) bool { return !p.terminating.IsZero() })
	}
}

// stall stops an agent, while its kernel goes on forwarding.
func (w *world) stall() {
	n, length := w.shuffledNodes()[0], w.between(2*time.Second, 9*time.Second)
	w.record("stall the agent of %s for %s", n.name, length)
	w.lan.planSilence(n.number)
	n.agent.Signal(unix.SIGSTOP)
	w.pass(length)
	n.agent.Signal(unix.SIGCONT)
	w.pass(newNodeHold + reaction) // until its addresses are back
}

// unpromised reports whether a route is documented not to work now, or has lost its clients.
func (w *world) unpromised(r *route) bool {
	if r.from != nil {
		return !r.from.alive()
	}
	return r.service.edge && !w.nodes[edgeNode-1].alive()
}

// killNode powers a node off, and boots it again. Some outages end before Kubernetes notices them.
func (w *world) killNode() {
	n, outage := w.shuffledNodes()[0], w.between(3*time.Second, 14*time.Second)
	becomesNotReady := w.random.IntN(2) == 0
	w.record("kill %s", n.name)
	w.pauseRoutes(func(r *route) bool {
		return w.unpromised(r) || r.from == n || r.from == nil && r.service.edge && n.number == edgeNode
	})
	w.powerOff(n)
	w.expectNewConnections(n.killed)

	if becomesNotReady {
		w.awaitNotReady(n)
	} else {
		w.pass(time.Until(n.killed.Add(outage)))
	}
	w.reboot(n)
}

// awaitNotReady is quicker than Kubernetes, but so slow that NotReady cannot hide a fault of the heartbeats' 10 s.
func (w *world) awaitNotReady(n *node) {
	w.pass(time.Until(n.killed.Add(15 * time.Second)))
	w.record("  %s is NotReady", n.name)
	n.ready, n.notReady = false, time.Now()
	w.publishNode(n, false)
	for _, s := range w.services {
		w.publishEndpoints(s)
	}

	if w.random.IntN(2) == 0 {
		w.rollOut()
	}
	w.settle()
}

// reboot starts a dead node. Its pods come back with new addresses, once its agent runs.
func (w *world) reboot(n *node) {
	w.record("  boot %s", n.name)
	dead := n.boot
	dead.rebooted = time.Now()
	w.powerOn(n)
	n.ready = true
	w.publishNode(n, false)
	for _, s := range w.services {
		w.publishEndpoints(s)
	}

	n.agent = w.startAgent(n, n.agent.Path)
	for _, s := range w.services {
		for _, p := range slices.Clone(s.pods) {
			if p.boot == dead {
				w.startPod(s, n)
			}
		}
		w.removePods(s, func(p *pod) bool { return p.boot == dead })
	}
	dead.replaced = time.Now()

	w.pass(newNodeHold + reaction)
	w.pauseRoutes(w.unpromised)
}

// moveAddresses excludes up to three nodes from load balancers, one after the other.
func (w *world) moveAddresses() {
	nodes := slices.DeleteFunc(w.shuffledNodes(), func(n *node) bool { return n.number == edgeNode })
	for _, n := range nodes[:1+w.random.IntN(len(nodes))] {
		w.record("move the addresses away from %s", n.name)
		w.publishNode(n, true)
		w.await("no address is on "+n.name, func() error {
			announcers, err := w.announcers()
			if slices.Contains(slices.Collect(maps.Values(announcers)), n.name) {
				return fmt.Errorf("ARP is answered by %v", announcers)
			}
			return err
		})
		w.awaitClients()
		w.pass(w.between(0, 2*time.Second))

		w.record("  let them move back")
		w.publishNode(n, false)
	}
	w.pass(reaction)
}

// replaceAgents rolls some agents back to the previous release, does another action, and upgrades them again.
func (w *world) replaceAgents() {
	nodes := w.shuffledNodes()[:1+w.random.IntN(nodeCount)]
	if w.previous == "" {
		w.replace(nodes, w.current)
		return
	}

	w.replace(nodes, w.previous)
	w.settle()

	meanwhile := []func(){w.rollOut, w.stall, w.killNode, w.moveAddresses}
	meanwhile[w.random.IntN(len(meanwhile))]()
	w.settle()

	w.replace(nodes, w.current)
}

// replace does the rolling update of the chart's DaemonSet, in which the old agent ends after the new one has started.
func (w *world) replace(nodes []*node, binary string) {
	for _, n := range nodes {
		w.record("replace the agent of %s by %s", n.name, binary)
		old := n.agent
		n.agent = w.startAgent(n, binary)
		old.Stop(unix.SIGTERM)
		w.user.Remove(old.pod)
		w.pass(w.between(0, time.Second))
	}
}
