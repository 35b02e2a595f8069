package ipam

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// allocator knows which addresses are in use, as long as the pools and the nodes in them stay the same.
type allocator struct {
	config       *model.LoadBalancing
	unavailable  map[netip.Addr]string           // addresses that our Services cannot have, with their users in words
	reservations map[netip.Addr][]*model.Service // by addresses in their externalIPs, or in a status that is not ours
	podCIDRs     map[netip.Prefix]string         // ranges of pods that meet a pool, by node
	holders      map[netip.Addr][]*request       // our Services by their addresses

	requests          map[model.ServiceName]*request // all Services in named and users
	addrsBySharingKey map[string][]netip.Addr        // the addresses in users, by their sharing keys
	assignedCounts    map[PoolFamily]int             // counts the addresses in users
	searches          map[searchKey]*searchState
}

func newAllocator(s *model.Snapshot) *allocator {
	a := &allocator{
		config:            s.LoadBalancing,
		unavailable:       map[netip.Addr]string{},
		reservations:      map[netip.Addr][]*model.Service{},
		podCIDRs:          map[netip.Prefix]string{},
		holders:           map[netip.Addr][]*request{},
		requests:          map[model.ServiceName]*request{},
		addrsBySharingKey: map[string][]netip.Addr{},
		assignedCounts:    map[PoolFamily]int{},
		searches:          map[searchKey]*searchState{},
	}

	for n := range s.Nodes() {
		for _, addr := range n.Addrs {
			a.unavailable[addr] = "node " + n.Name
		}
		for _, c := range n.PodCIDRs {
			if a.overlapsPool(c) {
				a.podCIDRs[c] = n.Name
			}
		}
	}

	maps.Copy(a.unavailable, a.config.Taken)
	for _, p := range a.config.Networks {
		if p.Addr().Is4() && p.Bits() < 31 {
			a.unavailable[model.RangeFromPrefix(p).First] = "the network " + p.String() + " itself"
			a.unavailable[model.RangeFromPrefix(p).Last] = "broadcasts of the network " + p.String()
		}
	}
	return a
}

func (a *allocator) overlapsPool(p netip.Prefix) bool {
	return slices.ContainsFunc(a.config.Pools, func(pool model.Pool) bool {
		return slices.ContainsFunc(pool.Ranges, func(r model.AddrRange) bool {
			return r.Overlaps(model.RangeFromPrefix(p))
		})
	})
}

// reserveUnmanaged reserves the addresses of a Service that is not ours.
func (a *allocator) reserveUnmanaged(s *model.Service) {
	for _, addr := range s.LoadBalancerAddrs {
		a.addReservation(addr, s)
	}
	a.reserveExternalIPs(s)
}

// reserveExternalIPs reserves the externalIPs of a Service, unless their pool does not serve it.
func (a *allocator) reserveExternalIPs(s *model.Service) {
	for _, f := range s.Frontends {
		if f.Kind != model.ExternalIP {
			continue
		}
		addr := f.Addr.Addr()
		if pool := a.config.PoolByAddr(addr); pool != nil && pool.RefusalReason(s) == "" {
			a.addReservation(addr, s)
		}
	}
}

// addReservation keeps the Services that name an address sorted, so that reasons do not depend on the order of changes.
func (a *allocator) addReservation(addr netip.Addr, s *model.Service) {
	a.reservations[addr] = append(a.reservations[addr], s)
	slices.SortFunc(a.reservations[addr], func(x, y *model.Service) int { return x.Name.Compare(y.Name) })
}

// checkReservations says which other Service keeps a free address from being given; empty if none does. Anybody can name any
// address, so this never counts against Services that have the address already.
func (a *allocator) checkReservations(r *request, addr netip.Addr) model.Finding {
	for _, s := range a.reservations[addr] {
		switch {
		case s == r.svc || len(a.holders[addr]) > 0:
		case slices.Contains(s.LoadBalancerAddrs, addr):
			return allocationProblemf("%q is used by Service %s", addr, s.Name).Fixf(adviceChooseAnother)
		default:
			return allocationProblemf("%q is used by an externalIP of Service %s", addr, s.Name).Fixf(adviceChooseAnother)
		}
	}
	return model.Finding{}
}

