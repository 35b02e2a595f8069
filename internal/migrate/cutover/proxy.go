package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"minato/internal/migrate/preflight"
	"minato/internal/sys/wake"
)

// kubeProxyWarmUpDelay is the time that kube-proxy gets to write all its rules; awaitServing sees only that it has begun.
const kubeProxyWarmUpDelay = 10 * time.Second

func (m *migrator) planProxy() (plan, error) {
	cluster := m.cluster
	kubeProxy := &proxyWorkload{
		daemonSets:  daemonSets{m, cluster.KubeProxies(), "minato.io/kube-proxy", "off"},
		name:        "kube-proxy",
		cleanupFlag: "--cleanup-kube-proxy",
		warmUpDelay: kubeProxyWarmUpDelay,
	}

	agents := &proxyWorkload{daemonSets: daemonSets{m, nil, "minato.io/agent", "off"}, name: preflight.AgentName, cleanupFlag: "--cleanup"}
	for _, d := range cluster.Agents() {
		if slices.Contains(cluster.AgentComponents(d), preflight.Proxy) {
			agents.sets = append(agents.sets, d)
			if !preflight.IsStopped(d) {
				agents.keptComponents = cluster.NonProxyComponents(d)
			}
		}
	}

	kubeProxy.counterpart, agents.counterpart = agents, kubeProxy
	if err := m.checkProxyTarget(agents); err != nil {
		return plan{}, err
	}

	p := plan{setDNSRoutes: func(context.Context, []dnsRoute) error { return nil }}
	p.from, p.to = m.orderProviders(
		provider{kubeProxy.name, preflight.AnyRunning(kubeProxy.sets) || (len(kubeProxy.sets) == 0 && m.Direction == Revert),
			kubeProxy.start, kubeProxy.stop},
		provider{agents.name, slices.ContainsFunc(agents.sets, cluster.AgentsServeProxy), agents.start, agents.stop})
	leaving := kubeProxy
	if m.Direction == Revert {
		leaving = agents
	}

	p.canary = func(ctx context.Context, e *journalEntry) error {
		if err := errors.Join(m.cleaner.deleteStalePods(ctx), leaving.counterpart.start(ctx)); err != nil {
			return err
		}
		if err := leaving.stopOnNodes(ctx, e.Nodes[:1]); err != nil {
			return err
		}
		return m.probes.verifyAll(ctx, e, e.Nodes[0]+" without "+leaving.name)
	}
	return p, nil
}

// reorderForDeadAgents lets a revert begin with the proxy if agents are dead. Their rules come before kube-proxy's, and
// would go on sending queries to the DNS pods that the revert replaces.
func (m *migrator) reorderForDeadAgents(order []preflight.Component) ([]preflight.Component, error) {
	cluster := m.cluster
	last := len(order) - 1
	deadNodes := slices.DeleteFunc(readyNodes(cluster.Nodes), func(node string) bool { return !m.isAgentDead(node) })
	switch {
	case m.Direction == Switch || len(deadNodes) == 0 || cluster.IsWorkloadDown(preflight.DNSName) ||
		!slices.Contains(order, preflight.DNS) ||
		!slices.ContainsFunc(cluster.Agents(), cluster.AgentsServeProxy):
	case order[last] == preflight.Proxy:
		m.logf("no agent is ready on %s, so the proxy is rolled back first", preflight.AbbreviateList(deadNodes))
		if slices.ContainsFunc(cluster.NonProxyComponents(cluster.Agents()[0]), func(job preflight.Component) bool {
			return slices.Contains(order, job)
		}) {
			return slices.Concat(order[last:], order), nil // the agents can stop only after their other jobs
		}
		return slices.Concat(order[last:], order[:last]), nil
	case !m.Force:
		return nil, fmt.Errorf("no agent is ready on %s, so these nodes would not find the pods of CoreDNS; fix the agents, "+
			"revert the proxy too, or override with --force", preflight.AbbreviateList(deadNodes))
	}
	return order, nil
}

// isAgentDead reports whether a node had no ready agent before this move, but may have the rules of one.
func (m *migrator) isAgentDead(node string) bool {
	pods := m.cluster.MinatoPods.AgentsOnNode(node)
	return (len(pods) > 0 || !preflight.AnyRunning(m.cluster.KubeProxies())) && !m.cluster.AgentNeverStarted(node) &&
		!slices.ContainsFunc(pods, func(p *corev1.Pod) bool { return isPodReady(*p) })
}

// checkProxyTarget returns an error if there is no program to move to.
func (m *migrator) checkProxyTarget(agents *proxyWorkload) error {
	cluster := m.cluster
	if m.Direction == Switch {
		switch {
		case len(cluster.Agents()) == 0:
			return errors.New("minato-agent is not installed; install it as in docs/start/install.md")
		case len(agents.sets) == 0:
			return errors.New("the agents run without the component proxy; add it to their components")
		}
		return nil
	}

	if m.helperImage() == "" {
		return errors.New("minato is not installed, so its image for the cleanup is unknown; name it with --image")
	}

	if len(agents.keptComponents) > 0 {
		container := corev1.Container{Args: agents.sets[0].Spec.Template.Spec.Containers[0].Args}
		if _, found := preflight.ContainerFlag(&container, "components"); found {
			return fmt.Errorf("the agents must stay for %s, but their argument --components cannot be overridden; "+
				"move it into their configuration file", preflight.JoinComponents(agents.keptComponents, " and "))
		}
	}

	if len(cluster.KubeProxies()) > 0 || cluster.HasBuiltInKubeProxy() {
		return nil
	}

	missing := slices.DeleteFunc(readyNodes(cluster.Nodes), func(node string) bool {
		return slices.ContainsFunc(cluster.StaticKubeProxies(), func(p *corev1.Pod) bool {
			return p.Spec.NodeName == node && isPodReady(*p)
		})
	})
	if len(missing) > 0 && !m.Force {
		return fmt.Errorf("no kube-proxy was found on %s; %s, then try again (with --force if it runs outside of pods)",
			preflight.AbbreviateList(missing), cluster.KubeProxyStartHint())
	}
	return nil
}

