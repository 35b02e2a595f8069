package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"minato/internal/loadbalancer/announce"
	"minato/internal/migrate/preflight"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

// balancer moves load balancer addresses between MetalLB and the agents. A router accepts one session from a node, so
// the two cannot overlap, and the nodes move one at a time. A move in either direction passes through the same state:
//
//	MetalLB alone  ◄──►  shared: the label of each node says who speaks there  ◄──►  minato alone
//
// The label keeps MetalLB's pods off a node, and tells its agent to open the sessions. MetalLB's controller allocates
// addresses for as long as the nodes are shared.
type balancer struct {
	daemons     // the speakers, and frr-k8s
	controllers []*appsv1.Deployment
	speaks      map[string]bool // the nodes for which MetalLB has pods
}

func planBalancer(m *mover) (plan, error) {
	c := m.cluster
	sets, controllers := c.MetalLBWorkloads()
	switch {
	case len(sets) == 0:
		return plan{}, fmt.Errorf("MetalLB is not installed in namespace %s, where the agents look for it", c.PoolNamespace())
	case m.Direction == Switch && !c.AgentsServeLoadBalancers():
		return plan{}, errors.New("no agents run with the component loadbalancer; install minato with it as in " +
			"docs/start/install.md, or after a revert run `minato migrate cluster --switch proxy` first")
	case c.LoadBalancers == nil:
		return plan{}, errors.Join(append(c.ReadErrors, errors.New("MetalLB's configuration cannot be read"))...)
	}

	b := &balancer{daemons: daemons{m, sets, model.BGPNodeLabel, "true"}, controllers: controllers}
	p := plan{record: b.record, byNode: b.run}
	p.from, p.to = m.orient(program{name: "MetalLB"}, program{name: "minato"})
	return p, nil
}

// agentsWork reports whether the agents can have sessions.
func (b *balancer) agentsWork() bool {
	return b.cluster.AgentsServeLoadBalancers() && !b.cluster.IsWorkloadDown(preflight.AgentName)
}

func (b *balancer) run(ctx context.Context, e *entry) error {
	if b.Direction == Switch && !preflight.AnyRunning(b.sets) {
		return b.stop(ctx)
	}

	touched := func(d *appsv1.DaemonSet) bool { return preflight.IsStopped(d) || d.Annotations[beforeAnnotation] != "" }
	if b.Direction == Revert && !slices.ContainsFunc(b.sets, touched) { // a failure must not give minato a node
		return inTurn(ctx, b.startController, b.release)
	}
	if err := b.share(ctx); err != nil {
		return b.turnBack(ctx, e, nil, err)
	}

	for _, nodes := range b.steps() {
		if err := b.give(ctx, e, nodes, b.Direction); err != nil {
			return b.turnBack(ctx, e, nodes, err)
		}
	}
	return b.finish(ctx, b.Direction)
}

func (b *balancer) finish(ctx context.Context, d Direction) error {
	if d == Switch {
		return b.stop(ctx)
	}
	return b.release(ctx)
}

// steps returns the nodes in the groups in which they move. A node with peers moves alone.
//
// The speakers that remain share the layer 2 addresses, so the nodes that have these move last. The nodes without a
// speaker move first, or else the agents would expect MetalLB to announce there.
func (b *balancer) steps() [][]string {
	answers := map[string]bool{}
	for _, a := range announce.New(b.cluster.LoadBalancers).Announcements() {
		answers[a.Node] = true
	}

	var idle, peerless []string
	var routing, answering [][]string
	for _, name := range readyNodes(b.cluster.Nodes) {
		switch {
		case !b.speaks[name]:
			idle = append(idle, name)
		case len(announce.NodeBGPPeers(b.cluster.LoadBalancers, name)) == 0 || (b.Direction == Revert && !b.agentsWork()):
			peerless = append(peerless, name)
		case answers[name]:
			answering = append(answering, []string{name})
		default:
			routing = append(routing, []string{name})
		}
	}

	steps := slices.Concat(routing, answering, [][]string{peerless})
	if b.Direction == Revert {
		slices.Reverse(steps)
	}
	if i := slices.IndexFunc(steps, func(nodes []string) bool { return slices.Contains(nodes, b.FirstNode) }); i > 0 {
		steps = slices.Concat(steps[i:i+1], steps[:i], steps[i+1:])
	}

	if b.Direction == Switch {
		steps = slices.Insert(steps, 0, idle)
	} else {
		steps = append(steps, idle)
	}
	return slices.DeleteFunc(steps, func(nodes []string) bool { return len(nodes) == 0 })
}

