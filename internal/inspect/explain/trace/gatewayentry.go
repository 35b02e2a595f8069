package trace

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/lookup"
	"minato/internal/model"
)

// toGateway starts at the Gateway that the question names, or that its host means. It returns false if the connection
// must be followed from its name or address.
func (t *trace) toGateway() (done bool, err error) {
	a := t.Gateways()
	if t.to.Route != nil && (t.to.Gateway == nil || !t.to.Gateway.Served) {
		return t.toOrphans(), nil
	}
	if g := t.to.Gateway; g != nil {
		return true, t.enterGateway(g)
	}

	// With minato's own DNS at hand, the look-up decides. Other names than URLs and those from outside may be Services.
	if !t.APIOnly || t.to.Ingress != nil || t.to.Name == "" || t.inCluster() ||
		(t.to.URL == nil && t.from.Kind != explain.FromLAN) {
		return false, nil
	}

	least := cause.MatchHostname
	if t.FromManifests && t.from.Kind == explain.FromLAN && !t.ofServiceOnly() {
		least = cause.MatchAnyHost
	}

	meant := a.ByHost(t.to, least)
	resolved := a.ByAddress(t.to.Host())
	if len(resolved) == 0 && t.ResolveUpstream != nil && t.from.Kind == explain.FromLAN && len(meant) > 0 {
		addrs, _ := t.ResolveUpstream(t.to.Host()) // leadsToGateway reports a name without an address
		for _, addr := range addrs {
			resolved = append(resolved, a.ByAddress(addr.String())...)
		}
	}

	resolved = a.RankByMatch(resolved, t.to, cause.MatchNone)
	switch {
	case len(resolved) > 0 && (a.MatchScore(resolved[0], t.to) >= cause.MatchRoute || !t.hasIngress(t.to)):
		return true, t.enterGateway(resolved[0])
	case t.hasIngress(t.to), t.needsClusterDNS(meant):
		return false, nil
	case len(meant) > 0 && meant[0].Served:
		return true, t.enterGateway(meant[0])
	}
	return t.toOrphans(), nil
}

// needsClusterDNS reports whether a client in the cluster means an internal Gateway. No outside DNS leads there, so
// assuming that the name resolves would hide a missing or wrong ExternalName Service.
func (t *trace) needsClusterDNS(meant []*model.Gateway) bool {
	return len(meant) > 0 && meant[0].IsInternal() && t.from.Kind != explain.FromLAN
}

// inCluster reports whether the destination has a name that only the cluster's DNS can answer for.
func (t *trace) inCluster() bool {
	host := t.to.Host()
	return strings.HasSuffix(host, "."+t.Zone.Domain) || strings.HasSuffix(host, ".svc") || t.NamespaceFromFQDN(host) != ""
}

// ofServiceOnly reports whether the destination is the name of a Service, as the pods of the question's namespace
// write it.
func (t *trace) ofServiceOnly() bool { return lookup.IntendedService(t.World, t.to) != nil }

// nameToGateway continues at a Gateway if the name has no address, and a route has it.
func (t *trace) nameToGateway() error {
	unasked := t.r.Lookup.Resolver != "" && len(t.r.Lookup.Steps) == 0 // the client cannot reach its DNS
	if t.r.Verdict != explain.NoSuchName || t.r.Service != "" || unasked || t.inCluster() {
		return nil
	}

	least := cause.MatchHostname
	if t.from.Kind == explain.FromLAN && t.to.URL != nil && strings.Contains(t.to.Host(), ".") && !t.ofServiceOnly() {
		least = cause.MatchAnyHost
	}

	meant := t.Gateways().ByHost(t.to, least)
	before := *t.r
	if t.needsClusterDNS(meant) {
		t.r.Advise("to give %s this name, create an ExternalName Service for %s", meant[0].Ref,
			t.ServiceFQDN(model.GatewayService(meant[0].Ref.ObjectName)))
		return nil
	}

	t.r.Verdict = ""
	t.r.Reason = ""
	t.r.Advice = nil
	t.r.SetDiagnosis(model.Finding{})
	if len(meant) > 0 && meant[0].Served {
		return t.enterGateway(meant[0])
	}

	if len(meant) > 0 && meant[0].Controller != "" {
		*t.r = before
		t.r.FailLookup(model.ClassUnserved, "DNS has no address for %s, and minato serves no route for it", t.to.Host())
		t.r.Advice = []string{fmt.Sprintf("a route for %s names %s, and %s", t.to.Host(), meant[0].Ref,
			cause.UnmanagedGatewayAdvice(meant[0]))}
	} else if !t.toOrphans() {
		*t.r = before
	}
	return nil
}

