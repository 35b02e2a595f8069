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
	l     *model.LoadBalancing
	other map[netip.Addr]string           // addresses that our Services cannot have, with their users in words
	named map[netip.Addr][]*model.Service // by addresses in their externalIPs, or in a status that is not ours
	pods  map[netip.Prefix]string         // ranges of pods that meet a pool, by node
	users map[netip.Addr][]*request       // our Services by their addresses

	known    map[model.ServiceName]*request // all Services in named and users
	shared   map[string][]netip.Addr        // the addresses in users, by their sharing keys
	assigned map[PoolFamily]int             // counts the addresses in users
	searches map[cursor]*search
}

func newAllocator(s *model.Snapshot) *allocator {
	a := &allocator{
		l:        s.LoadBalancing,
		other:    map[netip.Addr]string{},
		named:    map[netip.Addr][]*model.Service{},
		pods:     map[netip.Prefix]string{},
		users:    map[netip.Addr][]*request{},
		known:    map[model.ServiceName]*request{},
		shared:   map[string][]netip.Addr{},
		assigned: map[PoolFamily]int{},
		searches: map[cursor]*search{},
	}

	for n := range s.Nodes() {
		for _, addr := range n.Addrs {
			a.other[addr] = "node " + n.Name
		}
		for _, c := range n.PodCIDRs {
			if a.meetsPool(c) {
				a.pods[c] = n.Name
			}
		}
	}

	maps.Copy(a.other, a.l.Taken)
	for _, p := range a.l.Networks {
		if p.Addr().Is4() && p.Bits() < 31 {
			a.other[model.RangeFromPrefix(p).First] = "the network " + p.String() + " itself"
			a.other[model.RangeFromPrefix(p).Last] = "broadcasts of the network " + p.String()
		}
	}
	return a
}

func (a *allocator) meetsPool(p netip.Prefix) bool {
	return slices.ContainsFunc(a.l.Pools, func(pool model.Pool) bool {
		return slices.ContainsFunc(pool.Ranges, func(r model.AddrRange) bool {
			return r.Overlaps(model.RangeFromPrefix(p))
		})
	})
}

// reserveOther reserves the addresses of a Service that is not ours.
func (a *allocator) reserveOther(s *model.Service) {
	for _, addr := range s.LoadBalancerAddrs {
		a.name(addr, s)
	}
	a.reserveExternal(s)
}

// reserveExternal reserves the externalIPs of a Service, unless their pool does not serve it.
func (a *allocator) reserveExternal(s *model.Service) {
	for _, f := range s.Frontends {
		if f.Kind != model.ExternalIP {
			continue
		}
		addr := f.Addr.Addr()
		if pool := a.l.PoolByAddr(addr); pool != nil && pool.RefusalReason(s) == "" {
			a.name(addr, s)
		}
	}
}

// name keeps the Services that name an address sorted, so that reasons do not depend on the order of changes.
func (a *allocator) name(addr netip.Addr, s *model.Service) {
	a.named[addr] = append(a.named[addr], s)
	slices.SortFunc(a.named[addr], func(x, y *model.Service) int { return x.Name.Compare(y.Name) })
}

// reserved says which other Service keeps a free address from being given; empty if none does. Anybody can name any
// address, so this never counts against Services that have the address already.
func (a *allocator) reserved(r *request, addr netip.Addr) model.Finding {
	for _, s := range a.named[addr] {
		switch {
		case s == r.svc || len(a.users[addr]) > 0:
		case slices.Contains(s.LoadBalancerAddrs, addr):
			return problemf("%q is used by Service %s", addr, s.Name).Fixf(chooseAnother)
		default:
			return problemf("%q is used by an externalIP of Service %s", addr, s.Name).Fixf(chooseAnother)
		}
	}
	return model.Finding{}
}

