package source

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// machineIndex tracks the addresses of the cluster's machines, and the frontends that depend on them. With it, adding
// or removing a node needs no loop over all nodes or Services.
type machineIndex struct {
	nodeCountByAddr map[netip.Addr]int
	addrCountByIs6  map[bool]int         // number of IPv4 (false) and IPv6 (true) node addresses
	extraAddrs      []netip.Addr         // copy of AdminRestrictions.MachineAddrs
	apiAddrs        []netip.Addr         // copy of Batch.APIAddrs
	localNodeOnly   bool                 // copy of Batch.LocalNodeOnly
	pools           *model.LoadBalancing // nil until the pools are loaded

	servicesByExternalAddr map[netip.Addr][]*serviceRecord // keyed by load balancer address or externalIP
	systemPortClaims       map[claim]int                   // frontends on a port such as the kubelet's, counted

	nodePortAddrs map[netip.Addr]int      // number of nodes that serve NodePorts on the address
	overlapAddrs  map[netip.Addr]struct{} // NodePort addresses that a Service also uses as external
}

func newMachineIndex() machineIndex {
	return machineIndex{
		nodeCountByAddr:        map[netip.Addr]int{},
		addrCountByIs6:         map[bool]int{},
		servicesByExternalAddr: map[netip.Addr][]*serviceRecord{},
		systemPortClaims:       map[claim]int{},
		nodePortAddrs:          map[netip.Addr]int{},
		overlapAddrs:           map[netip.Addr]struct{}{},
	}
}

// addCount adds delta to counts[key], and deletes the entry when it reaches zero.
func addCount[K comparable](counts map[K]int, key K, delta int) {
	counts[key] += delta
	if counts[key] == 0 {
		delete(counts, key)
	}
}

// indexNodeAddrs adds the addresses of a node to the machine index (delta +1), or removes them (delta -1). node may be
// nil.
func (j *joiner) indexNodeAddrs(node *model.Node, delta int) {
	if node == nil {
		return
	}

	for _, addr := range slices.Concat(node.Addrs, node.ExternalAddrs) {
		addCount(j.machines.nodeCountByAddr, addr, delta)
		addCount(j.machines.addrCountByIs6, addr.Is6(), delta)
		j.markServicesDirty(addr)
	}

	// Count the addresses that serve NodePorts. A Service that uses one as its external address may now win or lose a port
	// to a NodePort, so recheck those Services.
	nodeWithSettings := model.Node{
		Addrs:         node.Addrs,
		NodePortCIDRs: j.Restrictions.NodePortRanges,
		KubeProxy:     j.Restrictions.ProxySettings,
	}
	for _, addr := range node.Addrs {
		if !nodeWithSettings.ServesNodePortsAt(addr) {
			continue
		}

		addCount(j.machines.nodePortAddrs, addr, delta)
		j.machines.updateOverlapAddr(addr)
		for _, rec := range j.machines.servicesByExternalAddr[addr] {
			for _, f := range rec.object.Frontends {
				if f.Addr.Addr() == addr {
					j.updateOverlaps(f)
				}
			}
		}
	}
}

// updateOverlapAddr records whether addr both serves NodePorts and is an external address of a Service.
func (m *machineIndex) updateOverlapAddr(addr netip.Addr) {
	delete(m.overlapAddrs, addr)
	if m.nodePortAddrs[addr] > 0 && len(m.servicesByExternalAddr[addr]) > 0 {
		m.overlapAddrs[addr] = struct{}{}
	}
}

// markServicesDirty schedules all Services with the external address addr to be rebuilt.
func (j *joiner) markServicesDirty(addr netip.Addr) {
	for _, rec := range j.machines.servicesByExternalAddr[addr] {
		j.claims.dirtyServices[rec] = struct{}{}
	}
}

// indexFrontends adds the frontends of a Service to the machine index (delta +1), or removes them (delta -1).
func (j *joiner) indexFrontends(rec *serviceRecord, delta int) {
	m := &j.machines
	isThisService := func(other *serviceRecord) bool { return other == rec }

	for _, f := range rec.object.Frontends {
		c := claim{f.Addr, f.Protocol}
		// If a cluster component uses the same port, the reserved addresses must be recomputed.
		if j.systemPortOwner(c) != "" {
			addCount(m.systemPortClaims, c, delta)
			j.reservedAddrsUpToDate = false
		}

		j.updateOverlaps(f)
		if f.Kind != model.LoadBalancer && f.Kind != model.ExternalIP {
			continue
		}

		// List the Service under its external address. Remove it first, so that several ports do not list it twice.
		addr := f.Addr.Addr()
		services := slices.DeleteFunc(m.servicesByExternalAddr[addr], isThisService)
		if delta > 0 {
			services = append(services, rec)
		}
		if len(services) > 0 {
			m.servicesByExternalAddr[addr] = services
		} else {
			delete(m.servicesByExternalAddr, addr)
		}
		m.updateOverlapAddr(addr)
	}
}

// systemPortOwner returns the cluster component that uses the port of c on every machine, or "" if there is none.
func (j *joiner) systemPortOwner(c claim) string {
	for _, ports := range [][]model.SystemPort{j.Restrictions.SystemPorts, model.SystemPorts()} {
		for _, p := range ports {
			if p.Port == c.addr.Port() && p.Protocol == c.protocol {
				return p.Owner
			}
		}
	}
	return ""
}