// enterGateway follows a connection that is taken to arrive at a Gateway.
func (t *trace) enterGateway(g *model.Gateway) error {
	a := t.Gateways()
	port := explain.ParsePort(t.to.Port)
	t.to.Gateway = g
	if t.to.ProtocolGuessed && len(cause.ListenersOnPort(g, port, model.TCP)) == 0 &&
		len(cause.ListenersOnPort(g, port, model.UDP)) > 0 {
		t.to.Protocol, t.r.Protocol = model.UDP, model.UDP.String()
	}
	if port == 0 {
		return explain.InvalidQueryf("give the number of a port: %s has the listeners %s", g.Ref, cause.FormatListeners(g))
	}

	front := a.ProxyService(g)
	l := a.FindListener(g, port, t.to.Protocol, t.to.Host())
	byKernel := l != nil && !l.Protocol.IsProxied()
	if g.IsInternal() && front == nil && t.from.Kind == explain.FromLAN {
		t.r.Drop(model.AddressInternal, "%s has only a ClusterIP, which only pods and nodes can reach", g.Ref)
		adviseInternal(t.r)
		return nil
	}

	followed := front.IsInternalGatewayService() || (!t.FromManifests && (!t.APIOnly || byKernel))
	if a.IsManaged(g) && front != nil && len(cause.ProxyServiceAddrs(front)) > 0 && followed {
		addr := t.PickAddr(t.from.Origin, cause.ProxyServiceAddrs(front))
		if t.to.Name != "" {
			t.r.Notef("assuming that %s resolves to %s, the address of %s",
				t.to.Host(), addr, g.Ref)
		}
		return t.address(addr)
	}

	t.r.Verdict = explain.Delivered
	t.followGateway(g, port)
	if t.r.Verdict == explain.Delivered && !t.FromManifests {
		t.leadsToGateway(g, front)
	}
	return nil
}

func adviseInternal(r *explain.Result) {
	r.Advise("the parameter %s makes the Gateway internal; remove it, or attach the route to another Gateway too",
		model.InternalParameter)
}

// toPlannedGateway goes from the made-up Service of a Gateway straight to its listener, because manifests do not say
// where the proxies run.
func (t *trace) toPlannedGateway(s *model.Service, f model.Frontend) {
	t.r.Kind = "" // no kernel has chosen a backend
	t.r.Deliver("Service %s leads to its Gateway", s.Name)
	if !t.Brief {
		t.throughGateway(s, f)
	}
}

// leadsToGateway checks the way to a Gateway that the connection was not followed to. front may be nil.
func (t *trace) leadsToGateway(g *model.Gateway, front *model.Service) {
	a := t.Gateways()
	host := t.to.Host()
	addresses := a.Addresses(g)
	if why, advice := a.DiagnoseMissingAddress(g); why != "" {
		t.r.AddDoubt(model.AddressMissing.Findingf("%s has no address: %s", g.Ref, why), advice...)
		if !t.APIOnly {
			t.r.Drop(model.AddressMissing, "%s has no address: %s", g.Ref, why)
			t.r.SetRootCause(model.Finding{Fix: cmp.Or(advice...)})
			return
		}
	}

	if t.r.HTTP != nil && front != nil && !t.proxies(front) {
		return
	}

	t.r.Uncheckedf("the way from the client to %s: DNS, load balancer and firewalls", g.Ref)
	if t.to.Name == "" || t.ResolveUpstream == nil || t.from.Kind != explain.FromLAN || len(addresses) == 0 {
		return
	}

	_, notAddr := netip.ParseAddr(addresses[0])
	switch addrs, err := t.ResolveUpstream(host); {
	case err != nil:
	case len(addrs) == 0:
		t.r.AddDoubt(model.NameOutside.Findingf("DNS has no address for %s on this machine", host).
			Fixf("point %s at %s, in DNS or in /etc/hosts", host, addresses[0]))
	case notAddr == nil &&
		!slices.ContainsFunc(addrs, func(addr netip.Addr) bool { return slices.Contains(addresses, addr.String()) }):
		t.r.Notef("%s is %s on this machine, but %s has the address %s", host, explain.SummarizeAddrs(addrs), g.Ref,
			strings.Join(addresses, ", "))
	}
}

