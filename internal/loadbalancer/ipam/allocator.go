package ipam

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// allocator tracks which addresses are in use. It must be rebuilt when the pools change, and when a node changes whose
// addresses overlap a pool.
type allocator struct {
	config           *model.LoadBalancing
	unavailableAddrs map[netip.Addr]string // addresses that no Service can get, each with who uses it, as in "node a"
	// reservations lists, for each address, the Services that use it without having been assigned it: as an externalIP, or
	// in a status that another load balancer has written.
	reservations  map[netip.Addr][]*model.Service
	podCIDRs      map[netip.Prefix]string   // pod CIDRs that overlap a pool, each with the name of its node
	holdersByAddr map[netip.Addr][]*request // the Services that each address is assigned to

	requests          map[model.ServiceName]*request // every Service that has an assigned or reserved address
	addrsBySharingKey map[string][]netip.Addr        // the assigned addresses that have a sharing key
	assignedCounts    map[PoolFamily]int
	freeAddrSearches  map[searchKey]*searchState
}

// newAllocator returns an allocator without any Services. It marks the addresses of nodes, pods and other machines as
// unavailable.
func newAllocator(s *model.Snapshot) *allocator {
	a := &allocator{
		config:            s.LoadBalancing,
		unavailableAddrs:  map[netip.Addr]string{},
		reservations:      map[netip.Addr][]*model.Service{},
		podCIDRs:          map[netip.Prefix]string{},
		holdersByAddr:     map[netip.Addr][]*request{},
		requests:          map[model.ServiceName]*request{},
		addrsBySharingKey: map[string][]netip.Addr{},
		assignedCounts:    map[PoolFamily]int{},
		freeAddrSearches:  map[searchKey]*searchState{},
	}

	for node := range s.Nodes() {
		for _, addr := range node.Addrs {
			a.unavailableAddrs[addr] = "node " + node.Name
		}
		for _, cidr := range node.PodCIDRs {
			if overlapsPool(a.config, cidr) {
				a.podCIDRs[cidr] = node.Name
			}
		}
	}

	maps.Copy(a.unavailableAddrs, a.config.TakenAddrs)
	for _, network := range a.config.Networks {
		if network.Addr().Is4() && network.Bits() < 31 { // a /31 or /32 has no network or broadcast address
			addrs := model.RangeFromPrefix(network)
			a.unavailableAddrs[addrs.First] = "the network " + network.String() + " itself"
			a.unavailableAddrs[addrs.Last] = "broadcasts of the network " + network.String()
		}
	}
	return a
}

// overlapsPool reports whether prefix contains an address of any pool.
func overlapsPool(config *model.LoadBalancing, prefix netip.Prefix) bool {
	for _, pool := range config.Pools {
		for _, r := range pool.Ranges {
			if r.Overlaps(model.RangeFromPrefix(prefix)) {
				return true
			}
		}
	}
	return false
}

// reserveUnmanaged reserves the status addresses and externalIPs of a Service whose status minato does not manage.
func (a *allocator) reserveUnmanaged(svc *model.Service) {
	for _, addr := range svc.LoadBalancerAddrs {
		a.addReservation(addr, svc)
	}
	a.reserveExternalIPs(svc)
}

// reserveExternalIPs reserves the externalIPs of a Service that lie in a pool that the Service may use.
func (a *allocator) reserveExternalIPs(svc *model.Service) {
	for _, frontend := range svc.Frontends {
		if frontend.Kind != model.ExternalIP {
			continue
		}
		addr := frontend.Addr.Addr()
		if pool := a.config.PoolByAddr(addr); pool != nil && pool.RefusalReason(svc) == "" {
			a.addReservation(addr, svc)
		}
	}
}

// addReservation records that svc uses addr. It keeps the list sorted, so that messages do not depend on the order of
// changes.
func (a *allocator) addReservation(addr netip.Addr, svc *model.Service) {
	a.reservations[addr] = append(a.reservations[addr], svc)
	slices.SortFunc(a.reservations[addr], func(x, y *model.Service) int { return x.Name.Compare(y.Name) })
}

// checkReservations returns a problem if another Service uses addr as an externalIP, or got it from another load
// balancer. Reservations do not apply to an address that is already assigned, because any Service can list any
// externalIP.
func (a *allocator) checkReservations(req *request, addr netip.Addr) model.Finding {
	if len(a.holdersByAddr[addr]) > 0 {
		return model.Finding{}
	}

	for _, other := range a.reservations[addr] {
		if other == req.svc {
			continue
		}
		if slices.Contains(other.LoadBalancerAddrs, addr) {
			return allocationProblemf("%q is used by Service %s", addr, other.Name).Fixf(adviceChooseAnother)
		}
		return allocationProblemf("%q is used by an externalIP of Service %s", addr, other.Name).Fixf(adviceChooseAnother)
	}
	return model.Finding{}
}

