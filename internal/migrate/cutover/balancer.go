package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"

	"minato/internal/loadbalancer/announce"
	"minato/internal/migrate/preflight"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

// lbMigration migrates load balancer addresses between MetalLB and the agents. A router accepts only one BGP session
// per node, so the two cannot overlap, and nodes are migrated one at a time. Both directions pass through the same
// state:
//
//	MetalLB alone  ◄──►  shared: a label on each node selects its BGP speaker  ◄──►  minato alone
//
// The label keeps MetalLB's pods off a node, and tells the node's agent to open the sessions. In the shared state,
// MetalLB's controller allocates the addresses.
type lbMigration struct {
	daemonSetControl // MetalLB's speakers and frr-k8s
	controllers      []*appsv1.Deployment
	hasSpeaker       map[string]bool // by node name: whether MetalLB runs pods there when it is enabled
}

// planLoadBalancer returns the plan for migrating between MetalLB and the agents, or an error if either is missing.
func planLoadBalancer(m *migrator) (plan, error) {
	cluster := m.cluster
	sets, controllers := cluster.MetalLBWorkloads()
	switch {
	case len(sets) == 0:
		return plan{}, fmt.Errorf("MetalLB is not installed in namespace %s, where the agents look for it",
			cluster.PoolNamespace())
	case m.Direction == Switch && !cluster.AgentsServeLoadBalancers():
		return plan{}, errors.New("no agents run with the component loadbalancer; install minato with it as in " +
			"docs/start/install.md, or after a revert run `minato migrate cluster --switch proxy` first")
	case cluster.LoadBalancers == nil:
		return plan{}, errors.Join(append(cluster.ReadErrors, errors.New("MetalLB's configuration cannot be read"))...)
	}

	b := &lbMigration{
		daemonSetControl: daemonSetControl{
			migrator:       m,
			sets:           sets,
			exclusionLabel: model.BGPNodeLabel,
			exclusionValue: "true",
		},
		controllers: controllers,
	}
	p := plan{recordBaseline: b.recordDownSessions, runNodeByNode: b.migrateNodes}
	p.from, p.to = m.sourceAndTarget(provider{name: "MetalLB"}, provider{name: "minato"})
	return p, nil
}

// agentsCanPeer reports whether the agents are up and run the load balancer component, which opens BGP sessions.
func (b *lbMigration) agentsCanPeer() bool {
	return b.cluster.AgentsServeLoadBalancers() && !b.cluster.IsWorkloadDown(preflight.AgentName)
}

// migrateNodes runs the whole load balancer migration, one group of nodes at a time. If a group fails, only that group
// is rolled back.
func (b *lbMigration) migrateNodes(ctx context.Context, entry *journalEntry) error {
	// No speaker runs, so there is no node to hand over. Only make sure that the rest of MetalLB is stopped.
	if b.Direction == Switch && !preflight.AnyRunning(b.sets) {
		return b.stopMetalLB(ctx)
	}

	wasMigrated := func(set *appsv1.DaemonSet) bool {
		return preflight.IsStopped(set) || set.Annotations[savedStateAnnotation] != ""
	}
	if b.Direction == Revert && !slices.ContainsFunc(b.sets, wasMigrated) {
		// MetalLB was never switched off, so skip the node-by-node handover. Rolling back a failed handover would give minato
		// a node that it never served.
		return runSteps(ctx, b.startController, b.restoreMetalLB)
	}

	if err := b.prepareNodeHandover(ctx); err != nil {
		return b.rollBackStep(ctx, entry, nil, err)
	}

	for _, nodes := range b.nodeGroups() {
		if err := b.handOver(ctx, entry, nodes, b.Direction); err != nil {
			return b.rollBackStep(ctx, entry, nodes, err)
		}
	}
	return b.finishMigration(ctx, b.Direction)
}

// finishMigration leaves the shared state, so that only minato (Switch) or only MetalLB (Revert) remains.
func (b *lbMigration) finishMigration(ctx context.Context, direction Direction) error {
	if direction == Switch {
		return b.stopMetalLB(ctx)
	}
	return b.restoreMetalLB(ctx)
}

