package source

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// machineIndex are the addresses of the nodes, and those that the policy names, with the frontends that depend on them.
// So a node that comes or goes costs no loop over all nodes or Services.
type machineIndex struct {
	nodesByAddr   map[netip.Addr]int // how many nodes have the address
	addrsByFamily map[bool]int       // the sum of these numbers, by Is6
	extraAddrs    []netip.Addr
	apiAddrs      []netip.Addr         // see Batch.APIAddrs
	localNodeOnly bool                 // see Batch.LocalNodeOnly
	pools         *model.LoadBalancing // nil while they are not known

	servicesByExternalAddr map[netip.Addr][]*serviceRecord // the Services with a load balancer address or an externalIP
	systemPortClaims       map[claim]int                   // the number of frontends at an address with a system port

	nodePortAddrs map[netip.Addr]int      // how many nodes answer NodePorts at the address
	overlapAddrs  map[netip.Addr]struct{} // the addresses that are in both nodePortAddrs and external
}

func newMachineIndex() machineIndex {
	return machineIndex{
		nodesByAddr:            map[netip.Addr]int{},
		addrsByFamily:          map[bool]int{},
		servicesByExternalAddr: map[netip.Addr][]*serviceRecord{},
		systemPortClaims:       map[claim]int{},
		nodePortAddrs:          map[netip.Addr]int{},
		overlapAddrs:           map[netip.Addr]struct{}{},
	}
}

// addCount adds step to the number of a key, and keeps no zeros.
func addCount[K comparable](counts map[K]int, key K, delta int) {
	counts[key] += delta
	if counts[key] == 0 {
		delete(counts, key)
	}
}

// countNode adds the addresses of a node with step 1, and removes them with -1. n may be nil.
func (j *joiner) countNode(node *model.Node, delta int) {
	if node == nil {
		return
	}

	for _, addr := range slices.Concat(node.Addrs, node.External) {
		addCount(j.machines.nodesByAddr, addr, delta)
		addCount(j.machines.addrsByFamily, addr.Is6(), delta)
		j.markServicesDirty(addr)
	}

	proxied := model.Node{Addrs: node.Addrs, NodePorts: j.Restrictions.NodePortRanges, Proxy: j.Restrictions.ProxySettings}
	for _, addr := range node.Addrs {
		if !proxied.ServesNodePortsAt(addr) {
			continue
		}
		addCount(j.machines.nodePortAddrs, addr, delta)
		j.machines.updateOverlapAddr(addr)
		for _, r := range j.machines.servicesByExternalAddr[addr] {
			for _, f := range r.object.Frontends {
				if f.Addr.Addr() == addr {
					j.updateOverlaps(f)
				}
			}
		}
	}
}

func (m *machineIndex) updateOverlapAddr(a netip.Addr) {
	delete(m.overlapAddrs, a)
	if m.nodePortAddrs[a] > 0 && len(m.servicesByExternalAddr[a]) > 0 {
		m.overlapAddrs[a] = struct{}{}
	}
}

func (j *joiner) markServicesDirty(addr netip.Addr) {
	for _, r := range j.machines.servicesByExternalAddr[addr] {
		j.claims.dirtyServices[r] = struct{}{}
	}
}

// countFrontends does the same for the frontends of a Service.
func (j *joiner) countFrontends(r *serviceRecord, delta int) {
	m := &j.machines
	for _, f := range r.object.Frontends {
		if k := (claim{f.Addr, f.Protocol}); j.systemPortOwner(k) != "" {
			addCount(m.systemPortClaims, k, delta)
			j.reservationsCurrent = false
		}

		j.updateOverlaps(f)
		if f.Kind != model.LoadBalancer && f.Kind != model.ExternalIP {
			continue
		}

		addr := f.Addr.Addr()
		m.servicesByExternalAddr[addr] = slices.DeleteFunc(m.servicesByExternalAddr[addr], func(o *serviceRecord) bool { return o == r })
		if delta > 0 {
			m.servicesByExternalAddr[addr] = append(m.servicesByExternalAddr[addr], r)
		} else if len(m.servicesByExternalAddr[addr]) == 0 {
			delete(m.servicesByExternalAddr, addr)
		}
		m.updateOverlapAddr(addr)
	}
}

// systemPortOwner returns the part of the cluster that uses the port of a claim on every machine; empty if none does.
func (j *joiner) systemPortOwner(k claim) string {
	for _, ports := range [][]model.SystemPort{j.Restrictions.SystemPorts, model.SystemPorts()} {
		for _, p := range ports {
			if p.Port == k.addr.Port() && p.Protocol == k.protocol {
				return p.Owner
			}
		}
	}
	return ""
}

