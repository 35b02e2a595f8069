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
func PlanService(svc *model.Service, node *model.Node, excluded bool) *ServicePlan {
	if svc == nil || svc.Type == model.TypeExternalName || svc.Headless {
		return nil
	}

	if excluded || !svc.Proxied {
		if len(svc.ClusterIPs) == 0 {
			return nil
		}
		return &ServicePlan{Name: svc.Name, PassthroughIPs: sortedUniqueAddrs(svc.ClusterIPs)}
	}

	b := planBuilder{svc: svc, node: node, plan: &ServicePlan{Name: svc.Name}, pools: map[PoolKey]*Pool{}}
	for _, f := range svc.Frontends {
		b.addFrontend(f)
	}
	return b.finishPlan()
}

type planBuilder struct {
	svc           *model.Service
	node          *model.Node
	plan          *ServicePlan
	pools         map[PoolKey]*Pool
	frontendPools []PoolKey // keys of the pools of plan.Frontends, in the same order
	hairpinIPs    []netip.Addr
}

// addFrontend adds f for both scopes, at each of its addresses.
func (b *planBuilder) addFrontend(f model.Frontend) {
	addrs := FrontendAddrs(b.svc, f, b.node)
	for _, scope := range []model.Scope{model.Outside, model.Inside} {
		pool := b.getOrCreatePool(f, scope)
		if scope == model.Inside && b.servesRemotePods(f) {
			for _, e := range pool.Endpoints {
				b.hairpinIPs = append(b.hairpinIPs, e.Addr())
			}
		}

		for _, a := range addrs {
			b.plan.Frontends = append(b.plan.Frontends, Frontend{
				Key:          Key{scope, a, f.Protocol, f.Addr.Port()},
				Kind:         f.Kind,
				Pool:         len(b.frontendPools),
				Masquerade:   pool.Class.Verdict == model.Forward && b.needsMasquerade(f, scope),
				SourceRanges: b.svc.AllowedSourceRanges(f, b.node),
			})
			b.frontendPools = append(b.frontendPools, pool.Key)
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

// servesRemotePods reports whether pods of other nodes reach all endpoints through f without being masqueraded. Such a
// pod may then be its own endpoint.
func (b *planBuilder) servesRemotePods(f model.Frontend) bool {
	return b.node.Proxy != nil && len(b.node.Proxy.ClusterCIDRs) > 0 && f.Kind.IsExternal() && !b.needsMasquerade(f, model.Inside)
}

// getOrCreatePool finds the pool for packets of a scope. Of the frontend's fields, Select uses only port, family and policy.
func (b *planBuilder) getOrCreatePool(f model.Frontend, scope model.Scope) *Pool {
	key := PoolKey{f.PortName, f.Protocol, f.Addr.Addr().Is6(), b.svc.EffectiveTrafficPolicy(f, scope)}
	if p := b.pools[key]; p != nil {
		return p
	}
	if b.svc.HasShares(f.PortName) {
		b.pools[key] = b.newWeightedPool(key, model.SelectShares(b.svc, f, b.node))
		return b.pools[key]
	}

	selection := model.Select(b.svc, f, b.node, scope)
	p := &Pool{Key: key, Class: Class{Verdict: selection.Verdict}}
	if selection.Verdict == model.Forward {
		p.Class.Slots = len(selection.Backends)
		p.Class.Affinity = b.svc.SessionAffinity
	}

	p.Endpoints = slices.Grow(p.Endpoints, len(selection.Backends))
	for _, backend := range selection.Backends {
		p.Endpoints = append(p.Endpoints, backend.Addr)
		if runsOnNode(backend, b.node) {
			b.hairpinIPs = append(b.hairpinIPs, backend.Addr.Addr())
		}
	}

	b.pools[key] = p
	return p
}

// runsOnNode reports whether a backend is on a node. Users write endpoints without a nodeName, and only for these the
// address decides: many network plugins ignore the pod ranges of Nodes, so a range may contain pods of all nodes.
func runsOnNode(backend *model.Backend, node *model.Node) bool {
	if backend.NodeName != "" {
		return backend.NodeName == node.Name
	}
	return node.IsLocal(backend.Addr.Addr())
}

// needsMasquerade reports whether connections get an address of the node as their source, so that the replies come back
// through this node. At external frontends, policy Local preserves the client's address.
func (b *planBuilder) needsMasquerade(f model.Frontend, scope model.Scope) bool {
	if f.Kind.IsExternal() {
		return b.svc.EffectiveTrafficPolicy(f, model.Outside) == model.Cluster
	}
	return b.node.MasqueradesClusterIPs(f.Addr.Addr().Is6(), scope)
}

// finishPlan sorts the plan and replaces pool keys with indexes. If two frontends have the same key, the first one is kept.
func (b *planBuilder) finishPlan() *ServicePlan {
	plan := b.plan
	if len(plan.Frontends) == 0 {
		return nil
	}

	for _, pool := range b.pools {
		plan.Pools = append(plan.Pools, *pool)
	}

	slices.SortFunc(plan.Pools, func(a, b Pool) int { return a.Key.Compare(b.Key) })
	for i := range plan.Frontends {
		f := &plan.Frontends[i]
		f.Pool, _ = slices.BinarySearchFunc(plan.Pools, b.frontendPools[f.Pool], func(plan Pool, k PoolKey) int { return plan.Key.Compare(k) })
	}

	slices.SortStableFunc(plan.Frontends, func(a, b Frontend) int { return a.Key.Compare(b.Key) })
	plan.Frontends = slices.CompactFunc(plan.Frontends, func(a, b Frontend) bool { return a.Key == b.Key })
	plan.ClusterIPs = sortedUniqueAddrs(plan.ClusterIPs)
	plan.LoadBalancerIPs = sortedUniqueAddrs(plan.LoadBalancerIPs)
	plan.HairpinIPs = sortedUniqueAddrs(b.hairpinIPs)
	return plan
}

func sortedUniqueAddrs(addrs []netip.Addr) []netip.Addr {
	sorted := slices.Clone(addrs)
	slices.SortFunc(sorted, netip.Addr.Compare)
	return slices.Compact(sorted)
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
