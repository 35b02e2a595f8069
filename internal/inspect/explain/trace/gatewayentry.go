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

// startAtGateway starts the trace at the Gateway that the query names, or that serves the query's host. It returns
// false if the connection must be traced from its name or address instead.
func (t *trace) startAtGateway() (done bool, err error) {
	gateways := t.Gateways()
	if t.to.Route != nil && (t.to.Gateway == nil || !t.to.Gateway.Served) {
		return t.failIfRoutesOrphaned(), nil
	}
	if g := t.to.Gateway; g != nil {
		return true, t.enterGateway(g)
	}

	// Resolve the name as usual if minato's DNS is available, or if the name may belong to an Ingress or a Service.
	mayBeService := t.to.URL == nil && t.from.Kind != explain.FromLAN
	if !t.APIOnly || t.to.Ingress != nil || t.to.Name == "" || t.hasClusterLocalName() || mayBeService {
		return false, nil
	}

	// Manifests do not say where a name points. For an external client, also consider Gateways that accept any host.
	minMatch := cause.MatchHostname
	if t.FromManifests && t.from.Kind == explain.FromLAN && !t.destinationIsServiceName() {
		minMatch = cause.MatchAnyHost
	}

	// Find Gateways in two ways: by the hostnames of their listeners and routes, and by the address of the host.
	byHost := gateways.ByHost(t.to, minMatch)
	byAddress := gateways.ByAddress(t.to.Host())
	if len(byAddress) == 0 && t.ResolveUpstream != nil && t.from.Kind == explain.FromLAN && len(byHost) > 0 {
		addrs, _ := t.ResolveUpstream(t.to.Host()) // a failed lookup is reported later
		for _, addr := range addrs {
			byAddress = append(byAddress, gateways.ByAddress(addr.String())...)
		}
	}

	byAddress = gateways.RankByMatch(byAddress, t.to, cause.MatchNone)
	// Prefer the Gateway to whose address the host points, unless it has no route for the host and an Ingress does.
	switch {
	case len(byAddress) > 0 && (gateways.MatchScore(byAddress[0], t.to) >= cause.MatchRoute || !t.hasIngressForHost(t.to)):
		return true, t.enterGateway(byAddress[0])
	case t.hasIngressForHost(t.to), t.targetsInternalGateway(byHost):
		return false, nil
	case len(byHost) > 0 && byHost[0].Served:
		return true, t.enterGateway(byHost[0])
	}
	return t.failIfRoutesOrphaned(), nil
}

// targetsInternalGateway reports whether the client is in the cluster and the best candidate has only a ClusterIP. A
// name reaches such a Gateway only through an ExternalName Service, so the trace must really look the name up.
func (t *trace) targetsInternalGateway(candidates []*model.Gateway) bool {
	return len(candidates) > 0 && candidates[0].IsInternal() && t.from.Kind != explain.FromLAN
}

// hasClusterLocalName reports whether the destination has a name that only the cluster's DNS can answer for.
func (t *trace) hasClusterLocalName() bool {
	host := t.to.Host()
	return strings.HasSuffix(host, "."+t.Zone.Domain) || strings.HasSuffix(host, ".svc") || t.NamespaceFromFQDN(host) != ""
}

// destinationIsServiceName reports whether the destination is the name of a Service, as seen from the query's
// namespace.
func (t *trace) destinationIsServiceName() bool { return lookup.IntendedService(t.World, t.to) != nil }

