package installed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"sync"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/report"
	"minato/internal/model"
)

// AgentNotes holds the extra lines that a cluster's agents contribute to the output of `explain`. The zero value adds
// nothing.
type AgentNotes struct {
	// IsServiceProxy is true if minato is the cluster's Service proxy. It is also true if there are agents but none of
	// them can be queried.
	IsServiceProxy bool

	notes           []string
	uncheckedReason string // why no agent could be queried
}

// Annotate adds the agents' notes to r, if the explained connection passes through a node's Service proxy.
func (a AgentNotes) Annotate(r *explain.Result) {
	if r.TrafficPolicy == "" {
		return
	}
	r.Notes = append(r.Notes, a.notes...)
	if a.uncheckedReason != "" {
		r.NotChecked.Add(model.Unchecked.Findingf("the kernel and the heartbeats, which only minato's agents can report: %s",
			a.uncheckedReason))
	}
}

// Attach adds live state from minato's pods to w. It asks one agent right away for heartbeats and proxy settings. It
// also sets w.Nodes, which asks other agents on demand until ctx is canceled. State that cannot be fetched is left out.
func (c *Cluster) Attach(ctx context.Context, w *explain.World) AgentNotes {
	pods, _, err := c.findPods(ctx, "")
	if errors.Is(err, ErrNotInstalled) {
		return AgentNotes{}
	}
	if err != nil {
		return AgentNotes{uncheckedReason: err.Error()}
	}

	// If the default IngressClass has its own pods, they are the Ingress proxies.
	isDefaultIngress := func(p Pod) bool { return p.Workload == WorkloadIngress && p.Class == "minato" }
	if i := slices.IndexFunc(pods, isDefaultIngress); i >= 0 {
		w.ProxyService = model.ServiceName{
			Namespace: pods[i].Namespace,
			Name:      model.IngressService.Name,
		}
		w.ProxiesInPods = true
	}

	agent, agentReport, err := c.findServingPod(ctx, filter(pods, isAgent), "")
	if errors.Is(err, errComponentNotRunning) {
		return AgentNotes{}
	}
	if err != nil {
		return AgentNotes{IsServiceProxy: true, uncheckedReason: err.Error()}
	}

	var notes AgentNotes
	reader := &nodeReader{
		Cluster:    c,
		ctx:        ctx,
		nodes:      map[string]node{},
		errsByNode: map[string]error{},
		reports:    map[string]*report.Pod{agent.Node: agentReport},
	}
	for _, n := range groupAgentsByNode(pods) {
		reader.nodes[n.name] = n
	}

	// Adopt the agent's view of which nodes are alive.
	if agentReport.SendsHeartbeats || agentReport.UsesObservers {
		w.Snapshot = w.Snapshot.WithLiveness(agentReport.Liveness(agent.Node), model.EmptySnapshot())
		deadNodes := w.Snapshot.DeadNodes()
		for _, name := range deadNodes {
			reader.errsByNode[name] = errors.New("no heartbeats come from the node") // a query would only time out
		}

		if agentReport.SendsHeartbeats {
			notes.notes = append(notes.notes, heartbeatNote(agent.Node, agentReport.Heartbeats))
		} else if len(deadNodes) > 0 {
			notes.notes = append(notes.notes, "no heartbeats from "+joinTruncated(deadNodes)+" reach most of their observers")
		}
	}

	if agentReport.Serves(report.ComponentIngress) {
		w.ProxyService = model.IngressService
		w.ProxiesInPods = false
	}

	if agentReport.Serves(report.ComponentLoadBalancer) {
		w.Nodes = reader
		reader.runsLoadBalancer = true
		w.AgentsAnnounceAddresses = true
		pools, _ := getJSON[*report.Pools](ctx, c, agent, "/inspect/"+report.InspectPools,
			url.Values{"bgp": {"true"}}, c.Timeout)
		if pools != nil { // nil unless the pools come from a ConfigMap and the agent answered
			w.Snapshot = withAgentPools(w.Snapshot, pools)
		}
	}

	notes.IsServiceProxy = agentReport.Serves(report.ComponentProxy)
	if !notes.IsServiceProxy {
		return notes
	}

	w.Nodes = reader
	reader.runsProxy = true
	w.UsesIPTablesMode = false

	machine, err := c.fetchMachineReport(ctx, node{name: agent.Node, agents: []Pod{agent}})
	if err != nil {
		return notes
	}
	// If kube-proxy has rules too, the agent's proxy settings may not be the ones that apply.
	if len(machine.KubeProxyRules) > 0 {
		notes.notes = append(notes.notes, fmt.Sprintf("kube-proxy has rules on %s too; if they see a connection first, they "+
			"translate it, and minato does not count it", agent.Node))
	} else {
		w.ProxySettings = &machine.ProxySettings
	}
	return notes
}