// systemClaims returns the addresses that the cluster reserves, each with the component that uses it:
//   - system ports on machine addresses, if a Service requests them
//   - the addresses at which agents reach the API
//   - the endpoints of the API
//
// A NodePort listens on all node addresses, so a port that is reserved on a machine is also reserved as a NodePort.
func (j *joiner) systemClaims() map[claim]string {
	owners := map[claim]string{}
	for c := range j.machines.systemPortClaims {
		if j.machines.mayBeMachineAddr(c.addr.Addr()) {
			owners[c] = j.systemPortOwner(c)
		}
	}

	reserveForAPI := func(c claim) {
		const owner = "the Kubernetes API"
		owners[c] = owner
		if j.machines.mayBeMachineAddr(c.addr.Addr()) {
			owners[c.nodePortClaim()] = owner
		}
	}

	for _, addr := range j.agentAPIAddrs {
		reserveForAPI(claim{addr, model.TCP})
	}
	if apiSlice := j.EndpointSlices.byName[model.APIService]; apiSlice != nil {
		for _, backend := range apiSlice.Slice.Backends {
			reserveForAPI(claim{backend.Addr, backend.Protocol})
		}
	}
	return owners
}

// updateReservedAddrs recomputes the addresses that the cluster reserves. It must run after a change to the nodes, to
// the API's endpoints, or to the Services that request system ports.
func (j *joiner) updateReservedAddrs() {
	// These settings decide which addresses count as a machine's, so rebuild all Services with an external address.
	if j.machineSettingsChanged() {
		m := &j.machines
		m.localNodeOnly = j.LocalNodeOnly
		m.extraAddrs = j.Restrictions.MachineAddrs
		m.apiAddrs = j.APIAddrs
		for addr := range m.servicesByExternalAddr {
			j.markServicesDirty(addr)
		}
	}

	j.claims.setSystemOwners(j.systemClaims())
	j.reservedAddrsUpToDate = true
}

// machineSettingsChanged reports whether LocalNodeOnly, MachineAddrs or APIAddrs has changed since the last call to
// updateReservedAddrs.
func (j *joiner) machineSettingsChanged() bool {
	m := &j.machines
	return m.localNodeOnly != j.LocalNodeOnly ||
		!slices.Equal(m.extraAddrs, j.Restrictions.MachineAddrs) ||
		!slices.Equal(m.apiAddrs, j.APIAddrs)
}

// mayBeMachineAddr reports whether addr may belong to one of the cluster's machines. 0.0.0.0 and :: stand for a
// NodePort, and match if any machine has an address of that IP family.
func (m *machineIndex) mayBeMachineAddr(addr netip.Addr) bool {
	if m.localNodeOnly {
		return true // the addresses of the other nodes are unknown
	}
	if addr.IsUnspecified() {
		sameFamily := func(other netip.Addr) bool { return other.Is6() == addr.Is6() }
		return m.addrCountByIs6[addr.Is6()] > 0 || slices.ContainsFunc(m.extraAddrs, sameFamily)
	}
	return m.nodeCountByAddr[addr] > 0 || slices.Contains(m.extraAddrs, addr)
}

// setFrontendFlags returns frontends with the fields SharedWithHost and Foreign set for each load balancer address. It
// copies the slice only if a frontend changes.
func (m *machineIndex) setFrontendFlags(svc *model.Service, frontends []model.Frontend) []model.Frontend {
	mark := func(f model.Frontend) model.Frontend {
		if f.Kind == model.LoadBalancer {
			addr := f.Addr.Addr()
			f.SharedWithHost = m.mayBeMachineAddr(addr) || slices.Contains(m.apiAddrs, addr)
			f.FromOtherLoadBalancer = hasForeignStatus(svc) && m.pools.PoolByAddr(addr) == nil
		}
		return f
	}

	needsUpdate := func(f model.Frontend) bool { return mark(f) != f }
	if !slices.ContainsFunc(frontends, needsUpdate) {
		return frontends
	}

	marked := slices.Clone(frontends)
	for i, f := range marked {
		marked[i] = mark(f)
	}
	return marked
}

// hasForeignStatus reports whether a controller other than minato or MetalLB assigned the load balancer addresses of a
// Service. Such an address can have other uses: kube-vip, for example, also serves the API on it.
func hasForeignStatus(svc *model.Service) bool {
	author := svc.LoadBalancer.StatusAuthor
	return author != model.AuthorMinato && author != model.AuthorMetalLB
}

// updatePools stores the new load balancing configuration, and rewrites the Services that depend on a change of it. An
// external address that has entered or left a pool matters, because only an address outside all pools can belong to
// another load balancer (Frontend.FromOtherLoadBalancer).
func (j *joiner) updatePools(e *model.Editor, next *model.LoadBalancing) {
	last := j.machines.pools
	j.machines.pools = next

	sameRanges := func(a, b model.Pool) bool { return slices.Equal(a.Ranges, b.Ranges) }
	isUnchanged := last != nil &&
		slices.EqualFunc(last.Pools, next.Pools, sameRanges) &&
		last.OtherLoadBalancer == next.OtherLoadBalancer &&
		last.Problem == next.Problem &&
		last.HasPoolsInOtherNamespaces == next.HasPoolsInOtherNamespaces
	if isUnchanged {
		return
	}

	for addr := range j.machines.servicesByExternalAddr {
		wasInPool := last.PoolByAddr(addr) != nil
		isInPool := next.PoolByAddr(addr) != nil
		if wasInPool != isInPool {
			j.markServicesDirty(addr)
		}
	}
	j.markChangedSourceRangeScopes()

	// Write the Services that were just marked as dirty.
	j.commitServices(e, map[*serviceRecord]struct{}{})
}
