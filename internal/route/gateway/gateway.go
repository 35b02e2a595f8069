// Package gateway compiles Gateways and their attached routes into ports of the route table. Package source/gateway has
// judged them before, so nothing is refused here.
//
// A changed route costs the hosts that it names, and a changed Gateway its listeners.
//
// The files, in reading order:
//
//	gateway.go  follows changes, and puts listeners into ports
//	host.go     orders the rules of a host
//	rule.go     compiles the rules of a route
package gateway

import (
	"cmp"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Compiled has the ports of all Gateways. It is immutable. New and Next make one.
type Compiled struct {
	api             model.GatewayAPI
	hostsByListener table.Map[model.ListenerRef, table.HostMap[*table.Host]]
	placements      table.Map[model.ListenerRef, listenerPlacement] // those that are in a port
	ports           model.OrderedMap[portKey, *table.Port]
}

// portKey is a port at the address of a Gateway.
type portKey struct {
	gateway model.ObjectName
	number  uint16
}

// listenerPlacement is a listener with its port.
type listenerPlacement struct {
	port     portKey
	listener *model.Listener
}

// New returns the result for a snapshot without objects.
func New() *Compiled {
	return &Compiled{
		api: model.EmptySnapshot().GatewayAPI,
		ports: model.NewOrderedMap[portKey, *table.Port](func(a, b portKey) int {
			return cmp.Or(a.gateway.Compare(b.gateway), cmp.Compare(a.number, b.number))
		}),
	}
}

// Changes has the rules that have come and gone with a snapshot.
type Changes struct{ Added, Removed []*table.Rule }

// Next compiles the next state. It returns c itself if no Gateway and no route has changed.
func (c *Compiled) Next(api *model.GatewayAPI) (*Compiled, Changes) {
	n := *c
	edits := hostEdits{}
	n.api = *api
	var gateways []model.ObjectName
	routes := map[model.ObjectRef]struct{}{}
	api.Routes.Diff(c.api.Routes, func(ref model.ObjectRef, _, _ *model.Route) { routes[ref] = struct{}{} })
	api.Gateways.Diff(c.api.Gateways, func(name model.ObjectName, old, now *model.Gateway) {
		gateways = append(gateways, name)
		if old != nil && now != nil && !sameBackendSettings(old, now) {
			c.collectRoutes(old, routes)
		}
	})

	if len(gateways)+len(routes) == 0 {
		return c, Changes{}
	}

	for ref := range routes {
		edits.removeRoute(c.api.Route(ref))
		edits.addRoute(api.Route(ref), api)
	}

	var changes Changes
	stale := map[model.ListenerRef]struct{}{}
	for key, edit := range edits {
		n.applyHostEdit(key, edit, &changes)
		stale[key.listener] = struct{}{}
	}

	for _, name := range gateways {
		n.replaceGateway(c.api.Gateway(name), api.Gateway(name))
	}

	for ref := range stale {
		if at, ok := n.placements.Get(ref); ok {
			port := *n.Port(at.port.gateway, at.port.number)
			n.addListener(&port, at.listener)
			n.ports = n.ports.Set(at.port, &port)
		}
	}
	return &n, changes
}

// sameBackendSettings reports whether the rules of a Gateway's routes stay as they are.
func sameBackendSettings(old, now *model.Gateway) bool {
	return old.ClientCertificate == now.ClientCertificate &&
		old.Parameters.BackendTimeouts() == now.Parameters.BackendTimeouts()
}

// collectRoutes adds the routes that have rules in a Gateway.
func (c *Compiled) collectRoutes(g *model.Gateway, routes map[model.ObjectRef]struct{}) {
	for _, l := range g.AllListeners() {
		hosts, _ := c.hostsByListener.Get(l.Ref)
		for h := range hosts.All() {
			for _, r := range h.Rules.All() {
				routes[r.Source] = struct{}{}
			}
			for _, r := range h.Streams {
				routes[r.Source] = struct{}{}
			}
		}
	}
}

// replaceGateway builds the ports of a Gateway anew. old or now may be nil.
func (c *Compiled) replaceGateway(old, now *model.Gateway) {
	if old != nil {
		for _, p := range old.Ports {
			c.ports = c.ports.Delete(portKey{old.Ref.ObjectName, p.Number})
		}
		for _, l := range old.AllListeners() {
			// A ListenerSet may have moved to a Gateway that was built before this one.
			if at, _ := c.placements.Get(l.Ref); at.port.gateway == old.Ref.ObjectName {
				c.placements = c.placements.Delete(l.Ref)
			}
		}
	}

	if now == nil {
		return
	}

	listeners := now.AllListeners()
	for _, p := range now.Ports {
		if !p.Proxied {
			continue
		}

		name := portKey{now.Ref.ObjectName, p.Number}
		port := &table.Port{
			Number:     p.TargetPort,
			Owner:      name.gateway,
			Public:     p.Number,
			Controller: now.Parameters,
			HTTP3:      p.HTTP3,
			TLS:        true,
		} // see Uncertified

		for _, l := range listeners {
			if l.Port == p.Number && l.Protocol.IsProxied() && l.Valid {
				c.addListener(port, l)
				c.placements = c.placements.Set(l.Ref, listenerPlacement{name, l})
			}
		}

		for _, l := range listeners {
			reserveHostname(port, l)
		}
		c.ports = c.ports.Set(name, port)
	}
}

// reserveHostname gives an invalid listener a place without routes. Otherwise a wider listener, perhaps of another namespace,
// would get its requests.
func reserveHostname(port *table.Port, l *model.Listener) {
	fits := l.Port == port.Public && l.Protocol.IsProxied() && (l.Protocol != model.ListenHTTP) == port.TLS
	if fits && port.Listeners.Get(hostPattern(l.Hostname)) == nil {
		port.Listeners = port.Listeners.With(hostPattern(l.Hostname), &table.Listener{Spec: l})
	}
}

// addListener puts a listener with its present hosts into a port that nobody else has yet.
func (c *Compiled) addListener(port *table.Port, l *model.Listener) {
	hosts, _ := c.hostsByListener.Get(l.Ref)
	port.Listeners = port.Listeners.With(hostPattern(l.Hostname), &table.Listener{Hosts: hosts, Spec: l})
	port.TLS = l.Protocol != model.ListenHTTP
	port.HasPassthrough = port.HasPassthrough || l.Protocol == model.ListenTLS
}

func hostPattern(hostname string) table.HostPattern {
	return table.HostPattern{Name: hostname, MultiLabel: true}
}

// Port returns a port of a Gateway by the number that clients use; nil if no valid listener of the proxy has it. Its
// Number is 0 while it has no target port.
func (c *Compiled) Port(gateway model.ObjectName, number uint16) *table.Port {
	p, _ := c.ports.Get(portKey{gateway, number})
	return p
}

// AddPorts returns a table with the ports that have a target, in place of those of an older state.
func (c *Compiled) AddPorts(t table.Table, older *Compiled) table.Table {
	var added []*table.Port
	c.ports.Diff(older.ports, func(_ portKey, old, now *table.Port) {
		if old != nil && old.Number != 0 {
			t = t.Without(old.Number)
		}
		if now != nil && now.Number != 0 {
			added = append(added, now)
		}
	})
	for _, p := range added {
		t = t.With(p)
	}
	return t
}