// fallBackToGateway handles a host name that DNS does not know. If a Gateway has a route for that host, the trace
// continues at the Gateway, or explains why it cannot.
func (t *trace) fallBackToGateway() error {
	r := t.result
	dnsUnreachable := r.Lookup.Resolver != "" && len(r.Lookup.Steps) == 0
	nameUnknownToDNS := r.Verdict == explain.NoSuchName && r.Service == "" && !dnsUnreachable
	if !nameUnknownToDNS || t.hasClusterLocalName() {
		return nil
	}

	minMatch := cause.MatchHostname
	isExternalRequest := t.from.Kind == explain.FromLAN && t.to.URL != nil && strings.Contains(t.to.Host(), ".")
	if isExternalRequest && !t.destinationIsServiceName() {
		minMatch = cause.MatchAnyHost
	}

	candidates := t.Gateways().ByHost(t.to, minMatch)
	switch {
	case t.targetsInternalGateway(candidates):
		r.Advise("to give %s this name, create an ExternalName Service for %s", candidates[0].Ref,
			t.ServiceFQDN(model.GatewayService(candidates[0].Ref.ObjectName)))
	case len(candidates) > 0 && candidates[0].Served:
		clearVerdict(r)
		return t.enterGateway(candidates[0])
	case len(candidates) > 0 && candidates[0].Controller != "": // the Gateway belongs to another controller
		r.FailLookup(model.ClassUnserved, "DNS has no address for %s, and minato serves no route for it", t.to.Host())
		r.Advice = []string{fmt.Sprintf("a route for %s names %s, and %s", t.to.Host(), candidates[0].Ref,
			cause.UnmanagedGatewayAdvice(candidates[0]))}
	default:
		// Blame a route that is attached to no Gateway, if there is one. Otherwise keep the DNS failure.
		dnsFailure := *r
		clearVerdict(r)
		if !t.failIfRoutesOrphaned() {
			*r = dnsFailure
		}
	}
	return nil
}

// clearVerdict removes the verdict of a result, along with its advice and diagnosis.
func clearVerdict(r *explain.Result) {
	r.Verdict = ""
	r.Reason = ""
	r.Advice = nil
	r.SetDiagnosis(model.Finding{})
}

// enterGateway traces a connection that is assumed to reach Gateway g. Where possible, it starts at the address of the
// Gateway's Service.
func (t *trace) enterGateway(g *model.Gateway) error {
	gateways := t.Gateways()
	port := explain.ParsePort(t.to.Port)
	t.to.Gateway = g
	if t.to.ProtocolGuessed && listensOnlyOnUDP(g, port) {
		t.to.Protocol = model.UDP
		t.result.Protocol = model.UDP.String()
	}
	if port == 0 {
		return explain.InvalidQueryf("give the number of a port: %s has the listeners %s", g.Ref, cause.FormatListeners(g))
	}

	proxySvc := gateways.ProxyService(g)
	listener := gateways.FindListener(g, port, t.to.Protocol, t.to.Host())
	byKernel := listener != nil && !listener.Protocol.IsProxied()
	if g.IsInternal() && proxySvc == nil && t.from.Kind == explain.FromLAN {
		t.result.Drop(model.AddressInternal, "%s has only a ClusterIP, which only pods and nodes can reach", g.Ref)
		adviseInternalGateway(t.result)
		return nil
	}

	// Start at the address of the Gateway's Service if explain can trace the path from there to the listener.
	followService := proxySvc.IsInternalGatewayService() || (!t.FromManifests && (!t.APIOnly || byKernel))
	if gateways.IsManaged(g) && proxySvc != nil && len(cause.ProxyServiceAddrs(proxySvc)) > 0 && followService {
		addr := t.PickAddr(t.from.Origin, cause.ProxyServiceAddrs(proxySvc))
		if t.to.Name != "" {
			t.result.Notef("assuming that %s resolves to %s, the address of %s",
				t.to.Host(), addr, g.Ref)
		}
		return t.followAddress(addr)
	}

	// Otherwise assume that the connection arrives, and check the path to the Gateway separately.
	t.result.Verdict = explain.Delivered
	t.followGateway(g, port)
	if t.result.Verdict == explain.Delivered && !t.FromManifests {
		t.checkPathToGateway(g, proxySvc)
	}
	return nil
}

func listensOnlyOnUDP(g *model.Gateway, port uint16) bool {
	return len(cause.ListenersOnPort(g, port, model.TCP)) == 0 && len(cause.ListenersOnPort(g, port, model.UDP)) > 0
}

func adviseInternalGateway(r *explain.Result) {
	r.Advise("the parameter %s makes the Gateway internal; remove it, or attach the route to another Gateway too",
		model.InternalParameter)
}