// give moves nodes to minato or to MetalLB, and waits until their sessions are up.
func (b *balancer) give(ctx context.Context, e *entry, nodes []string, d Direction) error {
	to := map[Direction]string{Switch: "minato", Revert: "MetalLB"}[d]
	b.say("loadbalancer: handing over %s to %s", preflight.AbbreviateList(nodes), to)
	err := inBatches(ctx, nodes, func(node string) error {
		if d == Switch && b.speaks[node] {
			if err := b.awaitAgent(ctx, node); err != nil {
				return err
			}
		}
		return b.keepOff(ctx, node, d == Switch)
	})
	if err != nil {
		return err
	}

	err = inBatches(ctx, nodes, func(node string) error {
		if err := b.awaitPods(ctx, node, d == Revert); err != nil || !b.speaks[node] {
			return err
		}
		return b.awaitSessions(ctx, e, node, d)
	})
	if err != nil {
		return err
	}
	return wake.Sleep(ctx, propagation) // routers pass the routes on
}

// awaitAgent makes sure that a speaker leaves only a node on which an agent can take its place.
func (b *balancer) awaitAgent(ctx context.Context, node string) error {
	agents := proxy{daemons: daemons{mover: b.mover, sets: b.cluster.Agents()}, name: preflight.AgentName}
	return agents.awaitPod(ctx, node)
}

// turnBack gives the nodes of a step that has failed back. The nodes before them work, and a second move would only
// break more connections, so they stay moved.
func (b *balancer) turnBack(ctx context.Context, e *entry, nodes []string, cause error) error {
	whole := part{component: preflight.LoadBalancer}
	back := map[Direction]Direction{Switch: Revert, Revert: Switch}[b.Direction]
	advice := "fix the cause, then run `" + preflight.MigrateCommand(string(b.Direction),
		b.Components, b.Classes) + "` again"
	if errors.Is(cause, errSession) {
		advice += "\nto continue without this session, exclude the node in the nodeSelectors of the BGPPeer; --skip-verify " +
			"waits for no session at all"
	}
	if ctx.Err() != nil {
		return cause
	}
	if b.Direction == Revert && !b.agentsWork() {
		return errors.Join(cause,
			fmt.Errorf("nothing was rolled back, because the agents do not serve load balancers\n%s", advice))
	}

	b.say("loadbalancer: stopping the migration, because: %v", cause)
	var err error
	if len(nodes) > 0 {
		err = b.give(ctx, e, nodes, back)
	}

	e.Down = nil // the next run looks again
	if err := errors.Join(err, b.journal.save(ctx, whole, e)); err != nil {
		return fmt.Errorf("%w\nthe step could not be rolled back either: %w\n%s", cause, err, advice)
	}

	all, err := b.nodes(ctx)
	if err != nil {
		return errors.Join(cause, err)
	}

	var moved []string
	for _, n := range slices.DeleteFunc(all, func(n corev1.Node) bool {
		return !preflight.IsNodeReady(&n) || !b.speaks[n.Name]
	}) {
		if preflight.IsNodeTakenOver(&n) == (b.Direction == Switch) {
			moved = append(moved, n.Name)
		}
	}

	if len(moved) > 0 {
		return fmt.Errorf("the migration has stopped: %w\nthese nodes stay migrated until you run it with --%s: %s\n%s",
			cause, back,
			preflight.AbbreviateList(moved), advice)
	}

	return errors.Join(fmt.Errorf("the migration was rolled back: %w\n%s", cause, advice), b.finish(ctx, back),
		b.journal.end(ctx, whole, back == Revert))
}