// settle decides about all Services. First they keep the addresses that are still right, then they get the addresses
// that they ask for, then the others get any address. In each step the oldest Service comes first, so a newer one never
// takes an address from it.
func (a *allocator) settle(all []*request) {
	byAge := slices.Clone(all)
	slices.SortFunc(byAge, older)
	for _, r := range byAge {
		a.reserveExternal(r.svc)
	}

	for _, step := range []func(*request, *family){a.keep, a.giveAsked, a.giveAny} {
		for _, r := range byAge {
			for i := range r.families {
				if f := &r.families[i]; !f.got.IsValid() {
					step(r, f)
				}
			}
		}
		// keeps what it has
		byAge = slices.DeleteFunc(byAge, func(r *request) bool { return r.svc.LoadBalancer.Problem != "" })
	}
}

// keep lets a Service keep the address in its status, if that is still right.
func (a *allocator) keep(r *request, f *family) {
	if !f.had.IsValid() {
		return
	}

	want := r.svc.LoadBalancer
	pool := a.l.PoolByAddr(f.had)
	switch {
	case a.l.Problem != "" && len(a.l.Pools) == 0:
		f.got = f.had // without a valid configuration, every address may be right
	case f.asked.IsValid() && f.asked != f.had:
		f.dropped = fmt.Sprintf("the Service now asks for %s instead of %s", f.asked, f.had)
	case pool == nil && a.l.Problem != "":
		f.got = f.had // its pool may be the one with the error
	case pool == nil:
		f.dropped = fmt.Sprintf("%s is in no pool any more", f.had)
	case pool.RefusalReason(r.svc) != "":
		f.dropped = pool.RefusalReason(r.svc)
	case want.Pool != "" && want.Pool != pool.Name:
		f.dropped = fmt.Sprintf("the Service asks for pool %q, and %s is in pool %q", want.Pool, f.had, pool.Name)
	default:
		f.dropped = a.conflict(r, f.had, pool).String()
		if f.dropped == "" {
			a.take(r, f, f.had, pool)
		}
	}
}

// giveAsked gives a Service the address that it asks for.
func (a *allocator) giveAsked(r *request, f *family) {
	if !f.asked.IsValid() {
		return
	}

	pool := a.l.PoolByAddr(f.asked)
	want := r.svc.LoadBalancer
	switch {
	case len(a.l.Pools) == 0:
		f.problem = problemf("%s", a.noPools())
	case pool == nil || pool.Replaced:
		advice := "add it to a pool that this Service may use"
		if ranges := a.ranges(r.svc, f.ipv6, ""); ranges != "" {
			advice = "ask for an address in " + ranges + ", or add it to a pool"
		}
		f.problem = problemf("%q is not allowed in config", f.asked).Fixf("%s", advice)
	case pool.RefusalReason(r.svc) != "":
		f.problem = problemf("%q is not for this Service: %s", f.asked, pool.RefusalReason(r.svc))
	case want.Pool != "" && want.Pool != pool.Name:
		f.problem = problemf("%q is in pool %q, and the Service asks for pool %q", f.asked, pool.Name, want.Pool)
	default:
		f.problem = cmp.Or(a.conflict(r, f.asked, pool), a.reserved(r, f.asked))
		if f.problem.Text == "" {
			a.take(r, f, f.asked, pool)
		}
	}
}

// giveAny gives a Service a free address of the pool that it asks for, or else of the first pool that has one. A
// Service with a sharing key gets an address that it can share, if there is one.
func (a *allocator) giveAny(r *request, f *family) {
	if f.asked.IsValid() {
		return
	}

	want := r.svc.LoadBalancer
	if want.Pool != "" && a.l.PoolByName(want.Pool) == nil {
		f.problem = problemf("unknown pool %q: %s", want.Pool, a.poolNames())
		return
	}
	if want.SharingKey != "" && a.giveShared(r, f) {
		return
	}

	for i := range a.l.Pools {
		pool := &a.l.Pools[i]
		if !eligible(pool, r.svc) {
			continue
		}
		if addr, ok := a.free(pool, f.ipv6, want.PreferLast); ok {
			a.take(r, f, addr, pool)
			return
		}
	}

	f.problem = a.exhausted(r.svc, f.ipv6)
	f.problem.Fix += a.sharingHint(r, f)
	for _, addr := range a.l.APIAddrs {
		if pool := a.l.PoolByAddr(addr); pool != nil && eligible(pool, r.svc) && a.onRequest(addr, pool) &&
			a.unfit(addr, pool).Text == "" {
			f.problem.Fix += fmt.Sprintf(". %s leads to the Kubernetes API, so it is given only on request", addr)
		}
	}
}