// nodeGroups returns the Ready nodes in the order in which they are handed over. Each node with BGP peers is a group of
// its own.
//
// A switch starts with the nodes without a MetalLB speaker, because until then the agents expect MetalLB to announce
// from them. Nodes that announce layer 2 addresses come after the BGP-only nodes, because these addresses move to the
// speakers that are still running. A revert uses the opposite order.
func (b *lbMigration) nodeGroups() [][]string {
	announcesL2 := map[string]bool{}
	for _, announcement := range announce.New(b.cluster.LoadBalancers).Announcements() {
		announcesL2[announcement.Node] = true
	}

	var withoutSpeaker, peerless []string
	var bgpOnly, bgpAndL2 [][]string
	for _, name := range readyNodes(b.cluster.Nodes) {
		switch {
		case !b.hasSpeaker[name]:
			withoutSpeaker = append(withoutSpeaker, name)
		case !b.hasSessionsToMigrate(name):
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

	// Move the group of the node that the user chose to the front.
	hasFirstNode := func(nodes []string) bool { return slices.Contains(nodes, b.FirstNode) }
	if i := slices.IndexFunc(groups, hasFirstNode); i > 0 {
		groups = slices.Concat(groups[i:i+1], groups[:i], groups[i+1:])
	}

	if b.Direction == Switch {
		groups = slices.Insert(groups, 0, withoutSpeaker)
	} else {
		groups = append(groups, withoutSpeaker)
	}
	return slices.DeleteFunc(groups, func(nodes []string) bool { return len(nodes) == 0 })
}

// hasSessionsToMigrate reports whether handing a node over can interrupt BGP sessions. A revert interrupts none if the
// agents are down or do not serve load balancers.
func (b *lbMigration) hasSessionsToMigrate(node string) bool {
	if len(announce.NodeBGPPeers(b.cluster.LoadBalancers, node)) == 0 {
		return false
	}
	return b.Direction != Revert || b.agentsCanPeer()
}

// handOver hands nodes over to minato (Switch) or to MetalLB (Revert), and waits until their BGP sessions are up.
func (b *lbMigration) handOver(ctx context.Context, entry *journalEntry, nodes []string, direction Direction) error {
	to := map[Direction]string{Switch: "minato", Revert: "MetalLB"}[direction]
	b.logf("loadbalancer: handing over %s to %s", preflight.AbbreviateList(nodes), to)

	// Change the node label that decides whether MetalLB or the agent holds a node's sessions.
	err := forEachNodeInBatches(ctx, nodes, func(node string) error {
		if direction == Switch && b.hasSpeaker[node] {
			if err := b.awaitAgent(ctx, node); err != nil {
				return err
			}
		}
		return b.setNodeExcluded(ctx, node, direction == Switch)
	})
	if err != nil {
		return err
	}

	// Wait until MetalLB's pods are gone (Switch) or ready (Revert), and the new speaker has its sessions.
	err = forEachNodeInBatches(ctx, nodes, func(node string) error {
		if err := b.awaitMetalLBPods(ctx, node, direction == Revert); err != nil {
			return err
		}
		if !b.hasSpeaker[node] {
			return nil
		}
		return b.awaitSessions(ctx, entry, node, direction)
	})
	if err != nil {
		return err
	}
	return wake.Sleep(ctx, propagationDelay) // give the routers time to propagate the routes
}

// awaitAgent waits for a ready agent on a node, so that a speaker is only removed where an agent can replace it.
func (b *lbMigration) awaitAgent(ctx context.Context, node string) error {
	agents := proxyWorkload{
		daemonSetControl: daemonSetControl{migrator: b.migrator, sets: b.cluster.Agents()},
		name:             preflight.AgentName,
	}
	return agents.awaitPod(ctx, node)
}

// rollBackStep hands back the nodes of a failed step, and returns cause together with advice for the user. Nodes from
// earlier steps stay migrated: they work, and migrating them again would only break more connections.
func (b *lbMigration) rollBackStep(ctx context.Context, entry *journalEntry, nodes []string, cause error) error {
	unit := migrationUnit{component: preflight.LoadBalancer}
	opposite := map[Direction]Direction{Switch: Revert, Revert: Switch}[b.Direction]
	command := preflight.MigrateCommand(string(b.Direction), b.Components, b.Classes)
	advice := "fix the cause, then run `" + command + "` again"
	if errors.Is(cause, errBGPSession) {
		advice += "\nto continue without this session, exclude the node in the nodeSelectors of the BGPPeer; --skip-verify " +
			"waits for no session at all"
	}

	// An interrupted run is not rolled back.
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

	entry.DownPeersByNode = nil // the next run checks the sessions again
	err = errors.Join(err, b.journal.saveEntry(ctx, unit, entry))
	if err != nil {
		return fmt.Errorf("%w\nthe step could not be rolled back either: %w\n%s", cause, err, advice)
	}

	migrated, err := b.listMigratedNodes(ctx)
	if err != nil {
		return errors.Join(cause, err)
	}
	if len(migrated) > 0 {
		return fmt.Errorf("the migration has stopped: %w\nthese nodes stay migrated until you run it with --%s: %s\n%s",
			cause, opposite, preflight.AbbreviateList(migrated), advice)
	}

	// No node is left migrated, so undo the preparations too, and close the journal entry.
	rolledBackErr := fmt.Errorf("the migration was rolled back: %w\n%s", cause, advice)
	finishErr := b.finishMigration(ctx, opposite)
	removeGuard := opposite == Revert // undoing a switch leaves minato unused, so allow `helm uninstall`
	journalErr := b.journal.removeEntry(ctx, unit, removeGuard)
	return errors.Join(rolledBackErr, finishErr, journalErr)
}

// listMigratedNodes returns the Ready nodes with a speaker that now belong to the target of this run: minato in a
// switch, MetalLB in a revert.
func (b *lbMigration) listMigratedNodes(ctx context.Context) ([]string, error) {
	nodes, err := b.listNodes(ctx)
	if err != nil {
		return nil, err
	}

	var migrated []string
	for _, node := range nodes {
		if !preflight.IsNodeReady(&node) || !b.hasSpeaker[node.Name] {
			continue
		}
		if preflight.IsNodeTakenOver(&node) == (b.Direction == Switch) {
			migrated = append(migrated, node.Name)
		}
	}
	return migrated, nil
}
