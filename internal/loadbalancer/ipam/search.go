package ipam

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// cursor names a search through one range of a pool.
type cursor struct {
	within model.AddrRange
	pool   *model.Pool
	last   bool // from the end
}

// search goes through a range once, however many Services come and go.
type search struct {
	next  netip.Addr   // where it goes on; invalid after the last address of the family
	holes []netip.Addr // before next, and released since; in the order of the search
}

func (c cursor) compare(a, b netip.Addr) int {
	if c.last {
		return b.Compare(a)
	}
	return a.Compare(b)
}

// free finds the first unused address of a pool. With last, it searches from the end.
func (a *allocator) free(p *model.Pool, ipv6, last bool) (netip.Addr, bool) {
	for i := range p.Ranges {
		if last {
			i = len(p.Ranges) - 1 - i
		}
		if r := p.Ranges[i]; r.First.Is6() == ipv6 {
			if addr, ok := a.search(cursor{r, p, last}); ok {
				return addr, true
			}
		}
	}
	return netip.Addr{}, false
}

func (a *allocator) search(c cursor) (netip.Addr, bool) {
	first := c.within.First
	step := netip.Addr.Next
	if c.last {
		first = c.within.Last
		step = netip.Addr.Prev
	}

	s := a.searches[c]
	if s == nil {
		s = &search{next: first}
		a.searches[c] = s
	}

	free := func(addr netip.Addr) bool {
		return len(a.users[addr])+len(a.named[addr]) == 0 && a.unfit(addr, c.pool).Text == "" && !a.onRequest(addr, c.pool)
	}

	for ; len(s.holes) > 0; s.holes = s.holes[1:] {
		if free(s.holes[0]) {
			return s.holes[0], true
		}
	}

	for ; s.next.IsValid() && c.within.Contains(s.next); s.next = step(s.next) {
		if free(s.next) {
			return s.next, true
		}
		if pods, ok := a.podRange(s.next); ok { // it may have 2^64 addresses, so the search goes on behind it
			s.next = model.RangeFromPrefix(pods).Last
			if c.last {
				s.next = model.RangeFromPrefix(pods).First
			}
		}
	}
	return netip.Addr{}, false
}

// reopen lets the searches that have passed an address find it again.
func (a *allocator) reopen(addr netip.Addr) {
	for c, s := range a.searches {
		if !c.within.Contains(addr) || (s.next.IsValid() && c.compare(addr, s.next) >= 0) {
			continue
		}
		if i, found := slices.BinarySearchFunc(s.holes, addr, c.compare); !found {
			s.holes = slices.Insert(s.holes, i, addr)
		}
	}
}

// forget releases all that a Service has or reserves.
func (a *allocator) forget(name model.ServiceName) {
	r := a.known[name]
	if r == nil {
		return
	}

	delete(a.known, name)
	for _, f := range r.families {
		if without(a.users, f.got, r) {
			a.reopen(f.got)
			a.assigned[PoolFamily{a.l.PoolByAddr(f.got).Object, f.ipv6}]--
			without(a.shared, r.svc.LoadBalancer.SharingKey, f.got)
		}
	}

	named := slices.Clone(r.svc.LoadBalancerAddrs)
	for _, f := range r.svc.Frontends {
		named = append(named, f.Addr.Addr())
	}

	for _, addr := range named {
		if without(a.named, addr, r.svc) {
			a.reopen(addr)
		}
	}
}

// without removes a value from a list in a map, and reports whether it was the last one there.
func without[K, V comparable](lists map[K][]V, key K, value V) (emptied bool) {
	list, found := lists[key]
	list = slices.DeleteFunc(list, func(v V) bool { return v == value })
	if len(list) > 0 {
		lists[key] = list
		return false
	}
	delete(lists, key)
	return found
}
