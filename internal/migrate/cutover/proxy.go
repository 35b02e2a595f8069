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

// kubeProxyWarmUpDelay is how long kube-proxy is given to write all its rules. A fixed delay is needed because only the
// appearance of its first rules can be detected.
const kubeProxyWarmUpDelay = 10 * time.Second

// planProxy returns the plan for migrating between kube-proxy and the agents, or an error if the target is missing.
func (m *migrator) planProxy() (plan, error) {
	cluster := m.cluster
	kubeProxy := &proxyWorkload{
		daemonSetControl: daemonSetControl{
			migrator:       m,
			sets:           cluster.KubeProxies(),
			exclusionLabel: "minato.io/kube-proxy",
			exclusionValue: "off",
		},
		name:        "kube-proxy",
		cleanupFlag: "--cleanup-kube-proxy",
		warmUpDelay: kubeProxyWarmUpDelay,
	}

	agents := &proxyWorkload{
		daemonSetControl: daemonSetControl{migrator: m, exclusionLabel: "minato.io/agent", exclusionValue: "off"},
		name:             preflight.AgentName,
		cleanupFlag:      "--cleanup",
	}
	// Use the agents that have the proxy component, and note which other components they must keep running.
	for _, set := range cluster.Agents() {
		if slices.Contains(cluster.AgentComponents(set), preflight.Proxy) {
			agents.sets = append(agents.sets, set)
			if !preflight.IsStopped(set) {
				agents.keptComponents = cluster.NonProxyComponents(set)
			}
		}
	}

	kubeProxy.otherProxy = agents
	agents.otherProxy = kubeProxy
	if err := m.checkProxyTarget(agents); err != nil {
		return plan{}, err
	}

	// If kube-proxy has no DaemonSet, a revert assumes that it is already running, for example as static pods.
	kubeProxyServed := preflight.AnyRunning(kubeProxy.sets) || (len(kubeProxy.sets) == 0 && m.Direction == Revert)
	agentsServed := slices.ContainsFunc(agents.sets, cluster.AgentsServeProxy)
	p := plan{setDNSRoutes: skipDNSRoutes}
	p.from, p.to = m.sourceAndTarget(
		provider{name: kubeProxy.name, wasServing: kubeProxyServed, start: kubeProxy.start, stop: kubeProxy.stop},
		provider{name: agents.name, wasServing: agentsServed, start: agents.start, stop: agents.stop},
	)

	leaving := kubeProxy
	if m.Direction == Revert {
		leaving = agents
	}

	// The canary step starts the new proxy everywhere, but stops the old one only on the first probe node.
	p.runCanary = func(ctx context.Context, entry *journalEntry) error {
		deleteErr := m.cleaner.deleteStalePods(ctx)
		startErr := leaving.otherProxy.start(ctx)
		if err := errors.Join(deleteErr, startErr); err != nil {
			return err
		}

		if err := leaving.stopOnNodes(ctx, entry.ProbeNodes[:1]); err != nil {
			return err
		}
		return m.verifier.verifyAll(ctx, entry, entry.ProbeNodes[0]+" without "+leaving.name)
	}
	return p, nil
}

// reorderForDeadAgents makes a revert restore kube-proxy before CoreDNS if some agents are dead. The stale rules of a
// dead agent take precedence over kube-proxy's. They would keep sending queries to minato's DNS pods after these are
// gone.
func (m *migrator) reorderForDeadAgents(order []preflight.Component) ([]preflight.Component, error) {
	cluster := m.cluster
	deadNodes := slices.DeleteFunc(readyNodes(cluster.Nodes), func(node string) bool { return !m.isAgentDead(node) })
	if m.Direction == Switch || len(deadNodes) == 0 {
		return order, nil
	}

	// The order matters only if the revert replaces minato's DNS pods while the agents are the proxy.
	replacesDNSPods := !cluster.IsWorkloadDown(preflight.DNSWorkloadName) && slices.Contains(order, preflight.DNS)
	if !replacesDNSPods || !slices.ContainsFunc(cluster.Agents(), cluster.AgentsServeProxy) {
		return order, nil
	}

	// A revert normally handles the proxy last. If another component is last, the user is not reverting the proxy.
	last := len(order) - 1
	if order[last] != preflight.Proxy {
		if m.Force {
			return order, nil
		}
		return nil, fmt.Errorf("no agent is ready on %s, so these nodes would not find the pods of CoreDNS; fix the agents, "+
			"revert the proxy too, or override with --force", preflight.AbbreviateList(deadNodes))
	}

	m.logf("no agent is ready on %s, so the proxy is rolled back first", preflight.AbbreviateList(deadNodes))
	otherComponents := cluster.NonProxyComponents(cluster.Agents()[0])
	isReverted := func(component preflight.Component) bool { return slices.Contains(order, component) }
	if slices.ContainsFunc(otherComponents, isReverted) {
		// Revert the proxy again at the end: the agents can only stop after their other components are reverted.
		return slices.Concat(order[last:], order), nil
	}
	return slices.Concat(order[last:], order[:last]), nil
}

// isAgentDead reports whether a node had no ready agent before this migration, but may still have an agent's rules.
func (m *migrator) isAgentDead(node string) bool {
	pods := m.cluster.MinatoPods.AgentsOnNode(node)
	if len(pods) == 0 && preflight.AnyRunning(m.cluster.KubeProxies()) {
		return false
	}
	if m.cluster.AgentNeverStarted(node) {
		return false
	}
	return !slices.ContainsFunc(pods, func(pod *corev1.Pod) bool { return isPodReady(*pod) })
}

