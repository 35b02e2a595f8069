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
	of        model.GatewayAPI
	hosts     table.Map[model.ListenerRef, table.HostMap[*table.Host]]
	listeners table.Map[model.ListenerRef, placement] // those that are in a port
	ports     model.OrderedMap[portName, *table.Port]
}

// portName is a port at the address of a Gateway.
type portName struct {
	gateway model.ObjectName
	number  uint16
}

// placement is a listener with its port.
type placement struct {
	port     portName
	listener *model.Listener
}

// New returns the result for a snapshot without objects.
func New() *Compiled {
	return &Compiled{
		of: model.EmptySnapshot().GatewayAPI,
		ports: model.NewOrderedMap[portName, *table.Port](func(a, b portName) int {
			return cmp.Or(a.gateway.Compare(b.gateway), cmp.Compare(a.number, b.number))
		}),
	}
}

// Changes has the rules that have come and gone with a snapshot.
type Changes struct{ Added, Removed []*table.Rule }

// Next compiles the next state. It returns c itself if no Gateway and no route has changed.
func (c *Compiled) Next(api *model.GatewayAPI) (*Compiled, Changes) {
	n := *c
	edits := edits{}
	n.of = *api
	var gateways []model.ObjectName
	routes := map[model.ObjectRef]struct{}{}
	api.Routes.Diff(c.of.Routes, func(ref model.ObjectRef, _, _ *model.Route) { routes[ref] = struct{}{} })
	api.Gateways.Diff(c.of.Gateways, func(name model.ObjectName, old, now *model.Gateway) {
		gateways = append(gateways, name)
		if old != nil && now != nil && !sameForRules(old, now) {
			c.addRoutesOf(old, routes)
		}
	})

	if len(gateways)+len(routes) == 0 {
		return c, Changes{}
	}

	for ref := range routes {
		edits.remove(c.of.Route(ref))
		edits.add(api.Route(ref), api)
	}

	var changes Changes
	stale := map[model.ListenerRef]struct{}{}
	for key, edit := range edits {
		n.editHost(key, edit, &changes)
		stale[key.listener] = struct{}{}
	}

	for _, name := range gateways {
		n.replaceGateway(c.of.Gateway(name), api.Gateway(name))
	}

	for ref := range stale {
		if at, ok := n.listeners.Get(ref); ok {
			port := *n.Port(at.port.gateway, at.port.number)
			n.addListener(&port, at.listener)
			n.ports = n.ports.Set(at.port, &port)
		}
	}
	return &n, changes
}

// sameForRules reports whether the rules of a Gateway's routes stay as they are.
func sameForRules(old, now *model.Gateway) bool {
	return old.ClientCertificate == now.ClientCertificate &&
		old.Parameters.BackendTimeouts() == now.Parameters.BackendTimeouts()
}

// addRoutesOf adds the routes that have rules in a Gateway.
func (c *Compiled) addRoutesOf(g *model.Gateway, routes map[model.ObjectRef]struct{}) {
	for _, l := range g.AllListeners() {
		hosts, _ := c.hosts.Get(l.Ref)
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
			c.ports = c.ports.Delete(portName{old.Ref.ObjectName, p.Number})
		}
		for _, l := range old.AllListeners() {
			// A ListenerSet may have moved to a Gateway that was built before this one.
			if at, _ := c.listeners.Get(l.Ref); at.port.gateway == old.Ref.ObjectName {
				c.listeners = c.listeners.Delete(l.Ref)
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

		name := portName{now.Ref.ObjectName, p.Number}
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
				c.listeners = c.listeners.Set(l.Ref, placement{name, l})
			}
		}

		for _, l := range listeners {
			keepName(port, l)
		}
		c.ports = c.ports.Set(name, port)
	}
}

// keepName gives an invalid listener a place without routes. Otherwise a wider listener, perhaps of another namespace,
// would get its requests.
func keepName(port *table.Port, l *model.Listener) {
	fits := l.Port == port.Public && l.Protocol.IsProxied() && (l.Protocol != model.ListenHTTP) == port.TLS
	if fits && port.Listeners.Get(pattern(l.Hostname)) == nil {
		port.Listeners = port.Listeners.With(pattern(l.Hostname), &table.Listener{Spec: l})
	}
}

// addListener puts a listener with its present hosts into a port that nobody else has yet.
func (c *Compiled) addListener(port *table.Port, l *model.Listener) {
	hosts, _ := c.hosts.Get(l.Ref)
	port.Listeners = port.Listeners.With(pattern(l.Hostname), &table.Listener{Hosts: hosts, Spec: l})
	port.TLS = l.Protocol != model.ListenHTTP
	port.HasPassthrough = port.HasPassthrough || l.Protocol == model.ListenTLS
}

func pattern(hostname string) table.HostPattern {
	return table.HostPattern{Name: hostname, MultiLabel: true}
}

// Port returns a port of a Gateway by the number that clients use; nil if no valid listener of the proxy has it. Its
// Number is 0 while it has no target port.
func (c *Compiled) Port(gateway model.ObjectName, number uint16) *table.Port {
	p, _ := c.ports.Get(portName{gateway, number})
	return p
}

// AddPorts returns a table with the ports that have a target, in place of those of an older state.
func (c *Compiled) AddPorts(t table.Table, older *Compiled) table.Table {
	var added []*table.Port
	c.ports.Diff(older.ports, func(_ portName, old, now *table.Port) {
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