// withAgentPools returns a copy of s with the load balancer configuration that an agent reported. It takes the node
// labels from the agent too, because s has dropped the labels that only the agent's configuration selects on.
func withAgentPools(s *model.Snapshot, pools *report.Pools) *model.Snapshot {
	updated := s.Edit(func(e *model.Editor) {
		for name, labels := range pools.NodeLabels {
			if n := s.NodeByName(name); n != nil {
				labelled := *n
				labelled.Labels = labels
				e.SetNode(&labelled)
			}
		}
	})
	updated.LoadBalancing = &pools.LoadBalancing
	updated.Revision = s.Revision
	return updated
}

// heartbeatNote describes which nodes' heartbeats reach the agent on node self, and which have stopped.
func heartbeatNote(self string, heartbeats []report.Heartbeat) string {
	var alive, stopped []string
	for _, h := range heartbeats {
		switch {
		case h.Node == self:
		case h.State == report.HeartbeatDead || h.State == report.HeartbeatStopped || h.Unheard:
			stopped = append(stopped, h.Node)
		default:
			alive = append(alive, h.Node)
		}
	}

	text := fmt.Sprintf("the agent of %s receives heartbeats from %s", self, cmp.Or(joinTruncated(alive), "no other node"))
	if len(stopped) > 0 {
		text += "; those from " + joinTruncated(stopped) + " have stopped"
	}
	return text
}

// nodeReader implements explain.NodeSource by querying the agent of each node. A node that has failed once is not
// queried again, so it costs at most one timeout.
type nodeReader struct {
	explain.NopSource
	*Cluster
	ctx   context.Context
	nodes map[string]node

	// These say which components the agents run.
	runsProxy        bool
	runsLoadBalancer bool

	mu         sync.Mutex // guards the fields below
	errsByNode map[string]error
	reports    map[string]*report.Pod
}

// withAgent calls f with the agent that serves the named node. Once a call has failed for a node, later calls return
// that error without calling f.
func (n *nodeReader) withAgent(name string, f func(Pod) error) error {
	n.mu.Lock()
	defer n.mu.Unlock()

	if _, ok := n.nodes[name]; !ok {
		return errors.New("the node has no agent")
	}
	if n.errsByNode[name] == nil {
		n.errsByNode[name] = n.nodes[name].tryAgents(f)
	}
	return n.errsByNode[name]
}

func addressParams(addr netip.AddrPort, p model.Protocol) url.Values {
	return url.Values{"address": {addr.String()}, "protocol": {fmt.Sprint(uint8(p))}}
}

func (n *nodeReader) KernelState(
	node string, f explain.Frontend, client netip.Addr,
) (state explain.KernelState, err error) {
	if !n.runsProxy {
		return state, explain.ErrNotVisible
	}

	params := addressParams(f.Addr, f.Protocol)
	params.Set("service", f.Service.String())
	params.Set("scope", f.Scope.String())
	params.Set("nodePort", fmt.Sprint(f.IsNodePort))
	if client.IsValid() {
		params.Set("client", client.String())
	}

	err = n.withAgent(node, func(p Pod) (err error) {
		state, err = getJSON[explain.KernelState](n.ctx, n.Cluster, p, "/inspect/"+report.InspectKernel, params, n.Timeout)
		return err
	})
	return state, err
}

func (n *nodeReader) DSR(node string, f explain.Frontend) (explain.DSR, error) {
	if !n.runsProxy || !n.runsLoadBalancer {
		return explain.DSR{FallbackReason: "its agent does not run both of the components proxy and loadbalancer"}, nil
	}
	state, err := n.KernelState(node, f, netip.Addr{})
	return *cmp.Or(state.DSR, new(explain.DSR)), err
}

func (n *nodeReader) CanReadSockets() (ofNodes, ofPods bool) { return n.runsProxy, false }

func (n *nodeReader) IsListening(
	node string, addr netip.AddrPort, protocol model.Protocol,
) (listening bool, err error) {
	if !n.runsProxy {
		return false, explain.ErrNotVisible
	}

	if protocol == model.SCTP {
		return false, errors.New("sockets of SCTP cannot be listed")
	}

	err = n.withAgent(node, func(p Pod) (err error) {
		listening, err = getJSON[bool](n.ctx, n.Cluster, p, "/inspect/"+report.InspectListens,
			addressParams(addr, protocol), n.Timeout)
		return err
	})
	return listening, err
}

// UnannouncedReason returns why a node does not announce addr. It returns "" if the node does not respond, because
// KernelState reports that error already.
func (n *nodeReader) UnannouncedReason(node string, addr netip.Addr) (reason string) {
	if !n.runsLoadBalancer {
		return ""
	}

	_ = n.withAgent(node, func(p Pod) error {
		if n.reports[node] == nil {
			r, err := n.fetchServingReport(p)
			if err != nil {
				return err
			}
			n.reports[node] = r
		}

		for _, a := range n.reports[node].Addresses {
			if a.Address == addr && a.Node == node && !a.Announced {
				reason = a.Reason
			}
		}
		return nil
	})
	return reason
}
