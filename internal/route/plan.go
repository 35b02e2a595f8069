// Package route plans what the HTTP proxy of a node does: the route table, and the endpoints of every pool that the
// table names. It is a plan: a pure function of a snapshot.
//
// Package route/table has the types and the look-up, into which route/ingress and route/gateway compile their APIs.
// model.Select chooses the endpoints that are ready. Package proxy opens the sockets and speaks HTTP.
//
// The files, in reading order:
//
//	plan.go      the plan of a node, and how it follows a change
//	class.go     the classes with their own addresses
//	gateway.go   the ports of Gateways
//	lookup.go    the look-ups for a request and for a connection
//	pool.go      the endpoints behind a port of a Service
//	canary.go    the requests that canaries get, given their endpoints
//	external.go  where names lead, and where they must not (internalports.go)
//	phase.go     the plans between two snapshots
//	problem.go   what is wrong with an Ingress
//	explain.go   explains where a request goes
//	             and through a Gateway (gateway_explain.go), whose rules gateway_rules.go lists and describes
//	text.go      prints the plan
//	settings.go  what the administrator of the proxies chooses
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

// Plan has the route table and the pools for the proxy of one node. It is immutable. New and Next make one.
type Plan struct {
	snapshot         *model.Snapshot
	addressRoutes                             // the shared address, and the ports of Gateways
	dedicatedClasses map[string]addressRoutes // those with their own addresses
	viewClass        string                   // see At
	gateways         *gateway.Compiled
	pools            model.OrderedMap[table.PoolName, *Pool]
	poolRefs         poolRefCounts
	internalPorts    internalPortSet
	nodeAddrs        map[netip.Addr]bool // addresses of nodes, where the proxies listen
	ingressVersion   int                 // see Version
	next             *Plan               // only after Withdraw, and only if its table differs
}

// New plans a snapshot, as the snapshot's node sees it.
func New(s *model.Snapshot) *Plan {
	none := &Plan{
		snapshot:         model.EmptySnapshot(),
		addressRoutes:    emptyAddressRoutes(),
		dedicatedClasses: map[string]addressRoutes{},
		gateways:         gateway.New(),
		pools:            model.NewOrderedMap[table.PoolName, *Pool](table.PoolName.Compare),
		internalPorts:    internalPortSet{model.NewOrderedMap[netip.AddrPort, int](netip.AddrPort.Compare)},
		poolRefs:         poolRefCounts{model.NewOrderedMap[table.PoolName, int](table.PoolName.Compare)},
	}
	return none.Next(s)
}

// Next plans the next snapshot. It shares everything that is unchanged: a change of a Service costs its pools, and a
// change of an Ingress or of its Secret costs its hosts.
func (p *Plan) Next(s *model.Snapshot) *Plan {
	n := *p
	n.snapshot = s
	n.next = nil
	changes := model.Diff(p.snapshot, s)
	if len(changes.Ingresses) > 0 || !slices.Equal(s.TakenOverConfigs, p.snapshot.TakenOverConfigs) {
		n.ingressVersion++
	}

	hosts := n.applyIngressChanges(p, changes.Ingresses)

	stale := map[table.PoolName]bool{}
	for _, h := range hosts {
		n.poolRefs.adjustForRules(hostRules(h.New), 1, stale)
		n.poolRefs.adjustForRules(hostRules(h.Old), -1, stale)
	}

	n.applyGatewayChanges(p, stale)
	for _, c := range changes.Services {
		n.internalPorts.adjustForService(c.New, 1)
		n.internalPorts.adjustForService(c.Old, -1)
		for name := range n.pools.From(table.PoolName{Service: c.Name}) {
			if name.Service != c.Name {
				break
			}
			stale[name] = true
		}
	}

	moved := changes.NodeAddrsChanged()
	if moved {
		n.nodeAddrs = collectNodeAddrs(s)
	}

	if p.snapshot.Node != s.Node || (moved && !maps.Equal(p.nodeAddrs, n.nodeAddrs)) {
		for name := range n.poolRefs.All() {
			stale[name] = true
		}
	}

	for name := range stale {
		if _, used := n.poolRefs.Get(name); !used {
			n.pools = n.pools.Delete(name)
			continue
		}
		pool := planPool(name, s).withoutProxies(n.nodeAddrs)
		if old := n.Pool(name); (!n.Empty() || len(n.dedicatedClasses) > 0) &&
			(old == nil || old.Problem.OrZero() != pool.Problem.OrZero()) {
			n.ingressVersion++
		}
		n.pools = n.pools.Set(name, pool)
	}
	return &n
}