func eligible(p *model.Pool, s *model.Service) bool {
	want := s.LoadBalancer.Pool
	return !p.Replaced && (want == p.Name || (want == "" && p.AutoAssign)) && p.RefusalReason(s) == ""
}

// giveShared gives a Service the lowest address of other Services with the same sharing key.
func (a *allocator) giveShared(r *request, f *family) bool {
	var best netip.Addr
	for _, addr := range a.shared[r.svc.LoadBalancer.SharingKey] {
		pool := a.l.PoolByAddr(addr)
		if addr.Is6() == f.ipv6 && eligible(pool, r.svc) && a.conflict(r, addr, pool).Text == "" &&
			a.foreignUser(r.svc, addr) == nil && !a.onRequest(addr, pool) && (!best.IsValid() || addr.Less(best)) {
			best = addr
		}
	}
	if best.IsValid() {
		a.take(r, f, best, a.l.PoolByAddr(best))
	}
	return best.IsValid()
}

func (a *allocator) take(r *request, f *family, addr netip.Addr, p *model.Pool) {
	f.got = addr
	f.pool = p.Name
	f.problem = model.Finding{}
	a.users[addr] = append(a.users[addr], r)
	if len(a.users[addr]) > 1 {
		return
	}
	a.assigned[PoolFamily{a.l.PoolByAddr(addr).Object, f.ipv6}]++
	if key := r.svc.LoadBalancer.SharingKey; key != "" {
		a.shared[key] = append(a.shared[key], addr)
	}
}

const chooseAnother = "choose another address"

// unfit says why no Service can have an address, zero if one can.
func (a *allocator) unfit(addr netip.Addr, p *model.Pool) model.Finding {
	if user := a.other[addr]; user != "" {
		return problemf("%q is used by %s", addr, user).Fixf(chooseAnother)
	}
	if b := addr.AsSlice(); p.AvoidBuggyIPs && addr.Is4() && (b[3] == 0 || b[3] == 255) {
		return problemf("pool %[2]q does not give out %[1]q (avoid-buggy-ips)", addr, p.Name)
	}
	if pods, ok := a.podRange(addr); ok {
		return problemf("%q is in the pod range of node %s", addr, a.pods[pods]).
			Fixf("remove that range from pool %q", p.Name)
	}
	return model.Finding{}
}

// onRequest reports whether only a Service that names an address gets it. To name a pool with this single address
// counts as the same.
func (a *allocator) onRequest(addr netip.Addr, p *model.Pool) bool {
	return slices.Contains(a.l.APIAddrs, addr) &&
		(p.AutoAssign || !slices.Equal(p.Ranges, []model.AddrRange{{First: addr, Last: addr}}))
}

// podRange finds the range of pods that has an address of a pool.
func (a *allocator) podRange(addr netip.Addr) (netip.Prefix, bool) {
	for c := range a.pods {
		if c.Contains(addr) {
			return c, true
		}
	}
	return netip.Prefix{}, false
}

// conflict says why a Service cannot have an address, zero if it can.
func (a *allocator) conflict(r *request, addr netip.Addr, p *model.Pool) model.Finding {
	if why := a.unfit(addr, p); why.Text != "" {
		return why
	}
	for _, o := range a.users[addr] {
		if why := sharing(r.svc, o.svc, addr); why.Text != "" {
			return why
		}
	}
	return model.Finding{}
}
