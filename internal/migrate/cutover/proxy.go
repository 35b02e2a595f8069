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

// kubeProxyWarmUp is the time that kube-proxy gets to write all its rules; awaitServing sees only that it has begun.
const kubeProxyWarmUp = 10 * time.Second

func (m *mover) planProxy() (plan, error) {
	c := m.cluster
	old := &proxy{
		daemons: daemons{m, c.KubeProxies(), "minato.io/kube-proxy", "off"},
		name:    "kube-proxy",
		cleanup: "--cleanup-kube-proxy",
		warmUp:  kubeProxyWarmUp,
	}

	agents := &proxy{daemons: daemons{m, nil, "minato.io/agent", "off"}, name: preflight.AgentName, cleanup: "--cleanup"}
	for _, d := range c.Agents() {
		if slices.Contains(c.AgentComponents(d), preflight.Proxy) {
			agents.sets = append(agents.sets, d)
			if !preflight.IsStopped(d) {
				agents.keep = c.NonProxyComponents(d)
			}
		}
	}

	old.other, agents.other = agents, old
	if err := m.checkProxy(agents); err != nil {
		return plan{}, err
	}

	p := plan{route: func(context.Context, []route) error { return nil }}
	p.from, p.to = m.orient(
		program{old.name, preflight.AnyRunning(old.sets) || (len(old.sets) == 0 && m.Direction == Revert),
			old.start, old.stop},
		program{agents.name, slices.ContainsFunc(agents.sets, c.AgentsServeProxy), agents.start, agents.stop})
	leaving := old
	if m.Direction == Revert {
		leaving = agents
	}

	p.try = func(ctx context.Context, e *entry) error {
		if err := errors.Join(m.cleaner.sweep(ctx), leaving.other.start(ctx)); err != nil {
			return err
		}
		if err := leaving.stopOn(ctx, e.Nodes[:1]); err != nil {
			return err
		}
		return m.probes.verify(ctx, e, e.Nodes[0]+" without "+leaving.name)
	}
	return p, nil
}

// staleRulesFirst lets a revert begin with the proxy if agents are dead. Their rules come before kube-proxy's, and
// would go on sending queries to the DNS pods that the revert replaces.
func (m *mover) staleRulesFirst(order []preflight.Component) ([]preflight.Component, error) {
	c := m.cluster
	last := len(order) - 1
	stale := slices.DeleteFunc(readyNodes(c.Nodes), func(node string) bool { return !m.agentDied(node) })
	switch {
	case m.Direction == Switch || len(stale) == 0 || c.IsWorkloadDown(preflight.DNSName) ||
		!slices.Contains(order, preflight.DNS) ||
		!slices.ContainsFunc(c.Agents(), c.AgentsServeProxy):
	case order[last] == preflight.Proxy:
		m.say("no agent is ready on %s, so the proxy is rolled back first", preflight.AbbreviateList(stale))
		if slices.ContainsFunc(c.NonProxyComponents(c.Agents()[0]), func(job preflight.Component) bool {
			return slices.Contains(order, job)
		}) {
			return slices.Concat(order[last:], order), nil // the agents can stop only after their other jobs
		}
		return slices.Concat(order[last:], order[:last]), nil
	case !m.Force:
		return nil, fmt.Errorf("no agent is ready on %s, so these nodes would not find the pods of CoreDNS; fix the agents, "+
			"revert the proxy too, or override with --force", preflight.AbbreviateList(stale))
	}
	return order, nil
}

// agentDied reports whether a node had no ready agent before this move, but may have the rules of one.
func (m *mover) agentDied(node string) bool {
	pods := m.cluster.MinatoPods.AgentsOnNode(node)
	return (len(pods) > 0 || !preflight.AnyRunning(m.cluster.KubeProxies())) && !m.cluster.AgentNeverStarted(node) &&
		!slices.ContainsFunc(pods, func(p *corev1.Pod) bool { return podReady(*p) })
}

// checkProxy returns an error if there is no program to move to.
func (m *mover) checkProxy(agents *proxy) error {
	c := m.cluster
	if m.Direction == Switch {
		switch {
		case len(c.Agents()) == 0:
			return errors.New("minato-agent is not installed; install it as in docs/start/install.md")
		case len(agents.sets) == 0:
			return errors.New("the agents run without the component proxy; add it to their components")
		}
		return nil
	}

	if m.image() == "" {
		return errors.New("minato is not installed, so its image for the cleanup is unknown; name it with --image")
	}

	if len(agents.keep) > 0 {
		container := corev1.Container{Args: agents.sets[0].Spec.Template.Spec.Containers[0].Args}
		if _, found := preflight.ContainerFlag(&container, "components"); found {
			return fmt.Errorf("the agents must stay for %s, but their argument --components cannot be overridden; "+
				"move it into their configuration file", preflight.JoinComponents(agents.keep, " and "))
		}
	}

	if len(c.KubeProxies()) > 0 || c.HasBuiltInKubeProxy() {
		return nil
	}

	missing := slices.DeleteFunc(readyNodes(c.Nodes), func(node string) bool {
		return slices.ContainsFunc(c.StaticKubeProxies(), func(p *corev1.Pod) bool {
			return p.Spec.NodeName == node && podReady(*p)
		})
	})
	if len(missing) > 0 && !m.Force {
		return fmt.Errorf("no kube-proxy was found on %s; %s, then try again (with --force if it runs outside of pods)",
			preflight.AbbreviateList(missing), c.KubeProxyStartHint())
	}
	return nil
}