// systemClaims lists the addresses of the cluster itself, with the part that uses them: the system ports of machines
// that a Service asks for, the endpoints of the API, and the addresses at which agents reach it. A NodePort is at the
// addresses of all nodes, so the port numbers on machines are reserved for NodePorts too.
func (j *joiner) systemClaims() map[claim]string {
	all := map[claim]string{}
	for k := range j.machines.systemPortClaims {
		if j.machines.mayBeMachineAddr(k.addr.Addr()) {
			all[k] = j.systemPortOwner(k)
		}
	}

	reserveAPI := func(at netip.AddrPort, p model.Protocol) {
		const owner = "the Kubernetes API"
		all[claim{at, p}] = owner
		if !j.machines.mayBeMachineAddr(at.Addr()) {
			return
		}
		any := netip.IPv4Unspecified()
		if at.Addr().Is6() {
			any = netip.IPv6Unspecified()
		}
		all[claim{netip.AddrPortFrom(any, at.Port()), p}] = owner
	}

	for _, at := range j.agentAPIAddrs {
		reserveAPI(at, model.TCP)
	}

	if s := j.Slices.byName[model.APIService]; s != nil {
		for _, b := range s.Slice.Backends {
			reserveAPI(b.Addr, b.Protocol)
		}
	}
	return all
}

// updateReservations updates the reserved addresses after a change of nodes, of the API's endpoints, or of the Services that
// ask for system ports.
func (j *joiner) updateReservations() {
	m := &j.machines
	if j.machineSettingsChanged() {
		m.localNodeOnly = j.LocalNodeOnly
		m.extraAddrs = j.Restrictions.MachineAddrs
		m.apiAddrs = j.APIAddrs
		for addr := range m.servicesByExternalAddr {
			j.markServicesDirty(addr)
		}
	}
	j.claims.setSystemOwners(j.systemClaims())
	j.reservationsCurrent = true
}

// machineSettingsChanged reports whether the Batch has other settings about machines than those in force.
func (j *joiner) machineSettingsChanged() bool {
	m := &j.machines
	return m.localNodeOnly != j.LocalNodeOnly || !slices.Equal(m.extraAddrs, j.Restrictions.MachineAddrs) ||
		!slices.Equal(m.apiAddrs, j.APIAddrs)
}

// mayBeMachineAddr reports whether an address may be a machine's own. The unspecified address stands for all of its family.
func (m *machineIndex) mayBeMachineAddr(a netip.Addr) bool {
	if a.IsUnspecified() {
		return m.localNodeOnly || m.addrsByFamily[a.Is6()] > 0 ||
			slices.ContainsFunc(m.extraAddrs, func(p netip.Addr) bool { return p.Is6() == a.Is6() })
	}
	return m.localNodeOnly || m.nodesByAddr[a] > 0 || slices.Contains(m.extraAddrs, a)
}

// markFrontends sets Machine and Foreign of the frontends at the load balancer addresses of a Service.
func (m *machineIndex) markFrontends(s *model.Service, all []model.Frontend) []model.Frontend {
	marked := func(f model.Frontend) model.Frontend {
		if f.Kind == model.LoadBalancer {
			at := f.Addr.Addr()
			f.SharedWithHost, f.Foreign = m.mayBeMachineAddr(at) ||
				slices.Contains(m.apiAddrs, at), hasForeignStatus(s) && m.pools.PoolByAddr(at) == nil
		}
		return f
	}
	if !slices.ContainsFunc(all, func(f model.Frontend) bool { return marked(f) != f }) {
		return all
	}

	all = slices.Clone(all)
	for i := range all {
		all[i] = marked(all[i])
	}
	return all
}

// hasForeignStatus reports whether neither minato nor MetalLB has given a Service its addresses. Those of kube-vip, for
// example, are also those of the API.
func hasForeignStatus(svc *model.Service) bool {
	return svc.LoadBalancer.StatusAuthor != model.AuthorMinato && svc.LoadBalancer.StatusAuthor != model.AuthorMetalLB
}

// updatePools marks the frontends anew whose addresses have come into a pool, or have left it.
func (j *joiner) updatePools(e *model.Editor, next *model.LoadBalancing) {
	m := &j.machines
	sameRanges := func(a, b model.Pool) bool { return slices.Equal(a.Ranges, b.Ranges) }
	last := m.pools
	m.pools = next
	if last != nil && slices.EqualFunc(last.Pools, next.Pools, sameRanges) {
		return
	}
	for addr := range m.servicesByExternalAddr {
		if (last.PoolByAddr(addr) == nil) != (next.PoolByAddr(addr) == nil) {
			j.markServicesDirty(addr)
		}
	}
	j.commitServices(e, map[*serviceRecord]struct{}{})
}