// allocateAll assigns addresses in three passes: Services first keep their current addresses, then get the addresses
// that they request, and finally get any free address. Each pass starts with the oldest Service, so that it wins any
// conflict.
func (a *allocator) allocateAll(requests []*request) {
	byAge := slices.Clone(requests)
	slices.SortFunc(byAge, compareRequests)
	for _, req := range byAge {
		a.reserveExternalIPs(req.svc)
	}

	runAllocationPass(byAge, a.keepCurrentAddr)

	// A Service with invalid settings keeps its addresses, but gets no new ones.
	byAge = slices.DeleteFunc(byAge, func(req *request) bool { return req.svc.LoadBalancer.Problem != "" })
	runAllocationPass(byAge, a.assignRequested)
	runAllocationPass(byAge, a.assignFromPools)
}

// runAllocationPass calls assign for each IP family of each request, unless that family already has an address.
func runAllocationPass(requests []*request, assign func(*request, *familyRequest)) {
	for _, req := range requests {
		for i := range req.families {
			if family := &req.families[i]; !family.assignedAddr.IsValid() {
				assign(req, family)
			}
		}
	}
}

// keepCurrentAddr lets a Service keep the address in its status, or records why it must release it.
func (a *allocator) keepCurrentAddr(req *request, family *familyRequest) {
	addr := family.currentAddr
	if !addr.IsValid() {
		return
	}

	wantPool := req.svc.LoadBalancer.Pool
	pool := a.config.PoolByAddr(addr)
	switch {
	case a.config.Problem != "" && len(a.config.Pools) == 0:
		family.assignedAddr = addr // the pools are unknown, so do not release anything
	case family.requestedAddr.IsValid() && family.requestedAddr != addr:
		family.releaseReason = fmt.Sprintf("the Service now asks for %s instead of %s", family.requestedAddr, addr)
	case pool == nil && a.config.Problem != "":
		family.assignedAddr = addr // the address's pool may be missing only because of the configuration error
	case pool == nil:
		family.releaseReason = fmt.Sprintf("%s is in no pool any more", addr)
	case pool.RefusalReason(req.svc) != "":
		family.releaseReason = pool.RefusalReason(req.svc)
	case wantPool != "" && wantPool != pool.Name:
		family.releaseReason = fmt.Sprintf("the Service asks for pool %q, and %s is in pool %q", wantPool, addr, pool.Name)
	default:
		family.releaseReason = a.checkConflicts(req, addr, pool).String()
		if family.releaseReason == "" {
			a.assignAddr(req, family, addr, pool)
		}
	}
}

// assignRequested assigns the address that a Service explicitly requests, or records why that is impossible.
func (a *allocator) assignRequested(req *request, family *familyRequest) {
	addr := family.requestedAddr
	if !addr.IsValid() {
		return
	}

	wantPool := req.svc.LoadBalancer.Pool
	pool := a.config.PoolByAddr(addr)
	switch {
	case len(a.config.Pools) == 0:
		family.problem = allocationProblemf("%s", a.describeConfigError())
	case pool == nil || pool.Replaced:
		// A pool that other pools have superseded (Replaced) assigns no new addresses.
		advice := "add it to a pool that this Service may use"
		if ranges := a.describeRanges(req.svc, family.ipv6, ""); ranges != "" {
			advice = "ask for an address in " + ranges + ", or add it to a pool"
		}
		family.problem = allocationProblemf("%q is not allowed in config", addr).Fixf("%s", advice)
	case pool.RefusalReason(req.svc) != "":
		family.problem = allocationProblemf("%q is not for this Service: %s", addr, pool.RefusalReason(req.svc))
	case wantPool != "" && wantPool != pool.Name:
		family.problem = allocationProblemf("%q is in pool %q, and the Service asks for pool %q", addr, pool.Name, wantPool)
	default:
		family.problem = cmp.Or(a.checkConflicts(req, addr, pool), a.checkReservations(req, addr))
		if family.problem.Text == "" {
			a.assignAddr(req, family, addr, pool)
		}
	}
}

// assignFromPools assigns a free address to a Service that requests no specific one. It uses the requested pool, or
// else the first pool with a free address. A Service with a sharing key gets an address that it can share, if there is
// one.
func (a *allocator) assignFromPools(req *request, family *familyRequest) {
	if family.requestedAddr.IsValid() {
		return
	}

	want := req.svc.LoadBalancer
	if want.Pool != "" && a.config.PoolByName(want.Pool) == nil {
		family.problem = allocationProblemf("unknown pool %q: %s", want.Pool, a.describePools())
		return
	}

	if want.SharingKey != "" {
		if addr, ok := a.findSharedAddr(req, family.ipv6); ok {
			a.assignAddr(req, family, addr, a.config.PoolByAddr(addr))
			return
		}
	}

	for i := range a.config.Pools {
		pool := &a.config.Pools[i]
		if !isEligiblePool(pool, req.svc) {
			continue
		}
		if addr, ok := a.findFreeAddr(pool, family.ipv6, want.PreferLastAddress); ok {
			a.assignAddr(req, family, addr, pool)
			return
		}
	}

	family.problem = a.explainExhaustion(req.svc, family.ipv6)
	family.problem.Fix += a.sharingHint(req, family) + a.apiAddrHint(req.svc)
}

