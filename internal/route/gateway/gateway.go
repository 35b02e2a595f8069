// Package gateway compiles Gateways and their attached routes into ports of the route table. Package source/gateway has
// already validated them, so nothing is rejected here.
//
// Compilation is incremental: a changed route recompiles only its hosts, and a changed Gateway only its listeners.
//
// The files, in reading order:
//
//	gateway.go  applies changes, and assigns listeners to ports
//	host.go     orders the rules of a host
//	rule.go     compiles the rules of a route; listenerauth.go compiles the filters of a listener
package gateway

import (
	"cmp"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Compiled holds the compiled ports of all Gateways. It is immutable; create one with New and update it with Next.
type Compiled struct {
	api             model.GatewayAPI // the objects that were compiled
	hostsByListener table.Map[model.ListenerRef, table.HostMap[*table.Host]]
	servedListeners table.Map[model.ListenerRef, listenerOnPort]
	ports           model.OrderedMap[portKey, *table.Port]
}

// portKey identifies a port of a Gateway by the number that clients connect to.
type portKey struct {
	gateway model.ObjectName
	number  uint16
}

func (k portKey) compare(other portKey) int {
	return cmp.Or(k.gateway.Compare(other.gateway), cmp.Compare(k.number, other.number))
}

// listenerOnPort is a listener together with the port that serves it.
type listenerOnPort struct {
	port     portKey
	listener *model.Listener
}

// New returns a Compiled without any Gateways.
func New() *Compiled {
	return &Compiled{
		api:   model.EmptySnapshot().GatewayAPI,
		ports: model.NewOrderedMap[portKey, *table.Port](portKey.compare),
	}
}

// Changes lists the rules that a call of Next added and removed.
type Changes struct{ Added, Removed []*table.Rule }

// Next compiles the changes between c and api. It returns c itself if no Gateway or route has changed.
func (c *Compiled) Next(api *model.GatewayAPI) (*Compiled, Changes) {
	gateways, routes := c.changedObjects(api)
	if len(gateways) == 0 && len(routes) == 0 {
		return c, Changes{}
	}

	edits := hostEdits{}
	for ref := range routes {
		edits.removeRoute(c.api.Route(ref))
		edits.addRoute(api.Route(ref), api)
	}

	next := *c
	next.api = *api
	var changes Changes
	staleListeners := map[model.ListenerRef]struct{}{}
	for key, edit := range edits {
		next.applyHostEdit(key, edit, &changes)
		staleListeners[key.listener] = struct{}{}
	}

	// First rebuild the ports of changed Gateways. Then update the port of each listener whose hosts have changed.
	for _, name := range gateways {
		old, updated := c.api.Gateway(name), api.Gateway(name)
		next.replaceGateway(old, updated)
		changes.Removed = append(changes.Removed, listenerAuthRules(old)...)
		changes.Added = append(changes.Added, listenerAuthRules(updated)...)
	}
	for ref := range staleListeners {
		next.refreshListener(ref)
	}
	return &next, changes
}

// changedObjects returns the Gateways that differ in api, and the routes that must be recompiled.
func (c *Compiled) changedObjects(api *model.GatewayAPI) ([]model.ObjectName, map[model.ObjectRef]struct{}) {
	routes := map[model.ObjectRef]struct{}{}
	api.Routes.Diff(c.api.Routes, func(ref model.ObjectRef, _, _ *model.Route) { routes[ref] = struct{}{} })

	var gateways []model.ObjectName
	api.Gateways.Diff(c.api.Gateways, func(name model.ObjectName, old, updated *model.Gateway) {
		gateways = append(gateways, name)
		if old != nil && updated != nil && !sameBackendSettings(old, updated) {
			c.collectRoutes(old, routes)
		}
	})
	return gateways, routes
}

// sameBackendSettings reports whether two versions of a Gateway agree on the settings that are compiled into its rules.
func sameBackendSettings(a, b *model.Gateway) bool {
	return a.ClientCertificate == b.ClientCertificate && a.Parameters.BackendTimeouts() == b.Parameters.BackendTimeouts()
}

// collectRoutes adds every route that has rules on a listener of gw to routes.
func (c *Compiled) collectRoutes(gw *model.Gateway, routes map[model.ObjectRef]struct{}) {
	for _, listener := range gw.AllListeners() {
		hosts, _ := c.hostsByListener.Get(listener.Ref)
		for host := range hosts.All() {
			for _, rule := range host.Rules.All() {
				routes[rule.Source] = struct{}{}
			}
			for _, rule := range host.TLSStreamRules {
				routes[rule.Source] = struct{}{}
			}
		}
	}
}

// replaceGateway rebuilds the ports of a Gateway. old is nil for a new Gateway, and updated is nil for a deleted one.
func (c *Compiled) replaceGateway(old, updated *model.Gateway) {
	if old != nil {
		c.removeGateway(old)
	}
	if updated != nil {
		c.addGateway(updated)
	}
}

func (c *Compiled) removeGateway(gw *model.Gateway) {
	for _, port := range gw.Ports {
		c.ports = c.ports.Delete(portKey{gateway: gw.Ref.ObjectName, number: port.Number})
	}

	for _, listener := range gw.AllListeners() {
		// A ListenerSet may have moved to another Gateway that was already rebuilt. So delete the listener's entry only if it
		// still points to this Gateway.
		placement, _ := c.servedListeners.Get(listener.Ref)
		if placement.port.gateway == gw.Ref.ObjectName {
			c.servedListeners = c.servedListeners.Delete(listener.Ref)
		}
	}
}

// addGateway builds the ports of a Gateway that the proxy serves.
func (c *Compiled) addGateway(gw *model.Gateway) {
	listeners := gw.AllListeners()
	for _, spec := range gw.Ports {
		if !spec.Proxied {
			continue
		}

		key := portKey{gateway: gw.Ref.ObjectName, number: spec.Number}
		port := &table.Port{
			Number:      spec.TargetPort,
			Owner:       key.gateway,
			PublicPort:  spec.Number,
			ProxyConfig: gw.Parameters,
			HTTP3:       spec.HTTP3,
			TLS:         true, // addListener overwrites this; only TLS ports can exist without a valid listener
		}

		// Add the valid listeners first. Then let the invalid ones reserve the hostnames that are still free.
		for _, listener := range listeners {
			if listener.Port == spec.Number && listener.Protocol.IsProxied() && listener.Valid {
				c.addListener(port, listener)
				c.servedListeners = c.servedListeners.Set(listener.Ref, listenerOnPort{port: key, listener: listener})
			}
		}
		for _, listener := range listeners {
			reserveHostname(port, listener)
		}
		c.ports = c.ports.Set(key, port)
	}
}

// reserveHostname adds an invalid listener to its port, without routes. Otherwise the requests for its hostname would
// go to a less specific listener, which may belong to another namespace.
func reserveHostname(port *table.Port, listener *model.Listener) {
	usesTLS := listener.Protocol != model.ListenHTTP
	if listener.Port != port.PublicPort || !listener.Protocol.IsProxied() || usesTLS != port.TLS {
		return
	}

	pattern := hostPattern(listener.Hostname)
	if port.Listeners.Get(pattern) == nil {
		port.Listeners = port.Listeners.With(pattern, &table.Listener{Spec: listener})
	}
}

// refreshListener updates the port of a listener after the listener's hosts have changed.
func (c *Compiled) refreshListener(ref model.ListenerRef) {
	placement, ok := c.servedListeners.Get(ref)
	if !ok {
		return
	}

	port := *c.Port(placement.port.gateway, placement.port.number)
	c.addListener(&port, placement.listener)
	c.ports = c.ports.Set(placement.port, &port)
}

// addListener adds a listener with its current hosts to port. It modifies port, which must not be shared yet.
func (c *Compiled) addListener(port *table.Port, listener *model.Listener) {
	hosts, _ := c.hostsByListener.Get(listener.Ref)
	port.Listeners = port.Listeners.With(hostPattern(listener.Hostname), &table.Listener{
		Hosts: hosts,
		Spec:  listener,
		Auth:  compileListenerAuth(c.api.Gateway(port.Owner), listener),
	})
	port.TLS = listener.Protocol != model.ListenHTTP
	port.HasListenerAuth = port.HasListenerAuth || len(listener.Auth) > 0
	port.HasPassthrough = port.HasPassthrough || listener.Protocol == model.ListenTLS
}

// hostPattern returns the pattern for a Gateway API hostname, whose wildcard matches one or more labels.
func hostPattern(hostname string) table.HostPattern {
	return table.HostPattern{Name: hostname, MultiLabel: true}
}

// Port returns a port of a Gateway by the number that clients connect to, or nil if the proxy has no valid listener on
// it. The port's Number is 0 until it is assigned a target port.
func (c *Compiled) Port(gateway model.ObjectName, number uint16) *table.Port {
	port, _ := c.ports.Get(portKey{gateway: gateway, number: number})
	return port
}

// AddPorts returns t with the ports of older replaced by the ports of c. It omits ports that have no target port.
func (c *Compiled) AddPorts(t table.Table, older *Compiled) table.Table {
	// Remove all old ports before adding the new ones, because a target port may move between Gateways.
	var added []*table.Port
	c.ports.Diff(older.ports, func(_ portKey, old, updated *table.Port) {
		if old != nil && old.Number != 0 {
			t = t.Without(old.Number)
		}
		if updated != nil && updated.Number != 0 {
			added = append(added, updated)
		}
	})

	for _, port := range added {
		t = t.With(port)
	}
	return t
}