// proxy is kube-proxy or the agents, on all nodes.
type proxy struct {
	daemons
	name    string
	cleanup string // the flag of minato-agent that removes its rules
	warmUp  time.Duration
	keep    []preflight.Component // if there are any, the agents stay for these jobs
	other   *proxy

	started bool
	stopped map[string]bool // the nodes from which this run has removed it
}

// start runs the program on all nodes, and waits until it serves.
func (p *proxy) start(ctx context.Context) error {
	if p.started {
		return nil
	}

	p.say("proxy: running %s on all nodes", p.name)
	p.stopped = nil
	if err := p.editSets(ctx, resume); err != nil {
		return err
	}
	if err := p.unlabelNodes(ctx); err != nil {
		return err
	}

	nodes, err := p.nodes(ctx)
	if err == nil {
		err = inBatches(ctx, readyNodes(nodes), func(node string) error { return p.awaitPod(ctx, node) })
	}
	if err != nil {
		return err
	}

	p.started = true
	return wake.Sleep(ctx, p.warmUp)
}

// stop removes the program and its rules from all nodes, and keeps it off new ones.
func (p *proxy) stop(ctx context.Context) error {
	if err := errors.Join(p.stopOnAll(ctx), p.deleteWakeUps(ctx)); err != nil { // a killed run may have left them
		return err
	}

	err := p.editSets(ctx, func(d *appsv1.DaemonSet) error {
		if len(p.keep) == 0 {
			d.Spec.Template.Spec.NodeName = preflight.StoppedNodeName
		}
		return unfence(d)
	})
	if err != nil {
		return err
	}
	if err := errors.Join(p.unlabelNodes(ctx), p.stopOnAll(ctx)); err != nil { // again, for nodes that have just joined
		return err
	}

	if len(p.keep) > 0 {
		p.say("proxy: the agents stay for %s", preflight.JoinComponents(p.keep, " and "))
	}

	var down []string
	for _, n := range p.cluster.Nodes {
		if preflight.NeedsProxy(&n) && !p.stopped[n.Name] {
			down = append(down, n.Name)
		}
	}

	if len(down) > 0 {
		p.say("warning: the rules of %s stay on nodes that are not Ready: %s; reboot them, or repeat this command later",
			p.name, preflight.AbbreviateList(down))
	}
	return nil
}

func (p *proxy) stopOnAll(ctx context.Context) error {
	nodes, err := p.nodes(ctx)
	if err != nil {
		return err
	}
	return p.stopOn(ctx, slices.DeleteFunc(readyNodes(nodes), func(node string) bool { return p.stopped[node] }))
}

// stopOn removes the program and its rules from some nodes.
func (p *proxy) stopOn(ctx context.Context, nodes []string) error {
	if len(nodes) == 0 {
		return nil
	}

	p.started = false
	if err := p.editSets(ctx, p.fence); err != nil {
		return err
	}

	err := inBatches(ctx, nodes, func(node string) error {
		err := p.other.awaitServing(ctx, node)
		if err != nil && (!errors.Is(err, errNoImage) || p.cluster.MinatoPods.HasRunningAgent(node)) {
			return err
		}

		// Rules without their program go stale, so an interruption waits until they are gone.
		ctx := context.WithoutCancel(ctx)
		p.say("proxy: removing %s from %s", strings.Replace(p.name, preflight.AgentName, "minato's proxy", 1), node)
		if err := p.evict(ctx, node); err != nil {
			return err
		}

		if p.name == preflight.AgentName {
			if err := p.wakeKubeProxy(ctx); err != nil {
				return err
			}
		}

		if err == nil {
			err = p.cleaner.runOn(ctx, node, p.cleanup)
		}
		if errors.Is(err, errNoImage) && p.name == preflight.AgentName {
			p.cleaner.skip(node, err)
			return nil
		}
		if err != nil || len(p.keep) == 0 || p.agentDied(node) {
			return err
		}
		return p.awaitPod(ctx, node)
	})
	if err != nil {
		return err
	}

	if p.stopped == nil {
		p.stopped = map[string]bool{}
	}

	for _, node := range nodes {
		p.stopped[node] = true
	}
	return nil
}

// awaitServing waits until the program forwards connections on a node. A ready agent does. kube-proxy has no readiness
// probe, and its health port belongs to the agent, so a pod looks for its rules.
func (p *proxy) awaitServing(ctx context.Context, node string) error {
	if err := p.awaitPod(ctx, node); err != nil || p.name == preflight.AgentName {
		return err
	}
	err := p.cleaner.runOn(ctx, node, "--await-kube-proxy")
	if errors.Is(err, errOldImage) {
		return nil
	}
	return err
}
