package cause

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/text/typo"
)

// Gateways looks up Gateways by host, address or Service.
type Gateways struct {
	*Cluster
	API *model.GatewayAPI
}

// Gateways returns the Gateway lookups for the cluster.
func (c *Cluster) Gateways() Gateways { return Gateways{c, &c.Snapshot.GatewayAPI} }

// IsManaged reports whether minato serves the Gateway. If so, the computed routing is exactly what its proxies do.
func (gw Gateways) IsManaged(g *model.Gateway) bool { return g.Controller == model.GatewayController }

// ReportedStatus returns the status that a controller has written for an object. It returns an empty status, never nil,
// if there is none or if the objects come from manifests.
func (gw Gateways) ReportedStatus(o model.ObjectRef) *model.ReportedStatus {
	if r, _ := gw.API.ReportedStatuses.Get(o); r != nil && !gw.FromManifests {
		return r
	}
	return &model.ReportedStatus{}
}

// Addresses returns the addresses and host names of a Gateway.
func (gw Gateways) Addresses(g *model.Gateway) []string {
	addrs := slices.Clone(gw.ReportedStatus(g.Ref).Addresses)
	if s := gw.Snapshot.Service(model.GatewayService(g.Ref.ObjectName)); s != nil && len(addrs) == 0 {
		addrs = append(addrs, model.Strings(ProxyServiceAddrs(s))...)
	}
	return addrs
}

// ProxyServiceAddrs returns the addresses of a Gateway, given its Service: the ClusterIPs for an internal Gateway, and
// otherwise the load balancer IPs.
func ProxyServiceAddrs(s *model.Service) []netip.Addr {
	if s.IsInternalGatewayService() {
		return s.ClusterIPs
	}
	return s.LoadBalancerAddrs
}

// GatewayAddresses returns the addresses and host names of a Gateway in a running cluster.
func GatewayAddresses(s *model.Snapshot, g *model.Gateway) []string {
	return New(explain.World{Snapshot: s}).Gateways().Addresses(g)
}

// isProxyServiceOf reports whether Service s exposes the proxies of Gateway g.
func (gw Gateways) isProxyServiceOf(s *model.Service, g *model.Gateway) bool {
	if s.Name == model.GatewayService(g.Ref.ObjectName) {
		return true
	}
	if gw.IsManaged(g) {
		return false
	}

	return slices.ContainsFunc(gw.ReportedStatus(g.Ref).Addresses, func(text string) bool {
		addr, _ := netip.ParseAddr(text)
		return slices.Contains(s.LoadBalancerAddrs, addr) || slices.Contains(s.ClusterIPs, addr) ||
			slices.Contains(s.LoadBalancerHosts, text) || text == gw.ServiceFQDN(s.Name)
	})
}

// ProxyService returns the Service that exposes a Gateway's proxies, or nil if none is known.
func (gw Gateways) ProxyService(g *model.Gateway) *model.Service {
	if gw.IsManaged(g) {
		return gw.Snapshot.Service(model.GatewayService(g.Ref.ObjectName))
	}

	// Several Services may share the Gateway's address. Prefer one that has the port of a listener.
	var proxySvc *model.Service
	for s := range gw.Snapshot.Services() {
		listens := func(p model.Port) bool { return len(ListenersOnPort(g, p.Port, p.Protocol)) > 0 }
		if gw.isProxyServiceOf(s, g) && (proxySvc == nil || slices.ContainsFunc(s.Ports, listens)) {
			proxySvc = s
		}
	}
	return proxySvc
}

// filterServed returns the Gateways that have Served set and for which keep returns true.
func (gw Gateways) filterServed(keep func(*model.Gateway) bool) (gateways []*model.Gateway) {
	for g := range gw.API.Gateways.Values() {
		if g.Served && keep(g) {
			gateways = append(gateways, g)
		}
	}
	return gateways
}

// ByProxyService returns the Gateways whose proxies are behind Service s. In some implementations, all Gateways share
// one Service.
func (gw Gateways) ByProxyService(s *model.Service) []*model.Gateway {
	return gw.filterServed(func(g *model.Gateway) bool { return gw.isProxyServiceOf(s, g) })
}

// ByAddress returns the Gateways that have the given IP address or host name.
func (gw Gateways) ByAddress(address string) []*model.Gateway {
	return gw.filterServed(func(g *model.Gateway) bool { return slices.Contains(gw.Addresses(g), address) })
}

// ListenersOnPort returns the listeners of a port: the valid ones first, and then by how specific their hostnames are.
func ListenersOnPort(g *model.Gateway, port uint16, p model.Protocol) []*model.Listener {
	listeners := slices.DeleteFunc(slices.Clone(g.AllListeners()),
		func(l *model.Listener) bool { return l.Port != port || l.Protocol.Transport() != p })
	slices.SortStableFunc(listeners, func(a, b *model.Listener) int {
		return cmp.Or(model.CompareBool(b.Valid, a.Valid), route.CompareHostnames(a.Hostname, b.Hostname))
	})
	return listeners
}

// FindListener returns the listener that receives connections for host on a port. If there is none, it returns an
// invalid listener that covers the host, or nil.
func (gw Gateways) FindListener(g *model.Gateway, port uint16, p model.Protocol, host string) *model.Listener {
	if p == model.TCP {
		if l := gw.RoutePlan("").GatewayPort(g.Ref.ObjectName, port).Listener(host); l != nil {
			return l.Spec
		}
	}
	for _, l := range ListenersOnPort(g, port, p) {
		if model.HostnameCovers(l.Hostname, host) {
			return l
		}
	}
	return nil
}

