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

// unallocated notes why a Service that wants a load balancer address has none.
func (t *trace) unallocated(s *model.Service) {
	if s.Type == model.TypeLoadBalancer && len(s.LoadBalancerAddrs)+len(s.LoadBalancerHosts) == 0 && !t.FromManifests {
		why, _ := t.LoadBalancers().DiagnosePending(s)
		t.r.Notef("Service %s has no load balancer address: %s", s.Name, why)
	}
}

// fromOutside continues at the address of a Service that is meant for clients outside the cluster. It returns false if
// the Service has none.
func (t *trace) fromOutside(s *model.Service) (bool, error) {
	if (s.Type != model.TypeLoadBalancer && s.Type != model.TypeNodePort) || t.redirected {
		return false, nil
	}

	t.redirected = true
	port, err := t.portIn(s)
	if err != nil {
		return true, err
	}

	p, ok := t.outerPort(s, port)
	if !ok {
		t.r.Service = s.Name.String()
		t.r.Refuse(model.PortMissing, "Service %s has no port %d/%s", s.Name, port, t.r.Protocol)
		advisePort(t.r, s, port)
		return true, nil
	}

	t.to.Protocol, t.r.Protocol = p.Protocol, p.Protocol.String()
	for _, kind := range []model.FrontendKind{model.LoadBalancer, model.ExternalIP} {
		i := slices.IndexFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind == kind })
		if i >= 0 && p.Port == port {
			t.to.Port = fmt.Sprint(port)
			return true, t.address(s.Frontends[i].Addr.Addr())
		}
	}

	if s.Type == model.TypeLoadBalancer && p.Port == port && !t.passesBalancer(s, p) {
		return true, nil
	}

	n := t.nodeWithBackend(s)
	if n == nil || len(s.ClusterIPs) == 0 || !n.Addr(s.ClusterIPs[0].Is6()).IsValid() || p.NodePort == 0 {
		return false, nil
	}

	t.to.Port = fmt.Sprint(p.NodePort)
	return true, t.address(n.Addr(s.ClusterIPs[0].Is6()))
}

// outerPort finds the port of a Service by its number or its NodePort.
func (t *trace) outerPort(s *model.Service, number uint16) (found model.Port, ok bool) {
	for _, p := range s.Ports {
		switch {
		case p.Port != number && p.NodePort != number:
		case p.Protocol == t.to.Protocol:
			return p, true
		case t.to.ProtocolGuessed:
			found = p
			ok = true
		}
	}
	return found, ok
}

// passesBalancer follows a connection to a load balancer with machines of its own. It returns true if these connect to
// a NodePort, and false if the explanation has ended.
func (t *trace) passesBalancer(s *model.Service, p model.Port) bool {
	t.r.Service = s.Name.String()
	if len(s.LoadBalancerAddrs)+len(s.LoadBalancerHosts) == 0 {
		why, advice := t.LoadBalancers().DiagnosePending(s)
		t.r.Advice = nil
		t.r.Drop(model.AddressMissing, "Service %s has no load balancer address: %s", s.Name, why)
		t.r.Advice = advice
		if len(advice) == 0 {
			t.r.Advise("fix that in the Service, or in the settings of the load balancer")
		}
		adviseOutside(t.r, s)
		return false
	}

	t.r.Uncheckedf("the load balancer in front of the nodes: its health checks, listeners and security groups")
	if p.NodePort != 0 {
		return true
	}

	t.endpoints = t.ServiceEndpoints(s, t.r)
	t.translating = s
	for b := range s.Backends(p.Name, p.Protocol) {
		if b.Ready {
			t.direct(b.Addr, b)
		}
	}

	t.r.EqualizeProbabilities()
	t.r.Deliver("Service %s has no NodePort, so its load balancer connects to the pods themselves", s.Name)
	if len(t.r.Backends) == 0 {
		t.r.Refuse(model.NoEndpoints, "Service %s has no ready backend for port %d/%s", s.Name, p.Port, p.Protocol)
		t.r.SetRootCause(t.DiagnoseNoBackends(s, &model.Frontend{PortName: p.Name, Protocol: p.Protocol}, t.endpoints, t.r))
	}
	return false
}

// nodeWithBackend returns a node that a load balancer's health checks would choose.
func (t *trace) nodeWithBackend(s *model.Service) *model.Node {
	for b := range s.AllBackends() {
		if n := t.Snapshot.NodeByName(b.NodeName); b.Ready && n != nil && s.ExternalTrafficPolicy == model.Local {
			return n
		}
	}
	return t.DefaultNode()
}