// allocateAll decides about all Services. First they keep the addresses that are still right, then they get the addresses
// that they ask for, then the others get any address. In each step the oldest Service comes first, so a newer one never
// takes an address from it.
func (a *allocator) allocateAll(all []*request) {
	byAge := slices.Clone(all)
	slices.SortFunc(byAge, compareRequests)
	for _, r := range byAge {
		a.reserveExternalIPs(r.svc)
	}

	for _, step := range []func(*request, *familyRequest){a.keepCurrent, a.assignRequested, a.assignFromPools} {
		for _, r := range byAge {
			for i := range r.families {
				if f := &r.families[i]; !f.assigned.IsValid() {
					step(r, f)
				}
			}
		}
		// keeps what it has
		byAge = slices.DeleteFunc(byAge, func(r *request) bool { return r.svc.LoadBalancer.Problem != "" })
	}
}

// keepCurrent lets a Service keep the address in its status, if that is still right.
func (a *allocator) keepCurrent(r *request, f *familyRequest) {
	if !f.current.IsValid() {
		return
	}

	want := r.svc.LoadBalancer
	pool := a.config.PoolByAddr(f.current)
	switch {
	case a.config.Problem != "" && len(a.config.Pools) == 0:
		f.assigned = f.current // without a valid configuration, every address may be right
	case f.requested.IsValid() && f.requested != f.current:
		f.releaseReason = fmt.Sprintf("the Service now asks for %s instead of %s", f.requested, f.current)
	case pool == nil && a.config.Problem != "":
		f.assigned = f.current // its pool may be the one with the error
	case pool == nil:
		f.releaseReason = fmt.Sprintf("%s is in no pool any more", f.current)
	case pool.RefusalReason(r.svc) != "":
		f.releaseReason = pool.RefusalReason(r.svc)
	case want.Pool != "" && want.Pool != pool.Name:
		f.releaseReason = fmt.Sprintf("the Service asks for pool %q, and %s is in pool %q", want.Pool, f.current, pool.Name)
	default:
		f.releaseReason = a.checkConflicts(r, f.current, pool).String()
		if f.releaseReason == "" {
			a.assignAddr(r, f, f.current, pool)
		}
	}
}

// assignRequested gives a Service the address that it asks for.
func (a *allocator) assignRequested(r *request, f *familyRequest) {
	if !f.requested.IsValid() {
		return
	}

	pool := a.config.PoolByAddr(f.requested)
	want := r.svc.LoadBalancer
	switch {
	case len(a.config.Pools) == 0:
		f.problem = allocationProblemf("%s", a.describeConfigError())
	case pool == nil || pool.Replaced:
		advice := "add it to a pool that this Service may use"
		if ranges := a.describeRanges(r.svc, f.ipv6, ""); ranges != "" {
			advice = "ask for an address in " + ranges + ", or add it to a pool"
		}
		f.problem = allocationProblemf("%q is not allowed in config", f.requested).Fixf("%s", advice)
	case pool.RefusalReason(r.svc) != "":
		f.problem = allocationProblemf("%q is not for this Service: %s", f.requested, pool.RefusalReason(r.svc))
	case want.Pool != "" && want.Pool != pool.Name:
		f.problem = allocationProblemf("%q is in pool %q, and the Service asks for pool %q", f.requested, pool.Name, want.Pool)
	default:
		f.problem = cmp.Or(a.checkConflicts(r, f.requested, pool), a.checkReservations(r, f.requested))
		if f.problem.Text == "" {
			a.assignAddr(r, f, f.requested, pool)
		}
	}
}

// assignFromPools gives a Service a free address of the pool that it asks for, or else of the first pool that has one. A
// Service with a sharing key gets an address that it can share, if there is one.
func (a *allocator) assignFromPools(r *request, f *familyRequest) {
	if f.requested.IsValid() {
		return
	}

	want := r.svc.LoadBalancer
	if want.Pool != "" && a.config.PoolByName(want.Pool) == nil {
		f.problem = allocationProblemf("unknown pool %q: %s", want.Pool, a.describePools())
		return
	}
	if want.SharingKey != "" && a.assignShared(r, f) {
		return
	}

	for i := range a.config.Pools {
		pool := &a.config.Pools[i]
		if !isEligiblePool(pool, r.svc) {
			continue
		}
		if addr, ok := a.findFreeAddr(pool, f.ipv6, want.PreferLast); ok {
			a.assignAddr(r, f, addr, pool)
			return
		}
	}

	f.problem = a.explainExhaustion(r.svc, f.ipv6)
	f.problem.Fix += a.sharingHint(r, f)
	for _, addr := range a.config.APIAddrs {
		if pool := a.config.PoolByAddr(addr); pool != nil && isEligiblePool(pool, r.svc) && a.requiresExplicitRequest(addr, pool) &&
			a.checkAssignable(addr, pool).Text == "" {
			f.problem.Fix += fmt.Sprintf(". %s leads to the Kubernetes API, so it is given only on request", addr)
		}
	}
}