// checkProxyTarget returns an error if the proxy to migrate to is missing, or if a revert could not stop the agents'
// proxy.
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

	// To keep the agents running without the proxy, a revert adds --components to their container command. That has no
	// effect if the container args, which come later, have the same flag.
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

	// Without a DaemonSet or a built-in kube-proxy, each node needs a static kube-proxy pod.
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

// proxyWorkload starts and stops one Service proxy, kube-proxy or minato's agents, on all nodes.
type proxyWorkload struct {
	daemonSetControl
	name           string
	cleanupFlag    string                // the minato-agent flag that removes this proxy's rules
	warmUpDelay    time.Duration         // how long to wait after the pods are ready
	keptComponents []preflight.Component // components for which the agents keep running without the proxy
	otherProxy     *proxyWorkload        // the other proxy

	started      bool
	stoppedNodes map[string]bool // the nodes from which this run has removed the proxy
}

// start runs the proxy on all nodes, and waits until it is ready and has warmed up.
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
	if err != nil {
		return err
	}
	err = forEachNodeInBatches(ctx, readyNodes(nodes), func(node string) error { return p.awaitPod(ctx, node) })
	if err != nil {
		return err
	}

	p.started = true
	return wake.Sleep(ctx, p.warmUpDelay)
}

// stop removes the proxy and its rules from all Ready nodes, and keeps it off new nodes.
func (p *proxyWorkload) stop(ctx context.Context) error {
	stopErr := p.stopOnAllNodes(ctx)
	deleteErr := p.deleteDummySlices(ctx) // a killed run may have left them behind
	if err := errors.Join(stopErr, deleteErr); err != nil {
		return err
	}

	// Stop the DaemonSet on all nodes by setting a nodeName that no node has. The node labels are then no longer needed.
	err := p.patchDaemonSets(ctx, func(d *appsv1.DaemonSet) error {
		if len(p.keptComponents) == 0 {
			d.Spec.Template.Spec.NodeName = preflight.StoppedNodeName
		}
		return restorePlacement(d)
	})
	if err != nil {
		return err
	}

	unlabelErr := p.unlabelNodes(ctx)
	stopErr = p.stopOnAllNodes(ctx) // again, for nodes that have just joined
	if err := errors.Join(unlabelErr, stopErr); err != nil {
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

// stopOnAllNodes stops the proxy on all Ready nodes on which this run has not stopped it yet.
func (p *proxyWorkload) stopOnAllNodes(ctx context.Context) error {
	nodes, err := p.listNodes(ctx)
	if err != nil {
		return err
	}
	remaining := slices.DeleteFunc(readyNodes(nodes), func(node string) bool { return p.stoppedNodes[node] })
	return p.stopOnNodes(ctx, remaining)
}

func (p *proxyWorkload) stopOnNodes(ctx context.Context, nodes []string) error {
	if len(nodes) == 0 {
		return nil
	}

	p.started = false
	if err := p.patchDaemonSets(ctx, p.prepareEviction); err != nil {
		return err
	}

	err := forEachNodeInBatches(ctx, nodes, func(node string) error { return p.stopOnNode(ctx, node) })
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

// stopOnNode waits until the other proxy serves a node, and then removes this proxy and its rules from the node.
func (p *proxyWorkload) stopOnNode(ctx context.Context, node string) error {
	// A node that cannot pull the image runs no temporary pods. Continue without them if it has no running agent either.
	err := p.otherProxy.awaitServing(ctx, node)
	canSkipPods := errors.Is(err, errImagePull) && !p.cluster.MinatoPods.HasRunningAgent(node)
	if err != nil && !canSkipPods {
		return err
	}

	// Rules go stale without their proxy, so finish removing them even if the run is interrupted.
	ctx = context.WithoutCancel(ctx)
	p.logf("proxy: removing %s from %s", strings.Replace(p.name, preflight.AgentName, "minato's proxy", 1), node)
	if err := p.evictFromNode(ctx, node); err != nil {
		return err
	}

	isAgent := p.name == preflight.AgentName
	// The agent has just closed the health check ports, so make kube-proxy open them.
	if isAgent {
		if err := p.resyncKubeProxy(ctx); err != nil {
			return err
		}
	}

	// Remove the rules with a temporary pod, unless the node cannot pull the image. In that case an agent's rules stay,
	// and are reported at the end of the revert. For kube-proxy's rules, it is an error.
	if err == nil {
		err = p.cleaner.runCleanupPod(ctx, node, p.cleanupFlag)
	}
	if errors.Is(err, errImagePull) && isAgent {
		p.cleaner.recordUncleanedNode(node, err)
		return nil
	}
	if err != nil {
		return err
	}

	if len(p.keptComponents) == 0 || p.isAgentDead(node) {
		return nil
	}
	return p.awaitPod(ctx, node) // the agent restarts with its remaining components
}

// awaitServing waits until the proxy forwards connections on a node. An agent does so once its pod is ready. For
// kube-proxy, a temporary pod looks for its rules, because kube-proxy has no readiness probe and its health port is
// still held by the agent.
func (p *proxyWorkload) awaitServing(ctx context.Context, node string) error {
	if err := p.awaitPod(ctx, node); err != nil {
		return err
	}
	if p.name == preflight.AgentName {
		return nil
	}

	return p.cleaner.runCleanupPod(ctx, node, "--await-kube-proxy")
}
