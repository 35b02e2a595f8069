package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/kernel"
	dnsserver "minato/internal/dns/server"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/flows"
	"minato/internal/inspect/report"
	"minato/internal/inspect/show"
	"minato/internal/loadbalancer/announce/lan"
	"minato/internal/model"
	"minato/internal/proxy"
	"minato/internal/route"
	"minato/internal/statuswriter"
	"minato/internal/sys/controlsocket"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/text/layout"
)

// Name is the name of the node.
func (n *Node) Name() string { return n.cfg.Node.Name }

// Netns is the node's network namespace.
func (n *Node) Netns() netns.NS { return n.netns }

// Snapshot returns the newest snapshot, from this node's point of view.
func (n *Node) Snapshot() *model.Snapshot {
	s := n.cfg.Source.Current()
	if api := s.NodeByName(n.cfg.Node.Name); api != nil {
		return s.ForNode(api)
	}
	return s.ForNode(&n.cfg.Node)
}

// Ready returns the reason why /readyz fails, or nil.
func (n *Node) Ready() error { return n.health.CheckReady() }

// Problems returns the components' problems that are not on the status board.
func (n *Node) Problems() (problems []report.ComponentError) {
	add := func(component, text string) {
		if text != "" {
			problems = append(problems, report.ComponentError{Node: n.Name(), Part: component, Error: text})
		}
	}

	if d := n.cfg.DNS; d != nil {
		if ready, reason := d.server.Ready(); !ready {
			add("dns server", reason)
		}
		add("corefile", d.corefile.Problem())
	}

	if n.ingress != nil {
		add("ingress proxy", n.ingress.Problem())
	}
	if n.dataplane != nil {
		add(n.dataplane.Name(), n.dataplane.AffinityWarning())
	}
	if n.dsr != nil {
		add(n.dsr.Name(), n.dsr.Problem())
	}

	for _, s := range n.speakers {
		add(s.Name(), s.Problem())
	}
	return problems
}

// AnnouncedAddrs returns the LoadBalancer IPs that this node was elected to announce.
func (n *Node) AnnouncedAddrs() (addrs []lan.AddressStatus) {
	for _, s := range n.speakers {
		addrs = append(addrs, s.Addresses()...)
	}
	return addrs
}

// IngressPorts returns the ports on which the HTTP proxy listens, or zeros if it does not listen. known is false until
// the proxy has chosen its ports.
func (n *Node) IngressPorts() (ports route.Ports, known bool) {
	if n.ingress == nil {
		return route.Ports{}, true
	}
	return n.ingress.ListenPorts()
}

// HasClaimedSockets reports whether the node's servers have asked for the sockets that they may inherit, including
// those of Gateways. During an upgrade, the previous process must keep running until then, or its listening sockets
// would be closed.
func (n *Node) HasClaimedSockets() bool {
	_, portsKnown := n.IngressPorts()
	ingressClaimed := portsKnown && (n.ingress == nil || n.ingress.GatewaysSynced())
	dnsClaimed := n.cfg.DNS == nil || n.cfg.DNS.hasClaimedSockets()
	return ingressClaimed && dnsClaimed && n.health.HasClaimedSockets()
}

// IngressProxy returns the node's HTTP proxy, or nil if it has none.
func (n *Node) IngressProxy() *proxy.Server { return n.ingress }

// ServesTargetPort reports whether the HTTP proxy listens on the targetPort of a Gateway's or an IngressClass's
// Service. known is false until the proxy has chosen its ports.
func (n *Node) ServesTargetPort(port uint16) (listening, known bool) {
	if n.ingress == nil {
		return false, true
	}
	return n.ingress.ListensOnTargetPort(port)
}

// WaitForSocketsClosed blocks until the node has closed its BGP sessions and stopped serving NodePorts on localhost.
// The caller must first stop the components that serve clients.
func (n *Node) WaitForSocketsClosed() {
	if n.loopbackNodePorts != nil {
		<-n.loopbackNodePorts.Closed()
	}
	if n.bgp != nil {
		<-n.bgp.Done()
	}
}

// ExplainInput returns the node's state for `minato explain`. The caller must add the rest, such as the pods.
func (n *Node) ExplainInput() explain.World {
	world := explain.World{
		Snapshot:       n.cfg.Source.Current(),
		NodeSearchPath: readSearchPath(resolvConfPath),
		ProxyService:   statuswriter.ProxyService,
		Now:            time.Now(),
	}
	if p := n.cfg.Dataplane; p != nil {
		world.ServiceCIDRs = p.ServiceCIDRs
	}

	if d := n.cfg.DNS; d != nil {
		world.Names = d.table.View()
		world.Zone = d.cfg.Zone
		world.ResolveUpstream = n.resolveUpstream
		world.Zone.Options.ExtraDomains = d.table.View().ExtraDomains()
		world.DNSService = world.Zone.DNSService
		world.HasNodeLocalDNS = n.cfg.ExcludedServices[world.Zone.DNSService]
		world.Corefile.Resolve = d.server.Directives().Resolve
	}
	return world
}

