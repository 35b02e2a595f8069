package trace

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
)

// notePendingAddress notes why a LoadBalancer Service has no address yet.
func (t *trace) notePendingAddress(s *model.Service) {
	if s.Type == model.TypeLoadBalancer && len(s.LoadBalancerAddrs)+len(s.LoadBalancerHosts) == 0 && !t.FromManifests {
		why, _ := t.LoadBalancers().DiagnosePending(s)
		t.result.Notef("Service %s has no load balancer address: %s", s.Name, why)
	}
}

// followExternalAddress continues at a Service's load balancer address, external IP or NodePort, in this order of
// preference. It returns false if the Service has none of them.
func (t *trace) followExternalAddress(svc *model.Service) (bool, error) {
	isExposed := svc.Type == model.TypeLoadBalancer || svc.Type == model.TypeNodePort
	if !isExposed || len(svc.Ports) == 0 || t.triedExternalAddress {
		return false, nil
	}

	t.triedExternalAddress = true
	port, err := t.resolveServicePort(svc)
	if err != nil {
		return true, err
	}

	p, ok := t.findExternalPort(svc, port)
	if !ok {
		t.result.Service = svc.Name.String()
		t.result.Refuse(model.PortMissing, "Service %s has no port %d/%s", svc.Name, port, t.result.Protocol)
		adviseOnMissingPort(t.result, svc, port)
		return true, nil
	}

	t.to.Protocol = p.Protocol
	t.result.Protocol = p.Protocol.String()
	// If the client asked for the Service's port, continue at the load balancer IP or an external IP, if there is one.
	for _, kind := range []model.FrontendKind{model.LoadBalancer, model.ExternalIP} {
		i := slices.IndexFunc(svc.Frontends, func(f model.Frontend) bool { return f.Kind == kind })
		if i >= 0 && p.Port == port {
			t.to.Port = fmt.Sprint(port)
			return true, t.followAddress(svc.Frontends[i].Addr.Addr())
		}
	}

	// The nodes serve neither, so an external load balancer, such as a cloud provider's, must forward the connection.
	if svc.Type == model.TypeLoadBalancer && p.Port == port && !t.followExternalBalancer(svc, p) {
		return true, nil
	}

	n := t.likelyEntryNode(svc)
	if n == nil || len(svc.ClusterIPs) == 0 || !n.Addr(svc.ClusterIPs[0].Is6()).IsValid() || p.NodePort == 0 {
		return false, nil
	}

	t.to.Port = fmt.Sprint(p.NodePort)
	return true, t.followAddress(n.Addr(svc.ClusterIPs[0].Is6()))
}

// findExternalPort finds the port of a Service by its number or its NodePort.
func (t *trace) findExternalPort(s *model.Service, number uint16) (port model.Port, ok bool) {
	for _, p := range s.Ports {
		switch {
		case p.Port != number && p.NodePort != number:
		case p.Protocol == t.to.Protocol:
			return p, true
		case t.to.ProtocolGuessed:
			port = p
			ok = true
		}
	}
	return port, ok
}

// followExternalBalancer traces a connection through a load balancer that runs outside the cluster. It returns true if
// the trace continues at a NodePort, and false if the verdict is set.
func (t *trace) followExternalBalancer(svc *model.Service, port model.Port) bool {
	t.result.Service = svc.Name.String()
	if len(svc.LoadBalancerAddrs)+len(svc.LoadBalancerHosts) == 0 {
		why, advice := t.LoadBalancers().DiagnosePending(svc)
		t.result.Advice = nil
		t.result.Drop(model.AddressMissing, "Service %s has no load balancer address: %s", svc.Name, why)
		t.result.Advice = advice
		if len(advice) == 0 {
			t.result.Advise("fix that in the Service, or in the settings of the load balancer")
		}
		adviseExternalAddresses(t.result, svc)
		return false
	}

	t.result.Uncheckedf("the load balancer in front of the nodes: its health checks, listeners and security groups")
	if port.NodePort != 0 {
		return true
	}

	// Without a NodePort, the load balancer connects to the ready pods directly.
	t.endpoints = t.ServiceEndpoints(svc, t.result)
	t.targetPortService = svc
	for b := range svc.Backends(port.Name, port.Protocol) {
		if b.Ready {
			t.addDirectBackend(b.Addr, b)
		}
	}

	t.result.EqualizeProbabilities()
	t.result.Deliver("Service %s has no NodePort, so its load balancer connects to the pods themselves", svc.Name)
	if len(t.result.Backends) == 0 {
		t.result.Refuse(model.NoEndpoints, "Service %s has no ready backend for port %d/%s",
			svc.Name, port.Port, port.Protocol)
		t.result.SetRootCause(t.DiagnoseNoBackends(svc, &model.Frontend{PortName: port.Name, Protocol: port.Protocol},
			t.endpoints, t.result))
	}
	return false
}

