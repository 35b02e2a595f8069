package explain

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
)

// gateways finds the Gateways that a destination may mean.
type gateways struct {
	*World
	all *model.GatewayAPI
}

func (w *World) gateways() gateways { return gateways{w, &w.Snapshot.GatewayAPI} }

// own reports whether minato serves a Gateway, so that the calculation is that of its proxies.
func (a gateways) own(g *model.Gateway) bool { return g.Controller == model.GatewayController }

// reported returns the status that a controller has written, as far as it is worth quoting; never nil.
func (a gateways) reported(o model.ObjectRef) *model.Reported {
	if r, _ := a.all.Reported.Get(o); r != nil && !a.Planned {
		return r
	}
	return &model.Reported{}
}

// addresses returns the addresses and host names of a Gateway.
func (a gateways) addresses(g *model.Gateway) []string {
	all := slices.Clone(a.reported(g.Ref).Addresses)
	if s := a.Snapshot.Service(model.FrontOf(g.Ref.ObjectName)); s != nil && len(all) == 0 {
		for _, addr := range s.LoadBalancerAddrs {
			all = append(all, addr.String())
		}
	}
	return all
}

// GatewayAddresses returns the addresses and host names of a Gateway in a running cluster.
func GatewayAddresses(s *model.Snapshot, g *model.Gateway) []string {
	return (&World{Snapshot: s}).gateways().addresses(g)
}

// fronts reports whether a Service leads to the proxies of a Gateway.
func (a gateways) fronts(s *model.Service, g *model.Gateway) bool {
	if s.Name == model.FrontOf(g.Ref.ObjectName) || a.own(g) {
		return s.Name == model.FrontOf(g.Ref.ObjectName)
	}
	return slices.ContainsFunc(a.reported(g.Ref).Addresses, func(text string) bool {
		addr, _ := netip.ParseAddr(text)
		return slices.Contains(s.LoadBalancerAddrs, addr) || slices.Contains(s.ClusterIPs, addr) ||
			slices.Contains(s.LoadBalancerHosts, text) || text == a.nameOf(s.Name)
	})
}

// front returns the Service in front of a Gateway; nil if none is known.
func (a gateways) front(g *model.Gateway) *model.Service {
	if a.own(g) {
		return a.Snapshot.Service(model.FrontOf(g.Ref.ObjectName))
	}
	var found *model.Service
	for s := range a.Snapshot.Services() {
		listens := func(p model.Port) bool { return len(listenersAt(g, p.Port, p.Protocol)) > 0 }
		if a.fronts(s, g) && (found == nil || slices.ContainsFunc(s.Ports, listens)) {
			found = s
		}
	}
	return found
}

// where returns the served Gateways that pass a test.
func (a gateways) where(is func(*model.Gateway) bool) (all []*model.Gateway) {
	for g := range a.all.Gateways.Values() {
		if g.Served && is(g) {
			all = append(all, g)
		}
	}
	return all
}

// behind returns the Gateways that a Service leads to. Some implementations have one Service for all.
func (a gateways) behind(s *model.Service) []*model.Gateway {
	return a.where(func(g *model.Gateway) bool { return a.fronts(s, g) })
}

// at returns the Gateways that have an address or a host name.
func (a gateways) at(address string) []*model.Gateway {
	return a.where(func(g *model.Gateway) bool { return slices.Contains(a.addresses(g), address) })
}

// listenersAt returns the listeners of a port: the valid ones first, and then by how specific their hostnames are.
func listenersAt(g *model.Gateway, port uint16, p model.Protocol) []*model.Listener {
	all := slices.DeleteFunc(slices.Clone(g.AllListeners()),
		func(l *model.Listener) bool { return l.Port != port || l.Protocol.Transport() != p })
	slices.SortStableFunc(all, func(a, b *model.Listener) int {
		return cmp.Or(model.CompareBool(b.Valid, a.Valid), route.CompareHostnames(a.Hostname, b.Hostname))
	})
	return all
}

// listenerFor returns the listener that gets the connections for a host, or else an invalid one that was meant to; nil
// if there is none. In minato's proxies, an invalid listener keeps its hostname from a wider valid one.
func listenerFor(g *model.Gateway, port uint16, p model.Protocol, host string) (found *model.Listener) {
	keepsName := func(l *model.Listener) bool {
		return g.Controller == model.GatewayController && found.Protocol.Proxied() && l.Protocol.Proxied() &&
			(l.Protocol == model.ListenHTTP) == (found.Protocol == model.ListenHTTP) &&
			route.CompareHostnames(l.Hostname, found.Hostname) < 0
	}
	for _, l := range listenersAt(g, port, p) {
		if model.HostnameCovers(l.Hostname, host) && (found == nil || keepsName(l)) {
			found = l
		}
	}
	return found
}

// hasHost reports whether one of a route's own hostnames matches a host.
func hasHost(r *model.Route, host string) bool {
	return slices.ContainsFunc(r.Hostnames, func(h string) bool { return model.HostnameCovers(h, host) })
}