// resolveTimeout is a little longer than the time that the DNS server gives its upstream servers.
const resolveTimeout = 6 * time.Second

// resolveUpstream queries the node's DNS server as a pod would. explain uses it for names outside the cluster.
func (n *Node) resolveUpstream(name string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()
	return dnsserver.LookupAddrs(ctx, n.netns, n.cfg.DNS.listenAddr, name)
}

// UnannouncedReason returns why the node cannot announce an address that it was elected for, or "" if it can.
func (n *Node) UnannouncedReason(a netip.Addr) string {
	for _, s := range n.speakers {
		if text := s.NoInterfaceReason(a); text != "" {
			return text
		}
	}
	return ""
}

// ReadFrontend reads the kernel's state of a frontend for one client, along with the Service's draining backends.
func (n *Node) ReadFrontend(f explain.Frontend, client netip.Addr) (explain.KernelState, error) {
	key := nftables.Key{Scope: f.Scope, Addr: f.Addr.Addr(), Protocol: f.Protocol, Port: f.Addr.Port()}
	var nodeWithSettings *model.Node
	// kube-proxy's settings exist only in minato-agent. Pass them on to `minato explain` in a copy of the Node.
	if settings := n.cfg.Dataplane.KubeProxySettings; settings != nil {
		nodeWithSettings = new(*n.Snapshot().Node)
		nodeWithSettings.KubeProxy = settings
		if f.IsNodePort {
			key = key.WithUnspecifiedAddr() // the agent stores NodePorts under 0.0.0.0 or ::
		}
	}

	answer, pin, found, err := n.dataplane.LookupInKernel(key, client)
	state := explain.KernelState{
		ObservedFrontend: toObservedFrontend(answer, found),
		Pin:              explain.AffinityPin{Backend: pin.Endpoint, TTL: pin.TTL},
		Counters:         explain.Counters(answer.ConnectionCounts),
		Node:             nodeWithSettings,
		DSR:              new(n.DSRStatus(f.Addr)),
	}
	if err == nil {
		state.DrainingBackends, err = n.drainer.DrainingBackends(f.Service)
	}
	return state, err
}

func toObservedFrontend(a kernel.LookupResult, found bool) nftables.ObservedFrontend {
	return nftables.ObservedFrontend{
		Found:      found,
		Verdict:    a.Verdict,
		Affinity:   a.Affinity,
		Endpoints:  a.Endpoints,
		Unserved:   a.NoBackendFraction,
		Masquerade: a.Masquerade,
	}
}

// readSearchPath returns the search path of a resolv.conf, or nil if the file cannot be read. The last "search" or
// "domain" line wins; see resolv.conf(5).
func readSearchPath(file string) (path []string) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil
	}

	for line := range strings.Lines(string(data)) {
		fields := strings.Fields(line)
		if len(fields) > 1 && (fields[0] == "search" || fields[0] == "domain") {
			path = slices.DeleteFunc(fields[1:], func(s string) bool { return s == "." })
		}
	}
	return path
}

// WriteView writes one view of `minato show`, for all Services or for those that q selects.
func (n *Node) WriteView(w io.Writer, view string, q controlsocket.Query) error {
	service, err := show.ResolveFilter(n.Snapshot(), q)
	if err != nil {
		return err
	}

	v, err := n.buildView(view, service)
	switch {
	case errors.Is(err, show.ErrUnknownView):
		return fmt.Errorf("there is no %q to show; choose one of %s: %w", view, strings.Join(show.Views, ", "),
			controlsocket.ErrNotFound)
	case err != nil:
		return fmt.Errorf("node %s: %w", n.Name(), err)
	case q.Output != controlsocket.OutputText:
		return controlsocket.Encode(w, q.Output, v.Rows)
	}
	return v.Print(w, layout.Layout{Width: q.TerminalWidth, Verbose: q.Verbose})
}