// likelyEntryNode returns a node to which an external load balancer would send connections. With externalTrafficPolicy:
// Local, that is a node with a ready endpoint.
func (t *trace) likelyEntryNode(s *model.Service) *model.Node {
	for b := range s.AllBackends() {
		if n := t.Snapshot.NodeByName(b.NodeName); b.Ready && n != nil && s.ExternalTrafficPolicy == model.Local {
			return n
		}
	}
	return t.DefaultNode()
}

// arrivalNode returns the node that receives a connection from the LAN to an address that is not a node's own. It
// returns nil if the connection reaches no node.
func (t *trace) arrivalNode(svc *model.Service, f model.Frontend) *model.Node {
	addr := f.Addr.Addr()
	announcement := t.AnnouncePlan().Lookup(addr)
	if t.result.BGP != nil {
		if n, known := t.bgpEntryNode(svc, f, announcement); known {
			return n
		}
	} else if announcement != nil && !cause.IsAnnouncedExternally(announcement) {
		return t.announcingNode(svc, f, announcement)
	}

	// No node is known to announce the address, so look for a node that has it on an interface.
	if holder, err := t.Nodes.NodeWithAddr(addr); err == nil {
		if n := t.Snapshot.NodeByName(holder); n != nil {
			return n
		}
		if f.Kind == model.ExternalIP && t.clientIsLocalMachine() {
			t.result.Drop(model.AddressUnreachable,
				"no node has the address %s, and nothing routes it to one: Kubernetes does not announce "+
					"externalIPs", addr)
			t.result.Advise("use the address of a node, add a route to a node, or make it `type: LoadBalancer`")
			return nil
		}
	}

	// As a last resort, assume a node that a load balancer would choose.
	n := t.likelyEntryNode(svc)
	if n == nil {
		return nil
	}

	t.result.Notef("the node that receives packets for %s is unknown; assuming %s", addr, n.Name)
	if f.Kind == model.ExternalIP {
		t.result.AddDoubtWithoutAdvice(model.AddressUnreachable.Findingf(
			"no Node has the address %s, and Kubernetes does not announce externalIPs", addr).
			Fixf("route that address to a node, or make the Service `type: LoadBalancer`"))
		t.result.Uncheckedf("whether your network routes %s to a node", addr)
	} else if !t.FromManifests {
		t.result.Uncheckedf("whether the load balancer brings connections for %s to a node", addr)
	}
	return n
}

// clientIsLocalMachine reports whether the client is the local machine, whose routing table explain can read.
func (t *trace) clientIsLocalMachine() bool { return slices.Contains(t.LANAddrs, t.from.Addr) }