// followManifestGateway goes from a Gateway's Service straight to its listener. Manifests do not say where the proxies
// run, so no backend of the Service can be selected.
func (t *trace) followManifestGateway(s *model.Service, f model.Frontend) {
	t.result.FrontendKind = "" // the connection passes no frontend
	t.result.Deliver("Service %s leads to its Gateway", s.Name)
	if !t.BulkMode {
		t.followGatewayService(s, f)
	}
}

// checkPathToGateway checks the address, the proxy pods and the DNS name of a Gateway, for a trace that started
// directly at the Gateway. proxySvc may be nil.
func (t *trace) checkPathToGateway(g *model.Gateway, proxySvc *model.Service) {
	gateways := t.Gateways()
	host := t.to.Host()
	addresses := gateways.Addresses(g)
	if why, advice := gateways.DiagnoseMissingAddress(g); why != "" {
		t.result.AddDoubt(model.AddressMissing.Findingf("%s has no address: %s", g.Ref, why), advice...)
		if !t.APIOnly {
			t.result.Drop(model.AddressMissing, "%s has no address: %s", g.Ref, why)
			t.result.SetRootCause(model.Finding{Fix: cmp.Or(advice...)})
			return
		}
	}

	if t.result.HTTP != nil && proxySvc != nil && !t.recordProxyPods(proxySvc) {
		return
	}

	t.result.Uncheckedf("the path from the client to %s: DNS, load balancer and firewalls", g.Ref)
	if t.to.Name == "" || t.ResolveUpstream == nil || t.from.Kind != explain.FromLAN || len(addresses) == 0 {
		return
	}

	// The Gateway's first address may be a host name, which cannot be compared with the DNS answer.
	_, parseErr := netip.ParseAddr(addresses[0])
	isGatewayAddr := func(addr netip.Addr) bool { return slices.Contains(addresses, addr.String()) }
	addrs, err := t.ResolveUpstream(host)
	switch {
	case err != nil:
	case len(addrs) == 0:
		t.result.AddDoubt(model.NameOutside.Findingf("DNS has no address for %s on this machine", host).
			Fixf("point %s at %s, in DNS or in /etc/hosts", host, addresses[0]))
	case parseErr == nil && !slices.ContainsFunc(addrs, isGatewayAddr):
		t.result.Notef("%s is %s on this machine, but %s has the address %s", host, explain.SummarizeAddrs(addrs), g.Ref,
			strings.Join(addresses, ", "))
	}
}

// followGatewayService continues at a Gateway if the Service belongs to one, and reports whether it did.
func (t *trace) followGatewayService(svc *model.Service, f model.Frontend) bool {
	gateways := t.Gateways()
	i := slices.IndexFunc(svc.Ports, func(p model.Port) bool { return p.Name == f.PortName && p.Protocol == f.Protocol })
	candidates := gateways.ByProxyService(svc)
	if len(candidates) == 0 || i < 0 {
		return false
	}

	to := t.to
	to.Port = fmt.Sprint(svc.Ports[i].Port)
	g := t.chooseGateway(candidates, to)

	// One proxy may serve both Ingresses and Gateways. If only an Ingress has rules for the host, follow the Ingress.
	if t.Ingresses().IsProxyService(svc) && gateways.MatchScore(g, to) < cause.MatchRoute && t.hasIngressForHost(to) {
		return false
	}

	port := svc.Ports[i].Port
	target := explain.ParsePort(svc.Ports[i].TargetPort)
	if !gateways.IsManaged(g) && len(cause.ListenersOnPort(g, port, f.Protocol)) == 0 {
		// Some implementations match listeners by the Service's targetPort. That may be a name, so read the number from the
		// endpoints.
		for b := range svc.Backends(f.PortName, f.Protocol) {
			target = b.Addr.Port()
		}
		if len(cause.ListenersOnPort(g, target, f.Protocol)) > 0 {
			port = target
		} else if to.URL == nil {
			return false
		}
	}

	t.followGateway(g, port)
	return true
}