// isEligiblePool reports whether a Service that requests no specific address may get one from pool.
func isEligiblePool(pool *model.Pool, svc *model.Service) bool {
	wantPool := svc.LoadBalancer.Pool
	selected := wantPool == pool.Name || (wantPool == "" && pool.AutoAssign)
	return selected && !pool.Replaced && pool.RefusalReason(svc) == ""
}

// findSharedAddr returns the lowest address that a Service can share with other Services that have its sharing key.
func (a *allocator) findSharedAddr(req *request, ipv6 bool) (lowest netip.Addr, ok bool) {
	for _, addr := range a.addrsBySharingKey[req.svc.LoadBalancer.SharingKey] {
		pool := a.config.PoolByAddr(addr)
		if addr.Is6() != ipv6 || !a.canShare(req, addr, pool) {
			continue
		}
		// Skip the addresses that a Service may share only if it requests them explicitly.
		if a.holderInOtherNamespace(req.svc, addr) != nil || a.requiresExplicitRequest(addr, pool) {
			continue
		}
		if !lowest.IsValid() || addr.Less(lowest) {
			lowest = addr
		}
	}
	return lowest, lowest.IsValid()
}

// assignAddr assigns addr to one IP family of a Service, and marks it as in use.
func (a *allocator) assignAddr(req *request, family *familyRequest, addr netip.Addr, pool *model.Pool) {
	family.assignedAddr = addr
	family.pool = pool.Name
	family.problem = model.Finding{}

	a.holdersByAddr[addr] = append(a.holdersByAddr[addr], req)
	if len(a.holdersByAddr[addr]) > 1 {
		return // a shared address is counted once
	}

	a.assignedCounts[PoolFamily{Object: a.config.PoolByAddr(addr).Object, IPv6: family.ipv6}]++
	if key := req.svc.LoadBalancer.SharingKey; key != "" {
		a.addrsBySharingKey[key] = append(a.addrsBySharingKey[key], addr)
	}
}

const adviceChooseAnother = "choose another address"

// checkAssignable returns a problem if addr cannot be assigned to any Service, and the zero Finding otherwise.
func (a *allocator) checkAssignable(addr netip.Addr, pool *model.Pool) model.Finding {
	if user := a.unavailableAddrs[addr]; user != "" {
		return allocationProblemf("%q is used by %s", addr, user).Fixf(adviceChooseAnother)
	}
	if pool.AvoidBuggyIPs && isBuggyIP(addr) {
		return allocationProblemf("pool %[2]q does not give out %[1]q (avoid-buggy-ips)", addr, pool.Name)
	}
	if cidr, ok := a.findPodCIDR(addr); ok {
		return allocationProblemf("%q is in the pod range of node %s", addr, a.podCIDRs[cidr]).
			Fixf("remove that range from pool %q", pool.Name)
	}
	return model.Finding{}
}

// isBuggyIP reports whether addr is an IPv4 address that ends in .0 or .255.
func isBuggyIP(addr netip.Addr) bool {
	if !addr.Is4() {
		return false
	}
	lastByte := addr.As4()[3]
	return lastByte == 0 || lastByte == 255
}

// requiresExplicitRequest reports whether a Service gets addr only by asking for it, because the Kubernetes API is
// served at that address. Asking for a pool that contains only addr, and has autoAssign off, also counts.
func (a *allocator) requiresExplicitRequest(addr netip.Addr, pool *model.Pool) bool {
	if !slices.Contains(a.config.APIAddrs, addr) {
		return false
	}
	isOnlyAddr := slices.Equal(pool.Ranges, []model.AddrRange{{First: addr, Last: addr}})
	return pool.AutoAssign || !isOnlyAddr
}

// findPodCIDR returns the pod CIDR that contains addr, if there is one. addr must be in a pool, because other pod CIDRs
// are not tracked.
func (a *allocator) findPodCIDR(addr netip.Addr) (netip.Prefix, bool) {
	for cidr := range a.podCIDRs {
		if cidr.Contains(addr) {
			return cidr, true
		}
	}
	return netip.Prefix{}, false
}

// checkConflicts returns a problem if addr cannot be assigned, or if the Service cannot share it with its current
// holders. It returns the zero Finding otherwise.
func (a *allocator) checkConflicts(req *request, addr netip.Addr, pool *model.Pool) model.Finding {
	if problem := a.checkAssignable(addr, pool); problem.Text != "" {
		return problem
	}
	for _, holder := range a.holdersByAddr[addr] {
		if problem := checkSharing(req.svc, holder.svc, addr); problem.Text != "" {
			return problem
		}
	}
	return model.Finding{}
}