// arrival returns the node at which a connection from the LAN arrives for an address that no Node object has. If it
// returns nil, the explanation has ended.
func (t *trace) arrival(s *model.Service, f model.Frontend) *model.Node {
	a := f.Addr.Addr()
	of := t.AnnouncePlan().Lookup(a)
	if t.r.BGP != nil {
		if n, known := t.routed(s, f, of); known {
			return n
		}
	} else if of != nil && !cause.IsAnnouncedExternally(of) {
		return t.announcer(s, f, of)
	}

	if holder, err := t.Nodes.NodeWithAddr(a); err == nil {
		if n := t.Snapshot.NodeByName(holder); n != nil {
			return n
		}
		if f.Kind == model.ExternalIP && t.routesKnown() {
			t.r.Drop(model.AddressUnreachable,
				"no node has the address %s, and nothing routes it to one: Kubernetes does not announce "+
					"externalIPs", a)
			t.r.Advise("use the address of a node, add a route to a node, or make it `type: LoadBalancer`")
			return nil
		}
	}

	n := t.nodeWithBackend(s)
	if n == nil {
		return nil
	}

	t.r.Notef("which node gets packets for %s is not known here: this is as seen by %s", a, n.Name)
	if f.Kind == model.ExternalIP {
		t.r.AddDoubtWithoutAdvice(model.AddressUnreachable.Findingf(
			"no Node has the address %s, and Kubernetes does not announce externalIPs", a).
			Fixf("route that address to a node, or make the Service `type: LoadBalancer`"))
		t.r.Uncheckedf("whether your network routes %s to a node", a)
	} else if !t.FromManifests {
		t.r.Uncheckedf("whether the load balancer brings connections for %s to a node", a)
	}
	return n
}

// routesKnown reports whether the client is the machine whose routes explain can see.
func (t *trace) routesKnown() bool { return slices.Contains(t.LANAddrs, t.from.Addr) }

// announcer returns the node that answers on the LAN for a load balancer address, nil if there is none.
func (t *trace) announcer(s *model.Service, f model.Frontend, a *announce.Announcement) *model.Node {
	if a.Node == "" {
		for _, l := range model.Select(s, f, nil, model.Outside).Excluded {
			t.r.Excluded = append(t.r.Excluded, t.endpoints.DescribeExcluded(l))
		}
	}

	if a.Reason == announce.NoEndpoint {
		t.r.Drop(model.NoEndpoints, "%s, because Service %s has no ready backend",
			t.LoadBalancers().UnannouncedPrefix(a), s.Name)
		t.r.SetRootCause(t.DiagnoseNoBackends(s, &f, t.endpoints, t.r))
		return nil
	}

	if dark := t.LoadBalancers().DiagnoseSharedAddress(s, f, a); dark.Text != "" {
		t.r.Drop(dark.Code, "%s", dark.Text)
		t.r.Advice = append(t.r.Advice, dark.Fix)
		return nil
	}

	why, advice, certain := t.LoadBalancers().DiagnoseUnreachable(s, a)
	switch {
	case certain || (why != "" && t.routesKnown()):
		t.r.Drop(model.AddressUnreachable, "%s", why)
		t.r.Advice = append(t.r.Advice, advice...)
		return nil
	case why != "":
		t.r.AddDoubt(model.AddressUnreachable.Finding(why, ""), advice...)
		t.r.Uncheckedf("whether packets for %s get to a node all the same", a.Addr)
	case t.APIOnly && !t.FromManifests:
		t.r.Uncheckedf("whether the ARP or NDP answers of %s reach the client, which must be in the same network", a.Node)
	}

	only := ""
	if a.Interfaces != nil {
		only = ", only at its interface " + strings.Join(a.Interfaces, " or ")
	}
	if n := t.Snapshot.NodeByName(a.Node); why == "" || !n.NoLoadBalancers {
		t.r.Notef("%s announces %s on the LAN (pool %s)%s", a.Node, a.Addr, a.Pool, only)
	}
	if t.APIOnly {
		outdated := func(text string) bool { return strings.Contains(text, "AllocationFailed") }
		t.r.Notes = append(t.r.Notes, slices.DeleteFunc(t.Workloads.Warnings("Service", s.Name), outdated)...)
	}
	return t.Snapshot.NodeByName(a.Node)
}

// unrouted returns the outcome of a connection to a virtual address that no machine has.
func (t *trace) unrouted(a netip.Addr) (v explain.Verdict, how string) {
	switch refuses, err := t.LANClient.Refuses(a); {
	case err != nil:
		return explain.Dropped, "nothing there answers"
	case refuses:
		return explain.Refused, "this machine refuses connections to it"
	}
	return explain.Dropped, "this machine treats it as an address outside the cluster"
}

// entry returns the node to which the machine on the LAN routes an address of a pod or Service; nil if there is none.
func (t *trace) entry(a netip.Addr) *model.Node {
	if t.from.Kind != explain.FromLAN || !t.routesKnown() {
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

// endUnrouted ends a connection from the LAN to an address that can be reached only from within the cluster.
func (t *trace) endUnrouted(what string) {
	a := t.r.Addr.Addr()
	verdict, how := t.unrouted(a)
	t.r.SetVerdict(verdict, model.AddressInternal, "%s is %s: only pods and nodes of the cluster can reach it, and %s",
		a, what,
		how)
}

// noteAgents names the nodes that cannot announce a load balancer address because they have no agent.
func (t *trace) noteAgents(f model.Frontend) {
	if f.Kind != model.LoadBalancer || !t.Snapshot.AgentsKnown() {
		return
	}

	var nodes []string
	for n := range t.Snapshot.Nodes() {
		if t.Snapshot.LacksAgent(n.Name) {
			nodes = append(nodes, n.Name)
		}
	}

	const named = 5
	if len(nodes) > named+1 {
		nodes = append(nodes[:named], fmt.Sprintf("%d more", len(nodes)-named))
	}
	if len(nodes) > 0 {
		t.r.Notef("minato does not announce %s on %s: %s", f.Addr.Addr(), strings.Join(nodes, ", "), announce.NoAgent)
	}
}