// announcingNode returns the node that answers ARP or NDP for a load balancer address. If the address is unreachable,
// it drops the connection and returns nil.
func (t *trace) announcingNode(svc *model.Service, f model.Frontend, announcement *announce.Announcement) *model.Node {
	if announcement.Node == "" {
		for _, excluded := range model.Select(svc, f, nil, model.Outside).Excluded {
			t.result.Excluded = append(t.result.Excluded, t.endpoints.DescribeExcluded(excluded))
		}
	}

	if announcement.Reason == announce.NoEndpoint {
		t.result.Drop(model.NoEndpoints, "%s, because Service %s has no ready backend",
			t.LoadBalancers().UnannouncedMessage(announcement), svc.Name)
		t.result.SetRootCause(t.DiagnoseNoBackends(svc, &f, t.endpoints, t.result))
		return nil
	}

	if finding := t.LoadBalancers().DiagnoseSharedAddress(svc, f, announcement); finding.Text != "" {
		t.result.Drop(finding.Code, "%s", finding.Text)
		t.result.Advice = append(t.result.Advice, finding.Fix)
		return nil
	}

	why, advice, certain := t.LoadBalancers().DiagnoseUnreachable(svc, announcement)
	switch {
	case certain || (why != "" && t.clientIsLocalMachine()):
		t.result.Drop(model.AddressUnreachable, "%s", why)
		t.result.Advice = append(t.result.Advice, advice...)
		return nil
	case why != "":
		t.result.AddDoubt(model.AddressUnreachable.Finding(why, ""), advice...)
		t.result.Uncheckedf("whether packets for %s get to a node all the same", announcement.Addr)
	case t.APIOnly && !t.FromManifests:
		t.result.Uncheckedf("whether the ARP or NDP answers of %s reach the client, which must be in the same network",
			announcement.Node)
	}

	interfaceNote := ""
	if announcement.Interfaces != nil {
		interfaceNote = ", only at its interface " + strings.Join(announcement.Interfaces, " or ")
	}
	// If the node has the label exclude-from-external-load-balancers, it may not really announce the address.
	if n := t.Snapshot.NodeByName(announcement.Node); why == "" || !n.ExcludedFromLoadBalancers {
		t.result.Notef("%s announces %s on the LAN (pool %s)%s", announcement.Node, announcement.Addr,
			announcement.Pool, interfaceNote)
	}
	// Add the Service's warning Events. AllocationFailed is outdated, because the Service has an address now.
	if t.APIOnly {
		outdated := func(text string) bool { return strings.Contains(text, "AllocationFailed") }
		t.result.Notes = append(t.result.Notes,
			slices.DeleteFunc(t.Workloads.WarningEvents("Service", svc.Name), outdated)...)
	}
	return t.Snapshot.NodeByName(announcement.Node)
}

// verdictForVirtualAddress returns the outcome of a connection to an address, such as a ClusterIP, that no machine has
// and that nothing translates.
func (t *trace) verdictForVirtualAddress(a netip.Addr) (v explain.Verdict, how string) {
	refuses, err := t.LANClient.Refuses(a)
	switch {
	case err != nil:
		return explain.Dropped, "nothing there answers"
	case refuses:
		return explain.Refused, "this machine refuses connections to it"
	}
	return explain.Dropped, "this machine treats it as an address outside the cluster"
}

// routedEntryNode returns the node through which the local machine routes a pod or Service address, or nil if there is
// no such route.
func (t *trace) routedEntryNode(a netip.Addr) *model.Node {
	if t.from.Kind != explain.FromLAN || !t.clientIsLocalMachine() {
		return nil
	}
	if !t.InServiceRange(a) && !t.InPodRange(a) && t.ServiceByAddr(a) == nil {
		return nil
	}
	if gateway := t.LANClient.NextHop(a); gateway.IsValid() {
		return t.Snapshot.NodeByAddr(gateway)
	}
	return nil
}

// failClusterInternalAddress fails a connection from the LAN to a cluster-internal address. The description of the
// address, such as "a ClusterIP", becomes part of the reason.
func (t *trace) failClusterInternalAddress(description string) {
	addr := t.result.Addr.Addr()
	verdict, how := t.verdictForVirtualAddress(addr)
	t.result.SetVerdict(verdict, model.AddressInternal,
		"%s is %s: only pods and nodes of the cluster can reach it, and %s", addr, description, how)
}

// noteNodesWithoutAgent names the nodes that cannot announce a load balancer address because they have no agent.
func (t *trace) noteNodesWithoutAgent(f model.Frontend) {
	if f.Kind != model.LoadBalancer || !t.Snapshot.AgentsKnown() {
		return
	}

	var nodes []string
	for n := range t.Snapshot.Nodes() {
		if t.Snapshot.LacksAgent(n.Name) {
			nodes = append(nodes, n.Name)
		}
	}

	const maxNamed = 5
	if len(nodes) > maxNamed+1 {
		nodes = append(nodes[:maxNamed], fmt.Sprintf("%d more", len(nodes)-maxNamed))
	}
	if len(nodes) > 0 {
		t.result.Notef("minato does not announce %s on %s: %s", f.Addr.Addr(), strings.Join(nodes, ", "), announce.NoAgent)
	}
}
