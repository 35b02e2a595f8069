package control

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"slices"

	"minato/internal/gather/podlookup"
	"minato/internal/gather/thirdparty"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/calls"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/explain/trace"
	"minato/internal/inspect/report"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/netns"
	"minato/internal/text/layout"
)

// layoutOf returns the layout that the client wants. A client of an older release names none, and gets that of a pipe.
func layoutOf(q controlsocket.Query) layout.Layout {
	return layout.Layout{Width: q.Width, Verbose: q.Verbose}
}

// explain prints where a connection goes, and why.
func (c control) explain(ctx context.Context, to string, q controlsocket.Query, w io.Writer) (exit int, err error) {
	r, err := c.explanation(ctx, explain.Query{To: to, From: q.From, Protocol: q.Protocol, Namespace: q.Namespace})
	if err != nil {
		return 0, err
	}
	if q.Output != controlsocket.OutputText {
		return r.ExitCode(q.Strict), controlsocket.Encode(w, q.Output, r)
	}
	return r.ExitCode(q.Strict), printer.WriteResult(w, r, layoutOf(q))
}

func (c control) explanation(ctx context.Context, q explain.Query) (explain.Result, error) {
	pods := c.Pods(ctx)
	r, err := trace.Explain(c.world(ctx, pods), q)
	c.applyFindings(&r)
	return r, errors.Join(pods.Err(), err)
}

// check prints the broken Services and Ingresses.
func (c control) check(ctx context.Context, q controlsocket.Query, w io.Writer) (exit int, err error) {
	r, err := c.report(ctx, q.Namespace)
	if err != nil {
		return 0, err
	}
	r.IgnoreAnnotated(kube.NewAnnotationLookup(ctx, c.Pods(ctx).Client, q.Namespace, model.IgnoreAnnotation))
	if q.Output != controlsocket.OutputText {
		return r.ExitCode(q.Strict), controlsocket.Encode(w, q.Output, r)
	}
	r.Calls = nil
	return r.ExitCode(q.Strict), printer.WriteReport(w, r, layoutOf(q))
}

func (c control) report(ctx context.Context, namespace string) (check.Report, error) {
	pods := c.Pods(ctx)
	pods.Preload()
	w := c.world(ctx, pods)
	r := check.Run(w, namespace)
	calls.AddToReport(w, namespace, nil, &r)
	r.DropRepeatedCalls()
	for _, what := range pods.ForbiddenResources() {
		r.NotChecked = append(r.NotChecked, what+", which the role minato:agent may not list")
	}
	return r, pods.Err()
}

// world adds to what one node knows: the other nodes, the pods, and this machine between the nodes and the LAN.
func (c control) world(ctx context.Context, pods *podlookup.Lookup) explain.World {
	settings := c.Settings
	node := c.Fleet.ReachableNode()
	w := node.Services.ExplainInput()
	w.Pods, w.PodCIDRs, w.ServiceCIDRs = pods, settings.PodCIDRs(), c.Network.ServiceRanges()
	w.SetPolicyEngine(c.Policies.Engine())
	w.Denials = c.Policies.Denials
	w.ThirdParty = thirdparty.Convert(thirdparty.List(ctx, pods.Client, nil), thirdparty.Services{Snapshot: w.Snapshot})
	w.FormerNetworks = settings.Nodes[0].PreviousAddrs
	if node.View.IsFrozen() { // no node knows the newest snapshot
		w.Snapshot = c.Source.Current()
	}

	sessions := report.ToExplainSessions(c.Board.BGPSessions())
	for i, s := range sessions {
		if s.State == explain.SessionUp && c.Fleet.IsFrozen(s.Node) { // the node may not have noticed its end
			sessions[i].State = explain.SessionUnknown
		}
	}

	w.Nodes = nodeState{c, sessions, c.sockets(ctx)}
	w.Workloads = pods
	if !settings.HostIsNode {
		w.LANAddrs = settings.HostAddrs()
		w.LANClient = thisMachine{c: c}
	}
	return w
}

// nodeState is the explain.NodeSource of an instance.
type nodeState struct {
	c        control
	sessions []explain.Session
	sockets  func(*model.Pod) ([]model.Socket, error)
}

func (n nodeState) Sockets(p *model.Pod) ([]model.Socket, error) { return n.sockets(p) }
func (nodeState) CanReadSockets() (ofNodes, ofPods bool)         { return true, true }
func (n nodeState) NodeWithAddr(a netip.Addr) (string, error) {
	return n.c.Network.NodeWithAddr(a), nil
}
func (n nodeState) Sessions([]string) []explain.Session { return n.sessions }

func (n nodeState) KernelState(node string, f explain.Frontend, client netip.Addr) (explain.KernelState, error) {
	one, err := n.c.Fleet.LookupNode(node)
	if err != nil {
		return explain.KernelState{}, err
	}
	return one.Services.ReadFrontend(f, client)
}

func (n nodeState) DSR(node string, f explain.Frontend) (explain.DSR, error) {
	one, err := n.c.Fleet.LookupNode(node)
	if err != nil {
		return explain.DSR{}, err
	}
	return one.Services.DSRStatus(f.Addr), nil
}

func (n nodeState) IsListening(node string, at netip.AddrPort, p model.Protocol) (bool, error) {
	return n.c.Network.HasListener(node, at, uint8(p))
}

func (n nodeState) UnannouncedReason(node string, a netip.Addr) string {
	one, err := n.c.Fleet.LookupNode(node)
	if err != nil { // a Node object that the user has made
		return ""
	}
	return one.Services.UnannouncedReason(a)
}

func (n nodeState) EgressAddr(to netip.Addr) netip.Addr {
	a, err := n.c.Network.EgressAddr(to)
	if err != nil {
		n.c.Log.Warn("explain shows the node's own address for connections to the outside", "error", err)
	}
	return a
}

// thisMachine is the explain.LANClient of an instance whose nodes are behind the host.
type thisMachine struct {
	explain.NopSource
	c control
}

func (m thisMachine) Refuses(a netip.Addr) (bool, error) { return m.c.Network.HostRejects(a), nil }
func (m thisMachine) NextHop(to netip.Addr) netip.Addr   { return m.c.Network.NextHop(to) }

// BlocksClient reports whether this machine's filter drops what a client sends to an address, see
// nodes.Config.LANAccess.
func (m thisMachine) BlocksClient(client, to netip.Addr) bool {
	behind := func(a netip.Addr) bool { return model.PrefixesContain(m.c.Settings.NodeCIDRs(), a) }
	if m.c.Settings.LANAccess || !behind(to) || behind(client) {
		return false
	}
	own, err := netns.HostAddrs()
	return err == nil && !slices.Contains(own, client)
}