// RouteHasHost reports whether one of a route's own hostnames matches a host.
func RouteHasHost(r *model.Route, host string) bool {
	return slices.ContainsFunc(r.Hostnames, func(h string) bool { return model.HostnameCovers(h, host) })
}

// Scores of MatchScore: how well a Gateway matches a destination. A higher score is a better match.
const (
	MatchNone         = iota
	MatchAnyHost      // no hostname matches, but a route without hostnames is attached
	MatchHostname     // the hostname of a listener or a route matches
	matchListenerPort // in addition, a listener has the right port
	MatchRoute        // in addition, a route for the host is attached to that listener
	matchRule         // in addition, a rule of that route matches the request
)

// MatchScore rates how well a Gateway matches a destination. MatchNone is the lowest score.
func (gw Gateways) MatchScore(g *model.Gateway, to explain.Destination) (score int) {
	host := to.Host()
	l := gw.FindListener(g, explain.ParsePort(to.Port), to.Protocol, host)
	namesHost := slices.ContainsFunc(g.AllListeners(),
		func(l *model.Listener) bool { return l.Hostname != "" && model.HostnameCovers(l.Hostname, host) })
	attached := false
	for _, r := range gw.ChildRoutes(g.Ref.ObjectName) {
		namesHost = namesHost || RouteHasHost(r, host)
		attached = attached || (l != nil && route.IsAttached(r, l.Ref) && (len(r.Hostnames) == 0 || RouteHasHost(r, host)))
	}

	switch {
	case !namesHost && attached:
		return MatchAnyHost
	case !namesHost:
		return MatchNone
	case l == nil:
		return MatchHostname
	case !attached:
		return matchListenerPort
	case to.URL != nil && l.Valid && gw.RoutePlan("").ExplainGateway(g, l, to.URL, to.IsGRPC()).Rule != nil:
		return matchRule
	}
	return MatchRoute
}

// ChildRoutes returns the routes whose parentRefs name Gateway g or one of its ListenerSets.
func (gw Gateways) ChildRoutes(g model.ObjectName) []*model.Route {
	if gw.routesByGateway == nil {
		gw.routesByGateway = map[model.ObjectName][]*model.Route{}
		for r := range gw.API.Routes.Values() {
			for _, p := range r.Parents {
				// A route may name the same Gateway in several parentRefs, but is listed once.
				if routes := gw.routesByGateway[p.Gateway]; len(routes) == 0 || routes[len(routes)-1] != r {
					gw.routesByGateway[p.Gateway] = append(routes, r)
				}
			}
		}
	}
	return gw.routesByGateway[g]
}

// RankByMatch returns the gateways whose MatchScore for the destination is at least minScore, the best first.
func (gw Gateways) RankByMatch(gateways []*model.Gateway, to explain.Destination, minScore int) []*model.Gateway {
	scores := map[*model.Gateway]int{}
	for _, g := range gateways {
		scores[g] = gw.MatchScore(g, to)
	}

	gateways = slices.DeleteFunc(slices.Clone(gateways), func(g *model.Gateway) bool { return scores[g] < minScore })
	// On equal scores, internal Gateways come last, because a public name rarely means one of them.
	slices.SortStableFunc(gateways, func(g, h *model.Gateway) int {
		return cmp.Or(cmp.Compare(scores[h], scores[g]), model.CompareBool(g.IsInternal(), h.IsInternal()))
	})
	return gateways
}

// ByHost returns the Gateways that match the destination's host with at least minScore, the best match first.
func (gw Gateways) ByHost(to explain.Destination, minScore int) []*model.Gateway {
	if to.Name == "" || gw.API.Gateways.Len() == 0 {
		return nil
	}
	return gw.RankByMatch(slices.Collect(gw.API.Gateways.Values()), to, minScore)
}

// Hostnames returns the sorted hostnames of all routes, and a hint for each one that resembles host.
func (gw Gateways) Hostnames(host string) (hostnames, hints []string) {
	for r := range gw.API.Routes.Values() {
		for _, h := range r.Hostnames {
			hostnames = append(hostnames, h)
			if typo.IsSimilar(h, host) || h == "*."+host {
				hints = append(hints, fmt.Sprintf("%s has the similar hostname %s", r.Ref, h))
			}
		}
	}
	slices.Sort(hostnames)
	return slices.Compact(hostnames), hints[:min(len(hints), explain.MaxAdvice)]
}

// DiagnoseMissingAddress explains why a Gateway has no address. The reason is empty if it has one, or if that is not
// known.
func (gw Gateways) DiagnoseMissingAddress(g *model.Gateway) (reason string, advice []string) {
	if len(gw.Addresses(g)) > 0 || gw.FromManifests || gw.Assumptions[g.Ref].Synthesized {
		return "", nil
	}
	if s := gw.ProxyService(g); s != nil {
		return gw.LoadBalancers().DiagnosePending(s)
	}
	if c, ok := gw.ReportedStatus(g.Ref).Conditions.Get(model.Programmed); ok && !c.True && c.Reason != reasonPending {
		return "its controller reports " + c.String(), nil
	}
	return "no controller has given it one", []string{fmt.Sprintf("check that the controller %s runs",
		cmp.Or(g.Controller, "of class "+g.Class))}
}

// FormatListeners lists the listeners of a Gateway.
func FormatListeners(g *model.Gateway) string {
	var descriptions []string
	for _, l := range g.AllListeners() {
		descriptions = append(descriptions, route.DescribeListener(l))
	}
	return explain.SummarizeList(descriptions)
}

// UnmanagedGatewayAdvice tells the user how to run a query for a Gateway that this process does not serve.
func UnmanagedGatewayAdvice(g *model.Gateway) string {
	return fmt.Sprintf("its class %s belongs to %s: add --kubeconfig to follow its routes", g.Class, g.Controller)
}