// How well a Gateway fits a destination, the best last.
const (
	fitsNot      = iota
	fitsAnyHost  // it has a route for every host at the port
	fitsName     // a listener or a route that asks for it has the host
	fitsListener // the same, and it has a listener for the port
	fitsRoute    // a route is attached there for the host
	fitsRule     // a rule of that route matches
)

func (a gateways) fit(g *model.Gateway, to destination) (fit int) {
	host := to.host()
	l := listenerFor(g, number(to.port), to.protocol, host)
	named := slices.ContainsFunc(g.AllListeners(),
		func(l *model.Listener) bool { return l.Hostname != "" && model.HostnameCovers(l.Hostname, host) })
	attached := false
	for _, r := range a.routesOf(g.Ref.ObjectName) {
		named = named || hasHost(r, host)
		attached = attached || l != nil && route.AttachedTo(r, l.Ref) && (len(r.Hostnames) == 0 || hasHost(r, host))
	}
	switch {
	case !named && attached:
		return fitsAnyHost
	case !named:
		return fitsNot
	case l == nil:
		return fitsName
	case !attached:
		return fitsListener
	case to.url != nil && l.Valid && a.routes("").ExplainGateway(g, l, to.url, to.grpc()).Rule != nil:
		return fitsRule
	}
	return fitsRoute
}

// routesOf returns the routes that ask for a Gateway, or for one of its ListenerSets.
func (a gateways) routesOf(g model.ObjectName) []*model.Route {
	if a.plans.children == nil {
		a.plans.children = map[model.ObjectName][]*model.Route{}
		for r := range a.all.Routes.Values() {
			for _, p := range r.Parents {
				if all := a.plans.children[p.Gateway]; len(all) == 0 || all[len(all)-1] != r {
					a.plans.children[p.Gateway] = append(all, r)
				}
			}
		}
	}
	return a.plans.children[g]
}

// ranked returns those of some Gateways that fit at least so well, the best first.
func (a gateways) ranked(some []*model.Gateway, to destination, least int) []*model.Gateway {
	fits := map[*model.Gateway]int{}
	for _, g := range some {
		fits[g] = a.fit(g, to)
	}
	some = slices.DeleteFunc(slices.Clone(some), func(g *model.Gateway) bool { return fits[g] < least })
	slices.SortStableFunc(some, func(g, h *model.Gateway) int { return cmp.Compare(fits[h], fits[g]) })
	return some
}

// byHost returns the Gateways that the host of a destination may mean, the best first.
func (a gateways) byHost(to destination, least int) []*model.Gateway {
	if to.name == "" || a.all.Gateways.Len() == 0 {
		return nil
	}
	return a.ranked(slices.Collect(a.all.Gateways.Values()), to, least)
}

// hasIngress reports whether an Ingress has rules for the host of a URL.
func (a gateways) hasIngress(to destination) bool {
	return len(a.classesWith(to)) > 0
}

// hostnames returns the hostnames of all routes, with a hint for each one that resembles a host.
func (a gateways) hostnames(host string) (all, hints []string) {
	for r := range a.all.Routes.Values() {
		for _, h := range r.Hostnames {
			if all = append(all, h); dns.Similar(h, host) || h == "*."+host {
				hints = append(hints, fmt.Sprintf("%s has the similar hostname %s", r.Ref, h))
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all), hints[:min(len(hints), maxAdvice)]
}

// host returns the name that the client sends as its server name or in the header Host.
func (d destination) host() string {
	if d.url != nil {
		return table.Hostname(d.url.Host)
	}
	return strings.TrimSuffix(d.name, ".")
}

// grpc reports whether the question names a GRPCRoute, so that the request is one of gRPC.
func (d destination) grpc() bool { return d.route != nil && d.route.Ref.Kind == model.KindGRPCRoute }

// addressless says why a Gateway has no address; empty if it has one, or if that is not known.
func (a gateways) addressless(g *model.Gateway) (why string, advice []string) {
	if len(a.addresses(g)) > 0 || a.Planned || a.Assumed[g.Ref].MadeUp {
		return "", nil
	}
	if s := a.front(g); s != nil {
		return a.pending(s)
	}
	if c, ok := a.reported(g.Ref).Conditions.Get(model.Programmed); ok && !c.True && c.Reason != pending {
		return "its controller reports " + c.String(), nil
	}
	return "no controller has given it one", []string{fmt.Sprintf("check that the controller %s runs",
		cmp.Or(g.Controller, "of class "+g.Class))}
}

func prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}

func listenerList(g *model.Gateway) string {
	var all []string
	for _, l := range g.AllListeners() {
		all = append(all, route.ListenerText(l))
	}
	return someOf(all)
}

// someOf lists texts, but only the first ones if there are many.
func someOf(all []string) string {
	if len(all) > maxAddrs {
		return fmt.Sprintf("%s and %d more", strings.Join(all[:maxAddrs], ", "), len(all)-maxAddrs)
	}
	return cmp.Or(strings.Join(all, ", "), "none")
}