func isEligiblePool(p *model.Pool, s *model.Service) bool {
	want := s.LoadBalancer.Pool
	return !p.Replaced && (want == p.Name || (want == "" && p.AutoAssign)) && p.RefusalReason(s) == ""
}

// assignShared gives a Service the lowest address of other Services with the same sharing key.
func (a *allocator) assignShared(r *request, f *familyRequest) bool {
	var best netip.Addr
	for _, addr := range a.addrsBySharingKey[r.svc.LoadBalancer.SharingKey] {
		pool := a.config.PoolByAddr(addr)
		if addr.Is6() == f.ipv6 && isEligiblePool(pool, r.svc) && a.checkConflicts(r, addr, pool).Text == "" &&
			a.holderInOtherNamespace(r.svc, addr) == nil && !a.requiresExplicitRequest(addr, pool) && (!best.IsValid() || addr.Less(best)) {
			best = addr
		}
	}
	if best.IsValid() {
		a.assignAddr(r, f, best, a.config.PoolByAddr(best))
	}
	return best.IsValid()
}

func (a *allocator) assignAddr(r *request, f *familyRequest, addr netip.Addr, p *model.Pool) {
	f.assigned = addr
	f.pool = p.Name
	f.problem = model.Finding{}
	a.holders[addr] = append(a.holders[addr], r)
	if len(a.holders[addr]) > 1 {
		return
	}
	a.assignedCounts[PoolFamily{a.config.PoolByAddr(addr).Object, f.ipv6}]++
	if key := r.svc.LoadBalancer.SharingKey; key != "" {
		a.addrsBySharingKey[key] = append(a.addrsBySharingKey[key], addr)
	}
}

const adviceChooseAnother = "choose another address"

// checkAssignable says why no Service can have an address, zero if one can.
func (a *allocator) checkAssignable(addr netip.Addr, p *model.Pool) model.Finding {
	if user := a.unavailable[addr]; user != "" {
		return allocationProblemf("%q is used by %s", addr, user).Fixf(adviceChooseAnother)
	}
	if b := addr.AsSlice(); p.AvoidBuggyIPs && addr.Is4() && (b[3] == 0 || b[3] == 255) {
		return allocationProblemf("pool %[2]q does not give out %[1]q (avoid-buggy-ips)", addr, p.Name)
	}
	if pods, ok := a.findPodCIDR(addr); ok {
		return allocationProblemf("%q is in the pod range of node %s", addr, a.podCIDRs[pods]).
			Fixf("remove that range from pool %q", p.Name)
	}
	return model.Finding{}
}

// requiresExplicitRequest reports whether only a Service that names an address gets it. To name a pool with this single address
// counts as the same.
func (a *allocator) requiresExplicitRequest(addr netip.Addr, p *model.Pool) bool {
	return slices.Contains(a.config.APIAddrs, addr) &&
		(p.AutoAssign || !slices.Equal(p.Ranges, []model.AddrRange{{First: addr, Last: addr}}))
}

// findPodCIDR finds the range of pods that has an address of a pool.
func (a *allocator) findPodCIDR(addr netip.Addr) (netip.Prefix, bool) {
	for c := range a.podCIDRs {
		if c.Contains(addr) {
			return c, true
		}
	}
	return netip.Prefix{}, false
}

// checkConflicts says why a Service cannot have an address, zero if it can.
func (a *allocator) checkConflicts(r *request, addr netip.Addr, p *model.Pool) model.Finding {
	if why := a.checkAssignable(addr, p); why.Text != "" {
		return why
	}
	for _, o := range a.holders[addr] {
		if why := checkSharing(r.svc, o.svc, addr); why.Text != "" {
			return why
		}
	}
	return model.Finding{}
}