// buildView collects the data for one view of `minato show`. It fails if the node does not run the view's component.
func (n *Node) buildView(view string, service model.ServiceName) (show.View, error) {
	lacksComponent := map[string]bool{
		"nftables":    n.dataplane == nil,
		"connections": n.dataplane == nil,
		"routes":      n.ingress == nil,
		"dns":         n.cfg.DNS == nil,
	}
	if lacksComponent[view] {
		return show.View{}, fmt.Errorf("minato does not do this work here, so there are no %s to show", view)
	}

	w := show.World{
		Snapshot:          n.Snapshot(),
		NodeLocalServices: n.cfg.ExcludedServices,
		Connections:       n.connectionCounters,
		Sessions:          n.cfg.Board.BGPSessions(),
		DSR:               n.DSRStatus,
		KernelState: func(k nftables.Key) (nftables.ObservedFrontend, error) {
			answer, _, found, err := n.dataplane.LookupInKernel(k, netip.Addr{})
			return toObservedFrontend(answer, found), err
		},
	}

	w.RoutePlan = n.RoutePlan()
	if n.cfg.DNS != nil {
		w.DNSRecords = n.cfg.DNS.table.View()
	}
	return show.NewView(view, w, service)
}

// RoutePlan returns the current plan of the node's HTTP proxy, or nil if the node has none.
func (n *Node) RoutePlan() *route.Plan {
	if n.ingress == nil {
		return nil
	}
	return n.ingress.Plan()
}

// Diff lists the differences between the rules in the node's kernel and the rules that it should have.
func (n *Node) Diff(ctx context.Context) ([]string, error) {
	lines, err := n.dataplane.Diff(ctx)
	if err != nil || n.dsr == nil {
		return lines, err
	}
	more, err := n.dsr.Diff()
	return append(lines, more...), err
}

// connectionCounters reads the kernel's connection counters of a Service, and converts them for `minato show`. It
// returns the rows that it has even after an error.
func (n *Node) connectionCounters(service model.ServiceName) ([]show.ConnectionCounters, error) {
	pools, err := n.dataplane.ReadConnectionCounts(service)
	rows := []show.ConnectionCounters{}
	for _, pool := range pools {
		r := show.ConnectionCounters{
			Service:   pool.Service.String(),
			Port:      pool.PortName,
			Protocol:  pool.Protocol.String(),
			Family:    "IPv4",
			Policy:    pool.Policy.String(),
			Forwarded: pool.Forwarded,
			Refused:   pool.Refused,
			Dropped:   pool.Dropped,
		}
		if pool.IPv6 {
			r.Family = "IPv6"
		}

		for _, endpoint := range pool.Endpoints {
			counter := show.EndpointCounter{Address: endpoint.Addr}
			// With many endpoints, the kernel does not keep a counter for each one.
			if endpoint.HasCounter {
				counter.Forwarded = &endpoint.Forwarded
			}
			r.Endpoints = append(r.Endpoints, counter)
		}
		rows = append(rows, r)
	}
	return rows, err
}

// Flows calls yield for every conntrack entry of the node, until yield fails or ctx is canceled. It opens its own
// socket, so that a slow reader blocks nobody.
func (n *Node) Flows(ctx context.Context, yield func(flows.ConntrackEntry) error) error {
	conn, err := nfnl.Open(n.netns)
	if err != nil {
		return err
	}
	defer conn.Close()

	for _, family := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		for _, protocol := range []model.Protocol{model.TCP, model.UDP, model.SCTP} {
			// The dump cannot be aborted, so after an error from yield, the remaining flows are skipped.
			var yieldErr error
			err := conn.Flows(family, uint8(protocol), func(f nfnl.Flow) {
				if yieldErr == nil {
					yieldErr = yield(n.toConntrackEntry(f))
				}
			})
			if err := errors.Join(ctx.Err(), yieldErr, err); err != nil {
				return fmt.Errorf("node %s: %w", n.Name(), err)
			}
		}
	}
	return nil
}

// WatchFlows calls yield whenever a connection starts ("new") or closes ("end"), and missed when events were lost. It
// returns nil when ctx is canceled.
func (n *Node) WatchFlows(ctx context.Context, yield func(event string, t flows.ConntrackEntry), missed func()) error {
	onNew := func(f nfnl.Flow) { yield("new", n.toConntrackEntry(f)) }
	onEnd := func(f nfnl.Flow) { yield("end", n.toConntrackEntry(f)) }
	err := nfnl.WatchFlows(ctx, n.netns, onNew, onEnd, missed)
	if err != nil {
		return fmt.Errorf("node %s: %w", n.Name(), err)
	}
	return nil
}

func (n *Node) toConntrackEntry(f nfnl.Flow) flows.ConntrackEntry {
	dsrPort, _ := n.findDSRPort(f.Dst)
	return flows.ConntrackEntry{
		Protocol:         model.Protocol(f.Protocol),
		Client:           f.Src,
		To:               f.Dst,
		Backend:          f.ReplySrc,
		TranslatedClient: f.ReplyDst,
		State:            f.State,
		TTLSeconds:       int(f.TTL / time.Second),
		Closed:           nfnl.IsClosedState(f.State),
		UsesDSR:          dsrPort != nil && model.Protocol(f.Protocol) == model.TCP,
	}
}
