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

// AgentNotes is what the agents of a cluster add to its explanations. The zero value adds nothing.
type AgentNotes struct {
	// IsServiceProxy says that minato is the proxy of the cluster. If no agent can be asked, it is enough that there is
	// one.
	IsServiceProxy bool

	notes     []string
	unchecked string // why no agent was asked
}

// Annotate adds the lines about the agents to an explanation that passes the proxy of a node.
func (a AgentNotes) Annotate(r *explain.Result) {
	if r.Policy == "" {
		return
	}
	r.Notes = append(r.Notes, a.notes...)
	if a.unchecked != "" {
		r.NotChecked.Add(model.Unchecked.Findingf("the kernel and the heartbeats, which only minato's agents can report: %s",
			a.unchecked))
	}
}

// Attach adds to a World what only the pods of minato know. It asks one agent now, for the heartbeats and the settings
// of the proxy. The explain.NodeSource that it adds asks a node for each call, until ctx ends. Attach cannot fail:
// without an answer, the World stays as it is.
func (c *Cluster) Attach(ctx context.Context, w *explain.World) AgentNotes {
	pods, _, err := c.find(ctx, "")
	if errors.Is(err, ErrNotInstalled) {
		return AgentNotes{}
	} else if err != nil {
		return AgentNotes{unchecked: err.Error()}
	}

	if i := slices.IndexFunc(pods, func(p Pod) bool {
		return p.Workload == WorkloadIngress && p.Class == "minato"
	}); i >= 0 {
		w.ProxyService = model.ServiceName{
			Namespace: pods[i].Namespace,
			Name:      model.IngressService.Name,
		}
		w.ProxiesInPods = true
	}

	p, r, err := c.withJob(ctx, where(pods, isAgent), "")
	if errors.Is(err, errNoJob) {
		return AgentNotes{}
	} else if err != nil {
		return AgentNotes{IsServiceProxy: true, unchecked: err.Error()}
	}

	var a AgentNotes
	n := &nodeReader{
		Cluster: c,
		ctx:     ctx,
		nodes:   map[string]node{},
		failed:  map[string]error{},
		reports: map[string]*report.Pod{p.Node: r},
	}

	for _, one := range nodesOf(pods) {
		n.nodes[one.name] = one
	}

	if r.SendsHeartbeats {
		peers := report.PeersFromHeartbeats(r.Heartbeats)
		silent := model.DeadNodes(p.Node, peers)
		w.Snapshot = w.Snapshot.WithPeers(peers).WithDeadNodes(silent, model.EmptySnapshot())
		for _, name := range silent {
			n.failed[name] = errors.New("no heartbeats come from the node") // so it would only time out
		}
		a.notes = append(a.notes, heartbeatNote(p.Node, r.Heartbeats))
	}

	if r.Serves(report.ComponentIngress) {
		w.ProxyService = model.IngressService
		w.ProxiesInPods = false
	}

	if r.Serves(report.ComponentLoadBalancer) {
		w.Nodes = n
		n.announces = true
		w.AgentsAnnounce = true
		l, _ := ask[*report.Pools](ctx, c, p, "/inspect/"+report.InspectPools, url.Values{"bgp": {"true"}}, c.Timeout)
		if l != nil { // otherwise explain goes by the custom resources, or says that it does not know the announcer
			w.Snapshot = withPools(w.Snapshot, l)
		}
	}

	a.IsServiceProxy = r.Serves(report.ComponentProxy)
	if !a.IsServiceProxy {
		return a
	}

	w.Nodes = n
	n.forwards = true
	w.IPTables = false
	if m, err := c.machine(ctx, node{p.Node, []Pod{p}}); err == nil && len(m.KubeProxyRules) > 0 {
		a.notes = append(a.notes, fmt.Sprintf("kube-proxy has rules on %s too; if they see a connection first, they "+
			"translate it, and minato does not count it", p.Node))
	} else if err == nil {
		w.ProxySettings = &m.Proxy
	}
	return a
}

