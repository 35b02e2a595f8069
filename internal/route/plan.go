// Package route plans what the HTTP proxy of a node does: it computes the route table, and the endpoints of every pool
// that the table refers to. A plan is a pure function of a snapshot.
//
// Package route/table defines the table and its lookup, and packages route/ingress and route/gateway compile their APIs
// into it. model.Select chooses the ready endpoints. Package proxy opens the sockets and speaks HTTP.
//
// The files, in reading order:
//
//	plan.go             the plan of a node, and its incremental updates
//	class.go            Ingress classes with dedicated addresses
//	gateway.go          the ports of Gateways
//	lookup.go           lookups for requests and connections (tls.go: handshake settings)
//	pool.go             the endpoints behind a Service port
//	stream.go           tcp-services and udp-services
//	canary.go           the effective weights of canaries
//	external.go         resolves ExternalName Services and other host names
//	internalports.go    minato's own ports, which host names must not lead to
//	phase.go            the intermediate plans between two snapshots
//	problem.go          the problems of an Ingress
//	explain.go          explains how Ingresses route a request (with explain_snippet.go)
//	gateway_explain.go  explains how a Gateway routes a request
//	gateway_rules.go    lists and describes the rules of Gateways
//	text.go             prints the plan
//	settings.go         the administrator's settings for the proxies
package route

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route/gateway"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
)

// Plan holds the route table and the pools for the proxy of one node. It is immutable; create one with New and update
// it with Next.
type Plan struct {
	snapshot         *model.Snapshot
	addressRoutes                             // the routes at the shared address, and the ports of Gateways
	dedicatedClasses map[string]addressRoutes // the routes of each class that has a dedicated address
	viewClass        string                   // in a result of ClassView, the class that it shows
	gateways         *gateway.Compiled
	pools            model.OrderedMap[table.PoolName, *Pool]
	poolRefs         poolRefCounts
	internalPorts    internalPortSet
	nodeAddrs        map[netip.Addr]bool // the addresses of all nodes, on which the proxies listen
	ingressVersion   int                 // increases when Ingresses or their problems change
	upcoming         *Plan               // set by Withdraw: the next plan, if its routes differ
}

// New returns the plan for a snapshot, from the point of view of the snapshot's node.
func New(s *model.Snapshot) *Plan {
	empty := &Plan{
		snapshot:         model.EmptySnapshot(),
		addressRoutes:    emptyAddressRoutes(),
		dedicatedClasses: map[string]addressRoutes{},
		gateways:         gateway.New(),
		pools:            model.NewOrderedMap[table.PoolName, *Pool](table.PoolName.Compare),
		internalPorts:    internalPortSet{model.NewOrderedMap[netip.AddrPort, int](netip.AddrPort.Compare)},
		poolRefs:         poolRefCounts{model.NewOrderedMap[table.PoolName, int](table.PoolName.Compare)},
	}
	return empty.Next(s)
}

// Next returns the plan for the next snapshot, sharing everything that is unchanged with p. A changed Service replans
// only its pools, and a changed Ingress or Secret only its hosts.
func (p *Plan) Next(s *model.Snapshot) *Plan {
	next := *p
	next.snapshot = s
	next.upcoming = nil

	changes := model.Diff(p.snapshot, s)
	if len(changes.Ingresses) > 0 || !slices.Equal(s.TakenOverConfigs, p.snapshot.TakenOverConfigs) {
		next.ingressVersion++
	}

	// Update the routes and the reference counts of their pools. stale collects the pools that must be planned again.
	stale := map[table.PoolName]bool{}
	hostChanges := next.applyIngressChanges(p, changes.Ingresses)
	for _, host := range hostChanges {
		next.poolRefs.adjustForRules(hostRules(host.New), 1, stale)
		next.poolRefs.adjustForRules(hostRules(host.Old), -1, stale)
	}
	next.applyGatewayChanges(p, stale)

	for _, change := range changes.Services {
		next.internalPorts.adjustForService(change.New, 1)
		next.internalPorts.adjustForService(change.Old, -1)
		next.markServicePoolsStale(change.Name, stale)
	}

	// Every pool depends on the local node, and on the addresses of all nodes.
	nodeAddrsChanged := changes.NodeAddrsChanged()
	if nodeAddrsChanged {
		next.nodeAddrs = collectNodeAddrs(s)
	}
	if p.snapshot.Node != s.Node || (nodeAddrsChanged && !maps.Equal(p.nodeAddrs, next.nodeAddrs)) {
		for name := range next.poolRefs.All() {
			stale[name] = true
		}
	}

	for name := range stale {
		next.replanPool(name)
	}
	return &next
}

func (p *Plan) markServicePoolsStale(service model.ServiceName, stale map[table.PoolName]bool) {
	for name := range p.pools.From(table.PoolName{Service: service}) {
		if name.Service != service {
			break
		}
		stale[name] = true
	}
}

