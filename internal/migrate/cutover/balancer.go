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

// lbMigration moves load balancer addresses between MetalLB and the agents. A router accepts one session from a node, so
// the two cannot overlap, and the nodes move one at a time. A move in either direction passes through the same state:
//
//	MetalLB alone  ◄──►  shared: the label of each node says who speaks there  ◄──►  minato alone
//
// The label keeps MetalLB's pods off a node, and tells its agent to open the sessions. MetalLB's controller allocates
// addresses for as long as the nodes are shared.
type lbMigration struct {
	daemonSets  // the speakers, and frr-k8s
	controllers []*appsv1.Deployment
	hasSpeaker  map[string]bool // the nodes for which MetalLB has pods
}

func planLoadBalancer(m *migrator) (plan, error) {
	cluster := m.cluster
	sets, controllers := cluster.MetalLBWorkloads()
	switch {
	case len(sets) == 0:
		return plan{}, fmt.Errorf("MetalLB is not installed in namespace %s, where the agents look for it", cluster.PoolNamespace())
	case m.Direction == Switch && !cluster.AgentsServeLoadBalancers():
		return plan{}, errors.New("no agents run with the component loadbalancer; install minato with it as in " +
			"docs/start/install.md, or after a revert run `minato migrate cluster --switch proxy` first")
	case cluster.LoadBalancers == nil:
		return plan{}, errors.Join(append(cluster.ReadErrors, errors.New("MetalLB's configuration cannot be read"))...)
	}

	b := &lbMigration{daemonSets: daemonSets{m, sets, model.BGPNodeLabel, "true"}, controllers: controllers}
	p := plan{record: b.recordSessions, runNodeByNode: b.migrateNodes}
	p.from, p.to = m.orderProviders(provider{name: "MetalLB"}, provider{name: "minato"})
	return p, nil
}

// agentsCanPeer reports whether the agents can have sessions.
func (b *lbMigration) agentsCanPeer() bool {
	return b.cluster.AgentsServeLoadBalancers() && !b.cluster.IsWorkloadDown(preflight.AgentName)
}

func (b *lbMigration) migrateNodes(ctx context.Context, entry *journalEntry) error {
	if b.Direction == Switch && !preflight.AnyRunning(b.sets) {
		return b.stopMetalLB(ctx)
	}

	wasMigrated := func(d *appsv1.DaemonSet) bool {
		return preflight.IsStopped(d) || d.Annotations[savedStateAnnotation] != ""
	}
	if b.Direction == Revert && !slices.ContainsFunc(b.sets, wasMigrated) { // a failure must not give minato a node
		return runSteps(ctx, b.startController, b.restoreMetalLB)
	}
	if err := b.enterSharedState(ctx); err != nil {
		return b.rollBackStep(ctx, entry, nil, err)
	}

	for _, nodes := range b.nodeGroups() {
		if err := b.handOver(ctx, entry, nodes, b.Direction); err != nil {
			return b.rollBackStep(ctx, entry, nodes, err)
		}
	}
	return b.finishMigration(ctx, b.Direction)
}

func (b *lbMigration) finishMigration(ctx context.Context, direction Direction) error {
	if direction == Switch {
		return b.stopMetalLB(ctx)
	}
	return b.restoreMetalLB(ctx)
}

// nodeGroups returns the nodes in the groups in which they move. A node with peers moves alone.
//
// The speakers that remain share the layer 2 addresses, so the nodes that have these move last. The nodes without a
// speaker move first, or else the agents would expect MetalLB to announce there.
func (b *lbMigration) nodeGroups() [][]string {
	announcesL2 := map[string]bool{}
	for _, a := range announce.New(b.cluster.LoadBalancers).Announcements() {
		announcesL2[a.Node] = true
	}

	var withoutSpeaker, peerless []string
	var bgpOnly, bgpAndL2 [][]string
	for _, name := range readyNodes(b.cluster.Nodes) {
		switch {
		case !b.hasSpeaker[name]:
			withoutSpeaker = append(withoutSpeaker, name)
		case len(announce.NodeBGPPeers(b.cluster.LoadBalancers, name)) == 0 || (b.Direction == Revert && !b.agentsCanPeer()):
			peerless = append(peerless, name)
		case announcesL2[name]:
			bgpAndL2 = append(bgpAndL2, []string{name})
		default:
			bgpOnly = append(bgpOnly, []string{name})
		}
	}

	groups := slices.Concat(bgpOnly, bgpAndL2, [][]string{peerless})
	if b.Direction == Revert {
		slices.Reverse(groups)
	}
	if i := slices.IndexFunc(groups, func(nodes []string) bool { return slices.Contains(nodes, b.FirstNode) }); i > 0 {
		groups = slices.Concat(groups[i:i+1], groups[:i], groups[i+1:])
	}

	if b.Direction == Switch {
		groups = slices.Insert(groups, 0, withoutSpeaker)
	} else {
		groups = append(groups, withoutSpeaker)
	}
	return slices.DeleteFunc(groups, func(nodes []string) bool { return len(nodes) == 0 })
}

