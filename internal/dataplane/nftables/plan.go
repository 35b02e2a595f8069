// Package nftables plans the L4 data path. For each address, port and client scope, it decides whether connections are
// refused, dropped or forwarded, and to which endpoints. It also decides which connections are masqueraded.
//
// A plan is a pure function of one Service and one node. It consists of frontends, pools of endpoints and classes, and
// contains no IDs, no registers and no history. It follows the rules of kube-proxy in
// k8s.io/kubernetes/pkg/proxy/nftables (setupNFTables, syncProxyRules). model.Select chooses the endpoints.
//
// This package does not talk to the kernel. The subpackage kernel assigns IDs and programs the maps.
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

// Class describes how a frontend handles connections: it refuses them, drops them, or forwards them to a random
// endpoint. Frontends with equal classes share one nftables chain.
type Class struct {
	Verdict model.Verdict
	// SlotCount is the length of the list from which an endpoint is picked at random. With weights, an endpoint fills
	// several slots of that list. It is set only if Verdict is Forward.
	SlotCount int
	// Affinity is how long a client keeps its endpoint after its last connection. 0 disables session affinity.
	Affinity time.Duration
	// NoBackendFraction is how many of every 256 connections are refused or dropped, because their weighted backend has no
	// endpoints. It is set only if Verdict is Forward.
	NoBackendFraction uint8
}

// PoolKey identifies a pool within its Service. A Service port has one pool for each traffic policy and IP family in
// use.
type PoolKey struct {
	PortName string
	Protocol model.Protocol
	IPv6     bool
	Policy   model.TrafficPolicy
}

// Compare orders pools by port, protocol, family and policy.
func (k PoolKey) Compare(o PoolKey) int {
	return cmp.Or(cmp.Compare(k.PortName, o.PortName), cmp.Compare(k.Protocol, o.Protocol),
		model.CompareBool(k.IPv6, o.IPv6),
		cmp.Compare(k.Policy, o.Policy))
}

// Pool is the list of endpoints behind one Service port. Several frontends can share it, such as the port's ClusterIP
// and its NodePort.
type Pool struct {
	Key              PoolKey
	Class            Class
	Endpoints        []netip.AddrPort // sorted, without duplicates
	SlotsPerEndpoint []int            // number of slots of each endpoint; nil means one slot each
}

// Frontend is an address and port at which a Service accepts connections. Clients inside and outside the cluster have
// separate frontends.
type Frontend struct {
	Key
	Kind       model.FrontendKind
	PoolIndex  int  // index in ServicePlan.Pools
	Masquerade bool // connections get the node's own address as their source
	// SourceRanges lists the client CIDRs that may connect. If it is empty, all clients may.
	SourceRanges []netip.Prefix
	// AdmitsCluster is true if NodePlan.ClusterSourceCIDRs may connect too.
	AdmitsCluster bool
}

// SourceFilter returns the clients that may connect to the frontend.
func (f Frontend) SourceFilter() model.SourceFilter {
	return model.SourceFilter{Ranges: f.SourceRanges, AdmitsCluster: f.AdmitsCluster}
}

// ServicePlan describes how one node handles the traffic of one Service.
type ServicePlan struct {
	Name      model.ServiceName
	Pools     []Pool     // sorted by key
	Frontends []Frontend // sorted by key
	// HairpinIPs lists the endpoints that may connect to themselves through this node, usually the local ones. Such a
	// connection must be masqueraded.
	HairpinIPs []netip.Addr
	// ClusterIPs refuse connections to every port that is not a frontend.
	ClusterIPs []netip.Addr
	// LoadBalancerIPs answer pings, and drop packets to ports without a frontend. No interface has these addresses, so
	// such packets would otherwise loop between the router and the node. Addresses that minato shares with the host or
	// with another load balancer are not included.
	LoadBalancerIPs []netip.Addr
	// PassthroughIPs lists the ClusterIPs that are served by this node's DNS server or by another proxy.
	PassthroughIPs []netip.Addr
}