// chooseGateway returns the candidate that the query names, or else the one that matches the destination best.
func (t *trace) chooseGateway(candidates []*model.Gateway, to explain.Destination) *model.Gateway {
	if slices.Contains(candidates, t.to.Gateway) {
		return t.to.Gateway
	}
	return t.Gateways().RankByMatch(candidates, to, cause.MatchNone)[0]
}

// followGatewayAddress handles a connection to a Gateway's address at a port that no Service has. It returns false if
// the address is not a Gateway's.
func (t *trace) followGatewayAddress() (done bool) {
	gateways := t.Gateways()
	addr := t.result.Addr
	candidates := gateways.ByAddress(addr.Addr().String())
	svc := t.ServiceByAddr(addr.Addr())
	if svc != nil {
		candidates = gateways.ByProxyService(svc)
	}
	if len(candidates) == 0 || t.hopCount > 0 {
		return false
	}

	g := t.chooseGateway(candidates, t.to)
	listens := len(cause.ListenersOnPort(g, addr.Port(), t.to.Protocol)) > 0
	switch {
	case svc == nil && !listens && t.Snapshot.NodeByAddr(addr.Addr()) != nil:
		return false
	case svc == nil: // an external load balancer, or hostNetwork proxies
		t.result.Verdict = explain.Delivered
		t.followGateway(g, addr.Port())
		t.result.Uncheckedf("the path from the client to %s: no Service has its address", g.Ref)
		return true
	}

	t.followWithoutFrontend()
	if t.result.Verdict == explain.Delivered {
		return true
	}

	// The connection fails at the Service's address. A missing or invalid listener may be the cause, so check the Gateway
	// as if the connection had arrived. If the listener is fine, restore the original diagnosis.
	original := *t.result
	t.result.Verdict = explain.Delivered
	t.result.Advice = nil
	t.result.SetDiagnosis(model.Finding{})
	t.followGateway(g, addr.Port())
	if t.result.Gateway.HasListener {
		t.result.Reason = original.Reason
		t.result.Advice = original.Advice
		t.result.HTTP = nil
		t.result.SetDiagnosis(original.Diagnosis())
	}

	t.result.Verdict = original.Verdict // the packets still fail at the Service's address
	return true
}

// noteOtherRoutes notes the Gateways and Ingresses that also serve the host, but that the connection does not reach.
func (t *trace) noteOtherRoutes() {
	gateways := t.Gateways()
	if (t.result.Gateway == nil && t.result.HTTP == nil && t.result.Service != "") || gateways.API.Gateways.Len() == 0 {
		return
	}

	for i, g := range gateways.ByHost(t.to, cause.MatchRoute) {
		if i < explain.MaxAdvice && (t.result.Gateway == nil || t.result.Gateway.Name != g.Ref.ObjectName.String()) {
			addresses := strings.Join(gateways.Addresses(g), ", ")
			t.result.Notef("%s has a route for %s too%s, and the address of the name decides: "+
				"`minato explain gateway/%s=URL` asks it", g.Ref, t.to.Host(), model.PrefixIfNotEmpty(", at ", addresses),
				g.Ref.ObjectName)
		}
	}

	if t.result.Gateway != nil && t.hasIngressForHost(t.to) {
		t.result.Notef("an Ingress has rules for %s too, and the address of the name decides", t.to.Host())
	}
}

// hasIngressForHost reports whether an Ingress has rules for the host of a URL.
func (t *trace) hasIngressForHost(to explain.Destination) bool {
	return len(t.Ingresses().ClassesServingHost(to)) > 0
}

// recordUnroutedHost stores the host in Result.ObjectAtFault if no Ingress or route matches the request. The caller can
// then search for the host in objects that were not read.
func (t *trace) recordUnroutedHost() {
	if t.result.Code != model.RouteMissing {
		return
	}

	t.result.ObjectAtFault = model.ObjectRef{Kind: "host", ObjectName: model.ObjectName{Name: t.to.Host()}}
	if kinds := t.ThirdParty.UnreadRoutes; len(kinds) > 0 {
		t.result.RecordMissingFact(model.UncheckedObject.Findingf("this account may not list %s, which may have a route",
			kinds[0]).
			Fixf("use an account that may, or try --probe"))
	}
}