// withPools puts the configuration of an agent into a snapshot. The nodes of a snapshot have only the labels that its
// own configuration selects by.
func withPools(s *model.Snapshot, p *report.Pools) *model.Snapshot {
	with := s.Edit(func(e *model.Editor) {
		for name, labels := range p.NodeLabels {
			if n := s.NodeByName(name); n != nil {
				labelled := *n
				labelled.Labels = labels
				e.SetNode(&labelled)
			}
		}
	})
	with.LoadBalancing = &p.LoadBalancing
	with.Revision = s.Revision
	return with
}

func heartbeatNote(self string, heartbeats []report.Heartbeat) string {
	var heard, unheard []string
	for _, h := range heartbeats {
		switch {
		case h.Node == self:
		case h.State == report.HeartbeatDead || h.State == report.HeartbeatStopped:
			unheard = append(unheard, h.Node)
		default:
			heard = append(heard, h.Node)
		}
	}

	text := fmt.Sprintf("the agent of %s receives heartbeats from %s", self, cmp.Or(few(heard), "no other node"))
	if len(unheard) > 0 {
		text += "; those from " + few(unheard) + " have stopped"
	}
	return text
}

// nodeReader asks the agents of single nodes. A node that has failed once is not asked again, so that it costs one
// timeout at most.
type nodeReader struct {
	explain.NopSource
	*Cluster
	ctx                 context.Context
	nodes               map[string]node
	forwards, announces bool // the jobs of the agents

	mu      sync.Mutex // guards the fields below
	failed  map[string]error
	reports map[string]*report.Pod
}

// read calls f for the agent that serves a node.
func (n *nodeReader) read(name string, f func(Pod) error) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, ok := n.nodes[name]; !ok {
		return errors.New("the node has no agent")
	}
	if n.failed[name] == nil {
		n.failed[name] = n.nodes[name].first(f)
	}
	return n.failed[name]
}

func parameters(at netip.AddrPort, p model.Protocol) url.Values {
	return url.Values{"address": {at.String()}, "protocol": {fmt.Sprint(uint8(p))}}
}

func (n *nodeReader) KernelState(
	node string, f explain.Frontend, client netip.Addr,
) (held explain.KernelState, err error) {
	if !n.forwards {
		return held, explain.ErrNotVisible
	}

	v := parameters(f.Addr, f.Protocol)
	v.Set("service", f.Service.String())
	v.Set("scope", f.Scope.String())
	v.Set("nodePort", fmt.Sprint(f.NodePort))
	if client.IsValid() {
		v.Set("client", client.String())
	}

	err = n.read(node, func(p Pod) (err error) {
		held, err = ask[explain.KernelState](n.ctx, n.Cluster, p, "/inspect/"+report.InspectKernel, v, n.Timeout)
		return err
	})
	return held, err
}

func (n *nodeReader) DSR(node string, f explain.Frontend) (explain.DSR, error) {
	if !n.forwards || !n.announces {
		return explain.DSR{FallbackReason: "its agent does not run both of the components proxy and loadbalancer"}, nil
	}
	held, err := n.KernelState(node, f, netip.Addr{})
	return *cmp.Or(held.Direct, &explain.DSR{FallbackReason: "its agent is too old"}), err
}

func (n *nodeReader) CanReadSockets() (ofNodes, ofPods bool) { return n.forwards, false }

func (n *nodeReader) IsListening(node string, at netip.AddrPort, protocol model.Protocol) (yes bool, err error) {
	if !n.forwards {
		return false, explain.ErrNotVisible
	}
	if protocol == model.SCTP {
		return false, errors.New("sockets of SCTP cannot be listed")
	}
	err = n.read(node, func(p Pod) (err error) {
		yes, err = ask[bool](n.ctx, n.Cluster, p, "/inspect/"+report.InspectListens, parameters(at, protocol), n.Timeout)
		return err
	})
	return yes, err
}

// UnannouncedReason returns nothing for a node that does not answer. The line about its kernel says that.
func (n *nodeReader) UnannouncedReason(node string, addr netip.Addr) (why string) {
	if !n.announces {
		return ""
	}

	_ = n.read(node, func(p Pod) error {
		if n.reports[node] == nil {
			r, err := n.servingReport(p)
			if err != nil {
				return err
			}
			n.reports[node] = r
		}
		for _, a := range n.reports[node].Addresses {
			if a.Address == addr && a.Node == node && !a.Announced {
				why = a.Reason
			}
		}
		return nil
	})
	return why
}