// PlanService plans one Service on a node. It returns nil if the node does nothing for the Service. An excluded Service
// gets no frontends, because a process on the node itself listens at its addresses.
func PlanService(svc *model.Service, node *model.Node, excluded bool) *ServicePlan {
	if svc == nil || svc.Type == model.TypeExternalName || svc.Headless {
		return nil
	}

	// Another process serves this Service, so the rules only have to let its ClusterIPs pass.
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

// planBuilder collects the frontends and pools of one ServicePlan.
type planBuilder struct {
	svc           *model.Service
	node          *model.Node
	plan          *ServicePlan
	pools         map[PoolKey]*Pool
	frontendPools []PoolKey    // the pool of each entry in plan.Frontends
	hairpinIPs    []netip.Addr // unsorted, with duplicates
}

// addFrontend adds each address of f to the plan twice: for clients outside and inside the cluster.
func (b *planBuilder) addFrontend(f model.Frontend) {
	addrs := FrontendAddrs(b.svc, f, b.node)
	for _, scope := range []model.Scope{model.Outside, model.Inside} {
		pool := b.getOrCreatePool(f, scope)
		// A pod on another node may be forwarded to itself here, and must then be masqueraded.
		if scope == model.Inside && b.servesRemotePods(f) {
			for _, e := range pool.Endpoints {
				b.hairpinIPs = append(b.hairpinIPs, e.Addr())
			}
		}

		filter := b.svc.SourceFilter(f, b.node).ForScope(scope)
		for _, addr := range addrs {
			b.plan.Frontends = append(b.plan.Frontends, Frontend{
				Key:           Key{Scope: scope, Addr: addr, Protocol: f.Protocol, Port: f.Addr.Port()},
				Kind:          f.Kind,
				PoolIndex:     len(b.frontendPools), // temporary; finishPlan sets the real index
				Masquerade:    pool.Class.Verdict == model.Forward && b.needsMasquerade(f, scope),
				SourceRanges:  filter.Ranges,
				AdmitsCluster: filter.AdmitsCluster,
			})
			b.frontendPools = append(b.frontendPools, pool.Key)
		}
	}

	switch f.Kind {
	case model.ClusterIP:
		b.plan.ClusterIPs = append(b.plan.ClusterIPs, f.Addr.Addr())
	case model.LoadBalancer:
		// The host or another load balancer also uses this address, so its other ports must stay open.
		if f.SharedWithHost || f.FromOtherLoadBalancer {
			return
		}
		b.plan.LoadBalancerIPs = append(b.plan.LoadBalancerIPs, f.Addr.Addr())
	}
}

// servesRemotePods reports whether f forwards connections from pods on other nodes to any endpoint, without
// masquerading. Such a pod may be forwarded to itself, so all endpoints then need hairpin masquerading.
func (b *planBuilder) servesRemotePods(f model.Frontend) bool {
	knowsClusterCIDRs := b.node.KubeProxy != nil && len(b.node.KubeProxy.ClusterCIDRs) > 0
	return knowsClusterCIDRs && f.Kind.IsExternal() && !b.needsMasquerade(f, model.Inside)
}

// getOrCreatePool returns the pool that serves connections to f from scope. Frontends with the same port, IP family and
// traffic policy share a pool, because model.Select depends on no other field of a frontend.
func (b *planBuilder) getOrCreatePool(f model.Frontend, scope model.Scope) *Pool {
	key := PoolKey{
		PortName: f.PortName,
		Protocol: f.Protocol,
		IPv6:     f.Addr.Addr().Is6(),
		Policy:   b.svc.EffectiveTrafficPolicy(f, scope),
	}
	if p := b.pools[key]; p != nil {
		return p
	}

	// A port whose traffic is split by weight needs several slots for each endpoint.
	if b.svc.HasShares(f.PortName) {
		b.pools[key] = b.newWeightedPool(key, model.SelectShares(b.svc, f, b.node))
		return b.pools[key]
	}

	selection := model.Select(b.svc, f, b.node, scope)
	p := &Pool{Key: key, Class: Class{Verdict: selection.Verdict}}
	if selection.Verdict == model.Forward {
		p.Class.SlotCount = len(selection.Backends)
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

// runsOnNode reports whether a backend runs on node. It goes by the endpoint's nodeName, because many CNI plugins
// ignore a Node's pod CIDRs. Only an endpoint without nodeName, such as a handwritten one, is judged by its IP.
func runsOnNode(backend *model.Backend, node *model.Node) bool {
	if backend.NodeName != "" {
		return backend.NodeName == node.Name
	}
	return node.IsLocal(backend.Addr.Addr())
}

// needsMasquerade reports whether connections to f from scope get a node address as their source, so that replies
// return through this node. At external frontends, traffic policy Local preserves the client's address.
func (b *planBuilder) needsMasquerade(f model.Frontend, scope model.Scope) bool {
	if f.Kind.IsExternal() {
		return b.svc.EffectiveTrafficPolicy(f, model.Outside) == model.Cluster
	}
	return b.node.MasqueradesClusterIPs(f.Addr.Addr().Is6(), scope)
}

// finishPlan sorts the plan and sets each frontend's pool index. If two frontends have the same key, the first one is
// kept. It returns nil if the plan has no frontends.
func (b *planBuilder) finishPlan() *ServicePlan {
	plan := b.plan
	if len(plan.Frontends) == 0 {
		return nil
	}

	for _, pool := range b.pools {
		plan.Pools = append(plan.Pools, *pool)
	}
	slices.SortFunc(plan.Pools, func(a, b Pool) int { return a.Key.Compare(b.Key) })

	// So far, f.Pool is an index in frontendPools. Replace it with the pool's position in the sorted list.
	comparePool := func(pool Pool, key PoolKey) int { return pool.Key.Compare(key) }
	for i := range plan.Frontends {
		f := &plan.Frontends[i]
		f.PoolIndex, _ = slices.BinarySearchFunc(plan.Pools, b.frontendPools[f.PoolIndex], comparePool)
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

// Frontend returns the frontend with key k and its pool, and reports whether it exists. p may be nil.
func (p *ServicePlan) Frontend(k Key) (Frontend, *Pool, bool) {
	if p == nil {
		return Frontend{}, nil, false
	}

	i, ok := slices.BinarySearchFunc(p.Frontends, k, func(f Frontend, k Key) int { return f.Key.Compare(k) })
	if !ok {
		return Frontend{}, nil, false
	}
	return p.Frontends[i], &p.Pools[p.Frontends[i].PoolIndex], true
}