// throughGateway follows a connection on if the Service that has it belongs to a Gateway, and reports whether it does.
func (t *trace) throughGateway(s *model.Service, f model.Frontend) bool {
	a := t.Gateways()
	i := slices.IndexFunc(s.Ports, func(p model.Port) bool { return p.Name == f.PortName && p.Protocol == f.Protocol })
	all := a.ByProxyService(s)
	if len(all) == 0 || i < 0 {
		return false
	}

	to := t.to
	to.Port = fmt.Sprint(s.Ports[i].Port)
	g := t.chooseGateway(all, to)

	// one program serves both APIs
	if t.Ingresses().IsProxyService(s) && a.MatchScore(g, to) < cause.MatchRoute && t.hasIngress(to) {
		return false
	}

	port := s.Ports[i].Port
	target := explain.ParsePort(s.Ports[i].TargetPort)
	if !a.IsManaged(g) &&
		len(cause.ListenersOnPort(g, port, f.Protocol)) == 0 {
		// The listeners of some implementations have the ports of their pods, which the Service may give by name.
		for b := range s.Backends(f.PortName, f.Protocol) {
			target = b.Addr.Port()
		}
		if len(cause.ListenersOnPort(g, target, f.Protocol)) == 0 && to.URL == nil {
			return false
		} else if len(cause.ListenersOnPort(g, target, f.Protocol)) > 0 {
			port = target
		}
	}

	t.followGateway(g, port)
	return true
}

func (t *trace) chooseGateway(all []*model.Gateway, to explain.Destination) *model.Gateway {
	if slices.Contains(all, t.to.Gateway) {
		return t.to.Gateway
	}
	return t.Gateways().RankByMatch(all, to, cause.MatchNone)[0]
}

// besideService explains an address of a Gateway at which no Service has the port.
func (t *trace) besideService() (done bool) {
	a := t.Gateways()
	at := t.r.Addr
	all := a.ByAddress(at.Addr().String())
	s := t.ServiceByAddr(at.Addr())
	if s != nil {
		all = a.ByProxyService(s)
	}
	if len(all) == 0 || t.hops > 0 {
		return false
	}

	g := t.chooseGateway(all, t.to)
	listens := len(cause.ListenersOnPort(g, at.Port(), t.to.Protocol)) > 0
	switch {
	case s == nil && !listens && t.Snapshot.NodeByAddr(at.Addr()) != nil:
		return false
	case s == nil: // a load balancer outside the cluster, or proxies in the network of the nodes
		t.r.Verdict = explain.Delivered
		t.followGateway(g, at.Port())
		t.r.Uncheckedf("the way from the client to %s: no Service has its address", g.Ref)
		return true
	}

	t.unserved()
	if t.r.Verdict == explain.Delivered {
		return true
	}

	asked := *t.r
	t.r.Verdict = explain.Delivered
	t.r.Advice = nil
	t.r.SetDiagnosis(model.Finding{})
	t.followGateway(g, at.Port())
	if t.r.Gateway.HasListener {
		t.r.Reason = asked.Reason
		t.r.Advice = asked.Advice
		t.r.HTTP = nil
		t.r.SetDiagnosis(asked.Diagnosis())
	}

	t.r.Verdict = asked.Verdict // no program gets the connection, so none can refuse it
	return true
}

// noteOtherRoutes notes the Gateways and Ingresses that have the host too, and that the connection does not go to.
func (t *trace) noteOtherRoutes() {
	a := t.Gateways()
	if (t.r.Gateway == nil && t.r.HTTP == nil && t.r.Service != "") || a.All.Gateways.Len() == 0 {
		return
	}

	for i, g := range a.ByHost(t.to, cause.MatchRoute) {
		if i < explain.MaxAdvice && (t.r.Gateway == nil || t.r.Gateway.Name != g.Ref.ObjectName.String()) {
			at := strings.Join(a.Addresses(g), ", ")
			t.r.Notef("%s has a route for %s too%s, and the address of the name decides: "+
				"`minato explain gateway/%s=URL` asks it", g.Ref, t.to.Host(), model.PrefixIfNotEmpty(", at ", at),
				g.Ref.ObjectName)
		}
	}

	if t.r.Gateway != nil && t.hasIngress(t.to) {
		t.r.Notef("an Ingress has rules for %s too, and the address of the name decides", t.to.Host())
	}
}

// hasIngress reports whether an Ingress has rules for the host of a URL.
func (t *trace) hasIngress(to explain.Destination) bool {
	return len(t.Ingresses().ClassesServingHost(to)) > 0
}

// missingRoute says for which host no rule was found, so that a caller can look for it among what was not read.
func (t *trace) missingRoute() {
	if t.r.Code != model.RouteMissing {
		return
	}
	t.r.Object = model.ObjectRef{Kind: "host", ObjectName: model.ObjectName{Name: t.to.Host()}}
	if kinds := t.ThirdParty.UnreadRoutes; len(kinds) > 0 {
		t.r.RecordUnknown(model.UncheckedObject.Findingf("this account may not list %s, which may have a route", kinds[0]).
			Fixf("use an account that may, or try --probe"))
	}
}
