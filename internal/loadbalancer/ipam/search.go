package ipam

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// searchKey names a search through one range of a pool.
type searchKey struct {
	addrRange model.AddrRange
	pool      *model.Pool
	reverse   bool // from the end
}

// searchState goes through a range once, however many Services come and go.
type searchState struct {
	next     netip.Addr   // where it goes on; invalid after the last address of the family
	released []netip.Addr // before next, and released since; in the order of the search
}

func (c searchKey) compareAddrs(a, b netip.Addr) int {
	if c.reverse {
		return b.Compare(a)
	}
	return a.Compare(b)
}

// findFreeAddr finds the first unused address of a pool. With last, it searches from the end.
func (a *allocator) findFreeAddr(p *model.Pool, ipv6, last bool) (netip.Addr, bool) {
	for i := range p.Ranges {
		if last {
			i = len(p.Ranges) - 1 - i
		}
		if r := p.Ranges[i]; r.First.Is6() == ipv6 {
			if addr, ok := a.searchRange(searchKey{r, p, last}); ok {
				return addr, true
			}
		}
	}
	return netip.Addr{}, false
}

func (a *allocator) searchRange(c searchKey) (netip.Addr, bool) {
	first := c.addrRange.First
	step := netip.Addr.Next
	if c.reverse {
		first = c.addrRange.Last
		step = netip.Addr.Prev
	}

	s := a.searches[c]
	if s == nil {
		s = &searchState{next: first}
		a.searches[c] = s
	}

	free := func(addr netip.Addr) bool {
		return len(a.holders[addr])+len(a.reservations[addr]) == 0 && a.checkAssignable(addr, c.pool).Text == "" && !a.requiresExplicitRequest(addr, c.pool)
	}

	for ; len(s.released) > 0; s.released = s.released[1:] {
		if free(s.released[0]) {
			return s.released[0], true
		}
	}

	for ; s.next.IsValid() && c.addrRange.Contains(s.next); s.next = step(s.next) {
		if free(s.next) {
			return s.next, true
		}
		if pods, ok := a.findPodCIDR(s.next); ok { // it may have 2^64 addresses, so the search goes on behind it
			s.next = model.RangeFromPrefix(pods).Last
			if c.reverse {
				s.next = model.RangeFromPrefix(pods).First
			}
		}
	}
	return netip.Addr{}, false
}

// markReleased lets the searches that have passed an address find it again.
func (a *allocator) markReleased(addr netip.Addr) {
	for c, s := range a.searches {
		if !c.addrRange.Contains(addr) || (s.next.IsValid() && c.compareAddrs(addr, s.next) >= 0) {
			continue
		}
		if i, found := slices.BinarySearchFunc(s.released, addr, c.compareAddrs); !found {
			s.released = slices.Insert(s.released, i, addr)
		}
	}
}

// releaseService releases all that a Service has or reserves.
func (a *allocator) releaseService(name model.ServiceName) {
	r := a.requests[name]
	if r == nil {
		return
	}

	delete(a.requests, name)
	for _, f := range r.families {
		if removeFromList(a.holders, f.assigned, r) {
			a.markReleased(f.assigned)
			a.assignedCounts[PoolFamily{a.config.PoolByAddr(f.assigned).Object, f.ipv6}]--
			removeFromList(a.addrsBySharingKey, r.svc.LoadBalancer.SharingKey, f.assigned)
		}
	}

	named := slices.Clone(r.svc.LoadBalancerAddrs)
	for _, f := range r.svc.Frontends {
		named = append(named, f.Addr.Addr())
	}

	for _, addr := range named {
		if removeFromList(a.reservations, addr, r.svc) {
			a.markReleased(addr)
		}
	}
}

// removeFromList removes a value from a list in a map, and reports whether it was the last one there.
func removeFromList[K, V comparable](lists map[K][]V, key K, value V) (emptied bool) {
	list, found := lists[key]
	list = slices.DeleteFunc(list, func(v V) bool { return v == value })
	if len(list) > 0 {
		lists[key] = list
		return false
	}
	delete(lists, key)
	return found
}