func collectNodeAddrs(s *model.Snapshot) map[netip.Addr]bool {
	all := map[netip.Addr]bool{}
	for node := range s.Nodes() {
		for _, a := range node.Addrs {
			all[a] = true
		}
	}
	return all
}

// poolRefCounts says how often the rules of the table name each pool.
type poolRefCounts struct {
	model.OrderedMap[table.PoolName, int]
}

// hostRules returns the rules of a host, which may be nil.
func hostRules(h *table.Host) []*table.Rule {
	if h == nil {
		return nil
	}
	all := append(h.AllRules(), hostRules(h.NativeVariant)...)
	for _, part := range append(slices.Clip(h.Partitions), h) {
		if part.ServerBlock != nil { // its snippet may name pools
			all = append(all, part.ServerBlock)
		}
	}
	return all
}

// adjustForRules adds or subtracts the uses of rules. It adds the pools that appear or disappear to stale.
func (u *poolRefCounts) adjustForRules(rules []*table.Rule, by int, stale map[table.PoolName]bool) {
	for _, r := range rules {
		for _, use := range r.Pools() {
			before, _ := u.Get(use.Pool)
			if after := before + by; after == 0 {
				u.OrderedMap = u.Delete(use.Pool)
			} else {
				u.OrderedMap = u.Set(use.Pool, after)
			}
			if before == 0 || before+by == 0 {
				stale[use.Pool] = true
			}
		}
	}
}

// Empty reports whether there is nothing to serve at the plan's address: no Ingress, and no stream.
func (p *Plan) Empty() bool {
	return p.ingresses.Empty() && !slices.ContainsFunc(p.snapshot.TakenOverConfigs, func(c *model.ProxyConfig) bool {
		return len(c.Streams) > 0 && c.IsServedAt(p.viewClass)
	})
}

// Pool returns a pool. It is never nil for one that a rule of this plan names.
func (p *Plan) Pool(n table.PoolName) *Pool {
	pool, _ := p.pools.Get(n)
	return pool
}

// Pools returns all pools, sorted by name.
func (p *Plan) Pools() []*Pool { return slices.Collect(p.pools.Values()) }

// PoolChanges calls changed for every pool that differs from an older plan. A pool that does not exist is nil.
func (p *Plan) PoolChanges(older *Plan, changed func(name table.PoolName, pool *Pool)) {
	p.pools.Diff(older.pools, func(name table.PoolName, _, pool *Pool) { changed(name, pool) })
}

// HasSource reports whether the source of a rule still exists.
func (p *Plan) HasSource(r table.ObjectRef) bool {
	return (r == ingress.Ref(r.ObjectName) && p.snapshot.Ingress(r.ObjectName) != nil) ||
		p.snapshot.GatewayAPI.Route(r) != nil
}

// DeletedSources returns the sources of rules that only an older plan has.
func (p *Plan) DeletedSources(older *Plan) (deleted []table.ObjectRef) {
	p.snapshot.GatewayAPI.Routes.Diff(older.snapshot.GatewayAPI.Routes, func(ref model.ObjectRef, _, now *model.Route) {
		if now == nil {
			deleted = append(deleted, ref)
		}
	})

	if p.ingressVersion == older.ingressVersion { // most changes are of endpoints
		return deleted
	}

	for _, c := range model.Diff(older.snapshot, p.snapshot).Ingresses {
		if c.New == nil {
			deleted = append(deleted, ingress.Ref(c.Name))
		}
	}
	return deleted
}

// Hosts returns the hosts at the plan's address: names first, then wildcards, then the rules for every host.
func (p *Plan) Hosts() []*table.Host {
	rank := func(h *table.Host) string {
		switch {
		case h.Name == "":
			return "2"
		case strings.HasPrefix(h.Name, "*"):
			return "1" + h.Name
		}
		return "0" + h.Name
	}
	return slices.SortedFunc(p.ingresses.Hosts().All(), func(a, b *table.Host) int {
		return strings.Compare(rank(a), rank(b))
	})
}