// replanPool recomputes a pool, or deletes it if no rule refers to it any more.
func (p *Plan) replanPool(name table.PoolName) {
	if _, used := p.poolRefs.Get(name); !used {
		p.pools = p.pools.Delete(name)
		return
	}

	old := p.Pool(name)
	pool := planPool(name, p.snapshot).excludeProxyBackends(p.nodeAddrs)
	p.pools = p.pools.Set(name, pool)

	// An Ingress reports the problems of its pools. So advance ingressVersion if the pool's problem has changed.
	servesIngresses := !p.Empty() || len(p.dedicatedClasses) > 0
	if servesIngresses && (old == nil || old.Problem.OrZero() != pool.Problem.OrZero()) {
		p.ingressVersion++
	}
}

func collectNodeAddrs(s *model.Snapshot) map[netip.Addr]bool {
	addrs := map[netip.Addr]bool{}
	for node := range s.Nodes() {
		for _, addr := range node.Addrs {
			addrs[addr] = true
		}
	}
	return addrs
}

// poolRefCounts counts how often the rules of the table refer to each pool.
type poolRefCounts struct {
	model.OrderedMap[table.PoolName, int]
}

// hostRules returns every rule of a host that may refer to a pool. host may be nil.
func hostRules(host *table.Host) []*table.Rule {
	if host == nil {
		return nil
	}

	rules := append(host.AllRules(), hostRules(host.NativeVariant)...)
	for _, h := range append(slices.Clip(host.NamespacePartitions), host) {
		if h.ServerBlock != nil { // its snippet may contain a proxy_pass
			rules = append(rules, h.ServerBlock)
		}
	}
	return rules
}

// adjustForRules adds delta to the count of every pool that rules refer to. It adds the pools that become used or
// unused to stale.
func (c *poolRefCounts) adjustForRules(rules []*table.Rule, delta int, stale map[table.PoolName]bool) {
	for _, rule := range rules {
		for _, use := range rule.Pools() {
			before, _ := c.Get(use.Pool)
			after := before + delta
			if after == 0 {
				c.OrderedMap = c.Delete(use.Pool)
			} else {
				c.OrderedMap = c.Set(use.Pool, after)
			}

			if before == 0 || after == 0 {
				stale[use.Pool] = true
			}
		}
	}
}

// Empty reports whether there is nothing to serve at the plan's address: no Ingress, and no TCP or UDP stream.
func (p *Plan) Empty() bool {
	hasStreams := func(c *model.ProxyConfig) bool { return len(c.Streams) > 0 && c.IsServedAt(p.viewClass) }
	return p.ingresses.Empty() && !slices.ContainsFunc(p.snapshot.TakenOverConfigs, hasStreams)
}

// Pool returns the named pool. The result is never nil if a rule of this plan refers to that pool.
func (p *Plan) Pool(name table.PoolName) *Pool {
	pool, _ := p.pools.Get(name)
	return pool
}

// Pools returns all pools, sorted by name.
func (p *Plan) Pools() []*Pool { return slices.Collect(p.pools.Values()) }

// PoolChanges calls changed for every pool that was added, modified or removed since an older plan. A removed pool is
// passed as nil.
func (p *Plan) PoolChanges(older *Plan, changed func(name table.PoolName, pool *Pool)) {
	p.pools.Diff(older.pools, func(name table.PoolName, _, pool *Pool) { changed(name, pool) })
}

// HasIngressOrRoute reports whether the Ingress or route that a rule was compiled from still exists.
func (p *Plan) HasIngressOrRoute(source table.ObjectRef) bool {
	isIngress := source == ingress.Ref(source.ObjectName)
	return (isIngress && p.snapshot.Ingress(source.ObjectName) != nil) || p.snapshot.GatewayAPI.Route(source) != nil
}

// DeletedIngressesAndRoutes returns the Ingresses and routes that were deleted since an older plan.
func (p *Plan) DeletedIngressesAndRoutes(older *Plan) []table.ObjectRef {
	var deleted []table.ObjectRef
	routes := p.snapshot.GatewayAPI.Routes
	routes.Diff(older.snapshot.GatewayAPI.Routes, func(ref model.ObjectRef, _, current *model.Route) {
		if current == nil {
			deleted = append(deleted, ref)
		}
	})

	if p.ingressVersion == older.ingressVersion { // the usual case: only endpoints have changed
		return deleted
	}

	for _, change := range model.Diff(older.snapshot, p.snapshot).Ingresses {
		if change.New == nil {
			deleted = append(deleted, ingress.Ref(change.Name))
		}
	}
	return deleted
}

// Hosts returns the Ingress hosts at the plan's address: exact names first, then wildcards, then the catch-all host.
func (p *Plan) Hosts() []*table.Host {
	sortKey := func(h *table.Host) string {
		switch {
		case h.Name == "":
			return "2"
		case strings.HasPrefix(h.Name, "*"):
			return "1" + h.Name
		}
		return "0" + h.Name
	}
	return slices.SortedFunc(p.ingresses.Hosts().All(), func(a, b *table.Host) int {
		return strings.Compare(sortKey(a), sortKey(b))
	})
}