// handOver moves nodes to minato or to MetalLB, and waits until their sessions are up.
func (b *lbMigration) handOver(ctx context.Context, entry *journalEntry, nodes []string, direction Direction) error {
	to := map[Direction]string{Switch: "minato", Revert: "MetalLB"}[direction]
	b.logf("loadbalancer: handing over %s to %s", preflight.AbbreviateList(nodes), to)
	err := forEachNodeInBatches(ctx, nodes, func(node string) error {
		if direction == Switch && b.hasSpeaker[node] {
			if err := b.awaitAgent(ctx, node); err != nil {
				return err
			}
		}
		return b.setExcluded(ctx, node, direction == Switch)
	})
	if err != nil {
		return err
	}

	err = forEachNodeInBatches(ctx, nodes, func(node string) error {
		if err := b.awaitMetalLBPods(ctx, node, direction == Revert); err != nil || !b.hasSpeaker[node] {
			return err
		}
		return b.awaitSessions(ctx, entry, node, direction)
	})
	if err != nil {
		return err
	}
	return wake.Sleep(ctx, propagationDelay) // routers pass the routes on
}

// awaitAgent makes sure that a speaker leaves only a node on which an agent can take its place.
func (b *lbMigration) awaitAgent(ctx context.Context, node string) error {
	agents := proxyWorkload{daemonSets: daemonSets{migrator: b.migrator, sets: b.cluster.Agents()}, name: preflight.AgentName}
	return agents.awaitPod(ctx, node)
}

// rollBackStep gives the nodes of a step that has failed back. The nodes before them work, and a second move would only
// break more connections, so they stay moved.
func (b *lbMigration) rollBackStep(ctx context.Context, entry *journalEntry, nodes []string, cause error) error {
	unit := migrationUnit{component: preflight.LoadBalancer}
	opposite := map[Direction]Direction{Switch: Revert, Revert: Switch}[b.Direction]
	advice := "fix the cause, then run `" + preflight.MigrateCommand(string(b.Direction),
		b.Components, b.Classes) + "` again"
	if errors.Is(cause, errBGPSession) {
		advice += "\nto continue without this session, exclude the node in the nodeSelectors of the BGPPeer; --skip-verify " +
			"waits for no session at all"
	}
	if ctx.Err() != nil {
		return cause
	}
	if b.Direction == Revert && !b.agentsCanPeer() {
		return errors.Join(cause,
			fmt.Errorf("nothing was rolled back, because the agents do not serve load balancers\n%s", advice))
	}

	b.logf("loadbalancer: stopping the migration, because: %v", cause)
	var err error
	if len(nodes) > 0 {
		err = b.handOver(ctx, entry, nodes, opposite)
	}

	entry.Down = nil // the next run looks again
	if err := errors.Join(err, b.journal.saveEntry(ctx, unit, entry)); err != nil {
		return fmt.Errorf("%w\nthe step could not be rolled back either: %w\n%s", cause, err, advice)
	}

	allNodes, err := b.listNodes(ctx)
	if err != nil {
		return errors.Join(cause, err)
	}

	var moved []string
	for _, n := range slices.DeleteFunc(allNodes, func(n corev1.Node) bool {
		return !preflight.IsNodeReady(&n) || !b.hasSpeaker[n.Name]
	}) {
		if preflight.IsNodeTakenOver(&n) == (b.Direction == Switch) {
			moved = append(moved, n.Name)
		}
	}

	if len(moved) > 0 {
		return fmt.Errorf("the migration has stopped: %w\nthese nodes stay migrated until you run it with --%s: %s\n%s",
			cause, opposite,
			preflight.AbbreviateList(moved), advice)
	}

	return errors.Join(fmt.Errorf("the migration was rolled back: %w\n%s", cause, advice), b.finishMigration(ctx, opposite),
		b.journal.removeEntry(ctx, unit, opposite == Revert))
}
