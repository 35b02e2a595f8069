package control

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"slices"

	"minato/internal/dns/lanzone"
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

// requestedLayout returns the output layout that the client asked for.
func requestedLayout(q controlsocket.Query) layout.Layout {
	return layout.Layout{Width: q.TerminalWidth, Verbose: q.Verbose}
}

// handleExplain prints where a connection goes, and why.
func (c control) handleExplain(
	ctx context.Context, to string, q controlsocket.Query, w io.Writer,
) (exit int, err error) {
	result, err := c.explainQuery(ctx, explain.Query{To: to, From: q.From, Protocol: q.Protocol, Namespace: q.Namespace})
	if err != nil {
		return 0, err
	}
	if q.Output != controlsocket.OutputText {
		return result.ExitCode(q.Strict), controlsocket.Encode(w, q.Output, result)
	}
	return result.ExitCode(q.Strict), printer.WriteResult(w, result, requestedLayout(q))
}

func (c control) explainQuery(ctx context.Context, q explain.Query) (explain.Result, error) {
	pods := c.NewPodLookup(ctx)
	result, err := trace.Explain(c.buildExplainInput(ctx, pods), q)
	c.dropIfHostBlocks(&result)
	return result, errors.Join(pods.Err(), err)
}

// handleCheck prints the broken Services and Ingresses.
func (c control) handleCheck(ctx context.Context, q controlsocket.Query, w io.Writer) (exit int, err error) {
	r, err := c.runChecks(ctx, q.Namespace)
	if err != nil {
		return 0, err
	}
	// Leave out the findings that users have silenced with an annotation.
	r.IgnoreAnnotated(kube.NewAnnotationLookup(ctx, c.NewPodLookup(ctx).Client, q.Namespace, model.IgnoreAnnotation))
	if q.Output != controlsocket.OutputText {
		return r.ExitCode(q.Strict), controlsocket.Encode(w, q.Output, r)
	}
	r.Calls = nil
	return r.ExitCode(q.Strict), printer.WriteReport(w, r, requestedLayout(q))
}

// runChecks runs `minato explain --all` for a namespace, or for all namespaces if it is empty.
func (c control) runChecks(ctx context.Context, namespace string) (check.Report, error) {
	pods := c.NewPodLookup(ctx)
	pods.Preload()
	w := c.buildExplainInput(ctx, pods)

	r := check.Run(w, namespace)
	calls.AddToReport(w, namespace, nil, &r)
	r.DropDuplicateDNSFindings()
	for _, resource := range pods.ForbiddenResources() {
		r.NotChecked = append(r.NotChecked, resource+", which the role minato:agent may not list")
	}
	return r, pods.Err()
}

// buildExplainInput collects what `minato explain` needs: one node's snapshot, plus access to the other nodes, the pods
// and the host.
func (c control) buildExplainInput(ctx context.Context, pods *podlookup.Lookup) explain.World {
	settings := c.Settings
	node := c.Fleet.ReachableNode()
	world := node.Services.ExplainInput()
	world.NodeSearchPath = slices.DeleteFunc(world.NodeSearchPath, func(domain string) bool {
		return lanzone.CapturesOutsideNames(settings.LANZoneName(), domain)
	})
	world.Pods = pods
	world.PodCIDRs = settings.PodCIDRs()
	world.ServiceCIDRs = c.Network.ServiceRanges()
	world.SetPolicyEngine(c.Policies.EngineState())
	world.RecentPolicyDenials = c.Policies.Denials
	world.ThirdParty = thirdparty.Convert(thirdparty.List(ctx, pods.Client, nil),
		thirdparty.Services{Snapshot: world.Snapshot})
	world.FormerNetworks = settings.Nodes[0].PreviousAddrs
	// If every node is paused or partitioned, this node's snapshot is outdated. Use the latest one from the API.
	if node.View.IsFrozen() {
		world.Snapshot = c.Source.Current()
	}

	sessions := report.ToExplainSessions(c.Board.BGPSessions())
	for i, s := range sessions {
		if s.State == explain.SessionUp && c.Fleet.IsFrozen(s.Node) { // a paused node's state may be stale
			sessions[i].State = explain.SessionUnknown
		}
	}

	world.Nodes = nodeSource{control: c, sessions: sessions, listSockets: c.newSocketLister(ctx)}
	world.Workloads = pods
	if !settings.HostIsNode {
		world.LANAddrs = settings.HostAddrs()
		world.LANClient = hostLANClient{control: c}
	}
	return world
}

// nodeSource implements explain.NodeSource for the virtual nodes of an instance.
type nodeSource struct {
	control     control
	sessions    []explain.Session
	listSockets func(*model.Pod) ([]model.Socket, error)
}

func (n nodeSource) Sockets(p *model.Pod) ([]model.Socket, error) { return n.listSockets(p) }

func (nodeSource) CanReadSockets() (ofNodes, ofPods bool) { return true, true }

func (n nodeSource) NodeWithAddr(a netip.Addr) (string, error) {
	return n.control.Network.NodeWithAddr(a), nil
}

func (n nodeSource) Sessions([]string) []explain.Session { return n.sessions }

func (n nodeSource) KernelState(node string, f explain.Frontend, client netip.Addr) (explain.KernelState, error) {
	fleetNode, err := n.control.Fleet.LookupNode(node)
	if err != nil {
		return explain.KernelState{}, err
	}
	return fleetNode.Services.ReadFrontend(f, client)
}

func (n nodeSource) DSR(node string, f explain.Frontend) (explain.DSR, error) {
	fleetNode, err := n.control.Fleet.LookupNode(node)
	if err != nil {
		return explain.DSR{}, err
	}
	return fleetNode.Services.DSRStatus(f.Addr), nil
}

func (n nodeSource) IsListening(node string, addr netip.AddrPort, p model.Protocol) (bool, error) {
	return n.control.Network.HasListener(node, addr, uint8(p))
}

func (n nodeSource) UnannouncedReason(node string, a netip.Addr) string {
	fleetNode, err := n.control.Fleet.LookupNode(node)
	if err != nil { // a Node object created by the user, with no virtual node behind it
		return ""
	}
	return fleetNode.Services.UnannouncedReason(a)
}

func (n nodeSource) EgressAddr(to netip.Addr) netip.Addr {
	a, err := n.control.Network.EgressAddr(to)
	if err != nil {
		n.control.Log.Warn("explain shows the node's own address for connections to the outside", "error", err)
	}
	return a
}

// hostLANClient implements explain.LANClient for an instance whose nodes are behind the host.
type hostLANClient struct {
	explain.NopSource
	control control
}

func (m hostLANClient) Refuses(a netip.Addr) (bool, error) {
	return m.control.Network.HostRejectsConnectionsTo(a), nil
}
func (m hostLANClient) NextHop(to netip.Addr) netip.Addr { return m.control.Network.NextHop(to) }

// BlocksClient reports whether the host's packet filter drops traffic from client to an address. See
// nodes.Config.LANAccess.
func (m hostLANClient) BlocksClient(client, to netip.Addr) bool {
	inNodeNetwork := func(a netip.Addr) bool { return model.PrefixesContain(m.control.Settings.NodeCIDRs(), a) }
	if m.control.Settings.LANAccess || !inNodeNetwork(to) || inNodeNetwork(client) {
		return false
	}
	hostAddrs, err := netns.HostAddrs()
	return err == nil && !slices.Contains(hostAddrs, client)
}