// proxyWorkload is kube-proxy or the agents, on all nodes.
type proxyWorkload struct {
	daemonSets
	name           string
	cleanupFlag    string // the flag of minato-agent that removes its rules
	warmUpDelay    time.Duration
	keptComponents []preflight.Component // if there are any, the agents stay for these jobs
	counterpart    *proxyWorkload

	started      bool
	stoppedNodes map[string]bool // the nodes from which this run has removed it
}

// start runs the program on all nodes, and waits until it serves.
func (p *proxyWorkload) start(ctx context.Context) error {
	if p.started {
		return nil
	}

	p.logf("proxy: running %s on all nodes", p.name)
	p.stoppedNodes = nil
	if err := p.patchDaemonSets(ctx, resumeDaemonSet); err != nil {
		return err
	}
	if err := p.unlabelNodes(ctx); err != nil {
		return err
	}

	nodes, err := p.listNodes(ctx)
	if err == nil {
		err = forEachNodeInBatches(ctx, readyNodes(nodes), func(node string) error { return p.awaitPod(ctx, node) })
	}
	if err != nil {
		return err
	}

	p.started = true
	return wake.Sleep(ctx, p.warmUpDelay)
}

// stop removes the program and its rules from all nodes, and keeps it off new ones.
func (p *proxyWorkload) stop(ctx context.Context) error {
	if err := errors.Join(p.stopOnAllNodes(ctx), p.deleteResyncSlices(ctx)); err != nil { // a killed run may have left them
		return err
	}

	err := p.patchDaemonSets(ctx, func(d *appsv1.DaemonSet) error {
		if len(p.keptComponents) == 0 {
			d.Spec.Template.Spec.NodeName = preflight.StoppedNodeName
		}
		return restorePlacement(d)
	})
	if err != nil {
		return err
	}
	if err := errors.Join(p.unlabelNodes(ctx), p.stopOnAllNodes(ctx)); err != nil { // again, for nodes that have just joined
		return err
	}

	if len(p.keptComponents) > 0 {
		p.logf("proxy: the agents stay for %s", preflight.JoinComponents(p.keptComponents, " and "))
	}

	var skippedNodes []string
	for _, n := range p.cluster.Nodes {
		if preflight.NeedsProxy(&n) && !p.stoppedNodes[n.Name] {
			skippedNodes = append(skippedNodes, n.Name)
		}
	}

	if len(skippedNodes) > 0 {
		p.logf("warning: the rules of %s stay on nodes that are not Ready: %s; reboot them, or repeat this command later",
			p.name, preflight.AbbreviateList(skippedNodes))
	}
	return nil
}

func (p *proxyWorkload) stopOnAllNodes(ctx context.Context) error {
	nodes, err := p.listNodes(ctx)
	if err != nil {
		return err
	}
	return p.stopOnNodes(ctx, slices.DeleteFunc(readyNodes(nodes), func(node string) bool { return p.stoppedNodes[node] }))
}

// stopOnNodes removes the program and its rules from some nodes.
func (p *proxyWorkload) stopOnNodes(ctx context.Context, nodes []string) error {
	if len(nodes) == 0 {
		return nil
	}

	p.started = false
	if err := p.patchDaemonSets(ctx, p.prepareEviction); err != nil {
		return err
	}

	err := forEachNodeInBatches(ctx, nodes, func(node string) error {
		err := p.counterpart.awaitServing(ctx, node)
		if err != nil && (!errors.Is(err, errImagePull) || p.cluster.MinatoPods.HasRunningAgent(node)) {
			return err
		}

		// Rules without their program go stale, so an interruption waits until they are gone.
		ctx := context.WithoutCancel(ctx)
		p.logf("proxy: removing %s from %s", strings.Replace(p.name, preflight.AgentName, "minato's proxy", 1), node)
		if err := p.evictFromNode(ctx, node); err != nil {
			return err
		}

		if p.name == preflight.AgentName {
			if err := p.resyncKubeProxy(ctx); err != nil {
				return err
			}
		}

		if err == nil {
			err = p.cleaner.runCleanupPod(ctx, node, p.cleanupFlag)
		}
		if errors.Is(err, errImagePull) && p.name == preflight.AgentName {
			p.cleaner.skipNode(node, err)
			return nil
		}
		if err != nil || len(p.keptComponents) == 0 || p.isAgentDead(node) {
			return err
		}
		return p.awaitPod(ctx, node)
	})
	if err != nil {
		return err
	}

	if p.stoppedNodes == nil {
		p.stoppedNodes = map[string]bool{}
	}

	for _, node := range nodes {
		p.stoppedNodes[node] = true
	}
	return nil
}

// awaitServing waits until the program forwards connections on a node. A ready agent does. kube-proxy has no readiness
// probe, and its health port belongs to the agent, so a pod looks for its rules.
func (p *proxyWorkload) awaitServing(ctx context.Context, node string) error {
	if err := p.awaitPod(ctx, node); err != nil || p.name == preflight.AgentName {
		return err
	}
	err := p.cleaner.runCleanupPod(ctx, node, "--await-kube-proxy")
	if errors.Is(err, errOldImage) {
		return nil
	}
	return err
}
