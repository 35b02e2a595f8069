// Package nftables plans the L4 data path. For each address and port, and each kind of client, it decides to which
// endpoints connections are forwarded, or whether they are refused or dropped. It also decides which connections get
// the node's own address as their source.
//
// A plan is a pure function of one Service and one node. It consists of frontends, pools of endpoints and classes, and
// contains no ids, no registers and no history. It follows the rules of kube-proxy in
// k8s.io/kubernetes/pkg/proxy/nftables (setupNFTables, syncProxyRules). model.Select chooses the endpoints.
//
// This package does not talk to the kernel: package kernel below it assigns ids and programs the maps.
package nftables

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"minato/internal/model"
)

// Key identifies the frontend of a new connection.
type Key struct {
	Scope    model.Scope
	Addr     netip.Addr
	Protocol model.Protocol
	Port     uint16
}

// Compare orders keys by address, protocol, port and scope.
func (k Key) Compare(o Key) int {
	return cmp.Or(k.Addr.Compare(o.Addr), cmp.Compare(k.Protocol, o.Protocol), cmp.Compare(k.Port, o.Port),
		cmp.Compare(k.Scope, o.Scope))
}

// Class says what happens to connections: they are forwarded by one of N slots, refused, or dropped. All frontends
// of a class share one chain of rules.
type Class struct {
	Verdict  model.Verdict
	Slots    int           // number of slots, only with Forward
	Affinity time.Duration // how long a client keeps its endpoint after its last connection; 0: always random
	// Unserved of UnservedDenominator connections get the verdict model.NoBackendVerdict instead of an endpoint, only with
	// Forward.
	Unserved uint8
}

// PoolKey identifies a pool within its Service. A Service port has one pool for each traffic policy and IP family in
// use.
type PoolKey struct {
	Port     string
	Protocol model.Protocol
	IPv6     bool
	Policy   model.TrafficPolicy
}

// Compare orders pools by port, protocol, family and policy.
func (k PoolKey) Compare(o PoolKey) int {
	return cmp.Or(cmp.Compare(k.Port, o.Port), cmp.Compare(k.Protocol, o.Protocol), model.CompareBool(k.IPv6, o.IPv6),
		cmp.Compare(k.Policy, o.Policy))
}

// Pool is a list of endpoints that several frontends share, and the class of their connections.
type Pool struct {
	Key       PoolKey
	Class     Class
	Endpoints []netip.AddrPort // sorted, without duplicates
	Slots     []int            // how many slots each endpoint has; nil: one
}

// Frontend is one address and port at which a Service answers packets of one scope.
type Frontend struct {
	Key
	Kind       model.FrontendKind
	Pool       int  // index in ServicePlan.Pools
	Masquerade bool // connections get the node's own address as their source
	// SourceRanges are the client ranges that may use the frontend; empty: all clients.
	SourceRanges []netip.Prefix
}

// ServicePlan contains everything that one node does for one Service.
type ServicePlan struct {
	Name      model.ServiceName
	Pools     []Pool     // sorted by key
	Frontends []Frontend // sorted by key
	// HairpinIPs contains the endpoints that may reach themselves through this node: usually those on it. Such a
	// connection needs another source address.
	HairpinIPs []netip.Addr
	// ClusterIPs refuse connections to every port that is not a frontend.
	ClusterIPs []netip.Addr
	// LoadBalancerIPs are addresses that answer pings. They drop packets to ports without a frontend: no interface has
	// these addresses, so such packets would circulate between the router and the node. Only addresses that are minato's
	// alone are included.
	LoadBalancerIPs []netip.Addr
	// PassthroughIPs contains ClusterIPs that another program serves: this node's DNS server, or another proxy.
	PassthroughIPs []netip.Addr
}

// PlanService plans one Service on a node. It returns nil if the node does nothing for the Service. except leaves out
// the frontends, because a program on the node itself answers at their addresses.
func PlanService(s *model.Service, n *model.Node, except bool) *ServicePlan {
	if s == nil || s.Type == model.TypeExternalName || s.Headless {
		return nil
	}

	if except || !s.Proxied {
		if len(s.ClusterIPs) == 0 {
			return nil
		}
		return &ServicePlan{Name: s.Name, PassthroughIPs: sortedAddrs(s.ClusterIPs)}
	}

	b := builder{s: s, n: n, plan: &ServicePlan{Name: s.Name}, pools: map[PoolKey]*Pool{}}
	for _, f := range s.Frontends {
		b.frontend(f)
	}
	return b.finish()
}

type builder struct {
	s     *model.Service
	n     *model.Node
	plan  *ServicePlan
	pools map[PoolKey]*Pool
	keys  []PoolKey // keys of the pools of plan.Frontends, in the same order
	local []netip.Addr
}

// frontend adds f for both scopes, at each of its addresses.
func (b *builder) frontend(f model.Frontend) {
	addrs := FrontendAddrs(b.s, f, b.n)
	for _, scope := range []model.Scope{model.Outside, model.Inside} {
		pool := b.pool(f, scope)
		if scope == model.Inside && b.servesOtherPods(f) {
			for _, e := range pool.Endpoints {
				b.local = append(b.local, e.Addr())
			}
		}

		for _, a := range addrs {
			b.plan.Frontends = append(b.plan.Frontends, Frontend{
				Key:          Key{scope, a, f.Protocol, f.Addr.Port()},
				Kind:         f.Kind,
				Pool:         len(b.keys),
				Masquerade:   pool.Class.Verdict == model.Forward && b.masquerade(f, scope),
				SourceRanges: b.s.AllowedSourceRanges(f, b.n),
			})
			b.keys = append(b.keys, pool.Key)
		}
	}

	switch f.Kind {
	case model.ClusterIP:
		b.plan.ClusterIPs = append(b.plan.ClusterIPs, f.Addr.Addr())
	case model.LoadBalancer:
		if f.SharedWithHost || f.Foreign {
			return
		}
		b.plan.LoadBalancerIPs = append(b.plan.LoadBalancerIPs, f.Addr.Addr())
	}
}

// servesOtherPods reports whether pods of other nodes reach all endpoints through f without being masqueraded. Such a
// pod may then be its own endpoint.
func (b *builder) servesOtherPods(f model.Frontend) bool {
	return b.n.Proxy != nil && len(b.n.Proxy.ClusterCIDRs) > 0 && f.Kind.IsExternal() && !b.masquerade(f, model.Inside)
}

// pool finds the pool for packets of a scope. Of the frontend's fields, Select uses only port, family and policy.
func (b *builder) pool(f model.Frontend, scope model.Scope) *Pool {
	key := PoolKey{f.PortName, f.Protocol, f.Addr.Addr().Is6(), b.s.EffectiveTrafficPolicy(f, scope)}
	if p := b.pools[key]; p != nil {
		return p
	}
	if b.s.HasShares(f.PortName) {
		b.pools[key] = b.weightedPool(key, model.SelectShares(b.s, f, b.n))
		return b.pools[key]
	}

	sel := model.Select(b.s, f, b.n, scope)
	p := &Pool{Key: key, Class: Class{Verdict: sel.Verdict}}
	if sel.Verdict == model.Forward {
		p.Class.Slots = len(sel.Backends)
		p.Class.Affinity = b.s.SessionAffinity
	}

	p.Endpoints = slices.Grow(p.Endpoints, len(sel.Backends))
	for _, be := range sel.Backends {
		p.Endpoints = append(p.Endpoints, be.Addr)
		if runsOn(be, b.n) {
			b.local = append(b.local, be.Addr.Addr())
		}
	}

	b.pools[key] = p
	return p
}

// runsOn reports whether a backend is on a node. Users write endpoints without a nodeName, and only for these the
// address decides: many network plugins ignore the pod ranges of Nodes, so a range may contain pods of all nodes.
func runsOn(b *model.Backend, n *model.Node) bool {
	if b.NodeName != "" {
		return b.NodeName == n.Name
	}
	return n.IsLocal(b.Addr.Addr())
}

// masquerade reports whether connections get an address of the node as their source, so that the replies come back
// through this node. At external frontends, policy Local preserves the client's address.
func (b *builder) masquerade(f model.Frontend, scope model.Scope) bool {
	if f.Kind.IsExternal() {
		return b.s.EffectiveTrafficPolicy(f, model.Outside) == model.Cluster
	}
	return b.n.MasqueradesClusterIPs(f.Addr.Addr().Is6(), scope)
}

// finish sorts the plan and replaces pool keys with indexes. If two frontends have the same key, the first one is kept.
func (b *builder) finish() *ServicePlan {
	p := b.plan
	if len(p.Frontends) == 0 {
		return nil
	}

	for _, pool := range b.pools {
		p.Pools = append(p.Pools, *pool)
	}

	slices.SortFunc(p.Pools, func(a, b Pool) int { return a.Key.Compare(b.Key) })
	for i := range p.Frontends {
		f := &p.Frontends[i]
		f.Pool, _ = slices.BinarySearchFunc(p.Pools, b.keys[f.Pool], func(p Pool, k PoolKey) int { return p.Key.Compare(k) })
	}

	slices.SortStableFunc(p.Frontends, func(a, b Frontend) int { return a.Key.Compare(b.Key) })
	p.Frontends = slices.CompactFunc(p.Frontends, func(a, b Frontend) bool { return a.Key == b.Key })
	p.ClusterIPs = sortedAddrs(p.ClusterIPs)
	p.LoadBalancerIPs = sortedAddrs(p.LoadBalancerIPs)
	p.HairpinIPs = sortedAddrs(b.local)
	return p
}

func sortedAddrs(in []netip.Addr) []netip.Addr {
	out := slices.Clone(in)
	slices.SortFunc(out, netip.Addr.Compare)
	return slices.Compact(out)
}

// Frontend finds the frontend with a key, and its pool.
func (p *ServicePlan) Frontend(k Key) (Frontend, *Pool, bool) {
	if p == nil {
		return Frontend{}, nil, false
	}
	i, ok := slices.BinarySearchFunc(p.Frontends, k, func(f Frontend, k Key) int { return f.Key.Compare(k) })
	if !ok {
		return Frontend{}, nil, false
	}
	return p.Frontends[i], &p.Pools[p.Frontends[i].Pool], true
}
