package ipam

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// searchKey identifies a search for free addresses in one range of a pool.
type searchKey struct {
	addrRange model.AddrRange
	pool      *model.Pool
	reverse   bool // search from the last address to the first
}

// searchState is the progress of a search. It is kept between allocations, so that a range is scanned only once,
// however many Services come and go.
type searchState struct {
	nextAddr      netip.Addr   // where the scan resumes; invalid once it has passed the end of the address space
	releasedAddrs []netip.Addr // addresses before nextAddr that have become free again, in search order
}

// compareAddrs orders two addresses in the direction of the search.
func (k searchKey) compareAddrs(a, b netip.Addr) int {
	if k.reverse {
		return b.Compare(a)
	}
	return a.Compare(b)
}

// findFreeAddr returns the first free address of one IP family in a pool, or the last one if reverse is set.
func (a *allocator) findFreeAddr(pool *model.Pool, ipv6, reverse bool) (netip.Addr, bool) {
	for i := range pool.Ranges {
		addrRange := pool.Ranges[i]
		if reverse {
			addrRange = pool.Ranges[len(pool.Ranges)-1-i]
		}
		if addrRange.First.Is6() != ipv6 {
			continue
		}

		if addr, ok := a.searchRange(searchKey{addrRange: addrRange, pool: pool, reverse: reverse}); ok {
			return addr, true
		}
	}
	return netip.Addr{}, false
}

// searchRange returns the next free address of a range. It tries released addresses first, and then resumes the scan.
func (a *allocator) searchRange(key searchKey) (netip.Addr, bool) {
	start := key.addrRange.First
	step := netip.Addr.Next
	if key.reverse {
		start = key.addrRange.Last
		step = netip.Addr.Prev
	}

	state := a.freeAddrSearches[key]
	if state == nil {
		state = &searchState{nextAddr: start}
		a.freeAddrSearches[key] = state
	}

	// The address stays in the list when it is returned. If it gets assigned, the next search removes it.
	for len(state.releasedAddrs) > 0 {
		if addr := state.releasedAddrs[0]; a.isFree(addr, key.pool) {
			return addr, true
		}
		state.releasedAddrs = state.releasedAddrs[1:]
	}

	for state.nextAddr.IsValid() && key.addrRange.Contains(state.nextAddr) {
		if a.isFree(state.nextAddr, key.pool) {
			return state.nextAddr, true
		}

		// Skip a pod CIDR in one step, because it may have 2^64 addresses.
		if cidr, ok := a.findPodCIDR(state.nextAddr); ok {
			pods := model.RangeFromPrefix(cidr)
			state.nextAddr = pods.Last
			if key.reverse {
				state.nextAddr = pods.First
			}
		}
		state.nextAddr = step(state.nextAddr)
	}
	return netip.Addr{}, false
}

// isFree reports whether addr is unused, and may be assigned to a Service that did not request it.
func (a *allocator) isFree(addr netip.Addr, pool *model.Pool) bool {
	if len(a.holdersByAddr[addr]) > 0 || len(a.reservations[addr]) > 0 {
		return false
	}
	return a.checkAssignable(addr, pool).Text == "" && !a.requiresExplicitRequest(addr, pool)
}

// markReleased lets the searches that have already scanned past addr find it again.
func (a *allocator) markReleased(addr netip.Addr) {
	for key, state := range a.freeAddrSearches {
		passed := !state.nextAddr.IsValid() || key.compareAddrs(addr, state.nextAddr) < 0
		if !passed || !key.addrRange.Contains(addr) {
			continue
		}
		if i, found := slices.BinarySearchFunc(state.releasedAddrs, addr, key.compareAddrs); !found {
			state.releasedAddrs = slices.Insert(state.releasedAddrs, i, addr)
		}
	}
}

// releaseService releases all addresses that a Service holds or has reserved.
func (a *allocator) releaseService(name model.ServiceName) {
	req := a.requests[name]
	if req == nil {
		return
	}
	delete(a.requests, name)

	// An address becomes free when the last Service that shares it is released.
	for _, family := range req.families {
		addr := family.assignedAddr
		wasLastHolder := removeFromList(a.holdersByAddr, addr, req)
		if wasLastHolder {
			a.markReleased(addr)
			a.assignedCounts[PoolFamily{Object: a.config.PoolByAddr(addr).Object, IPv6: family.ipv6}]--
			removeFromList(a.addrsBySharingKey, req.svc.LoadBalancer.SharingKey, addr)
		}
	}

	// Remove the Service's reservations from every address that it lists. This is harmless for an address without one.
	reserved := slices.Clone(req.svc.LoadBalancerAddrs)
	for _, frontend := range req.svc.Frontends {
		reserved = append(reserved, frontend.Addr.Addr())
	}
	for _, addr := range reserved {
		wasLastReservation := removeFromList(a.reservations, addr, req.svc)
		if wasLastReservation {
			a.markReleased(addr)
		}
	}
}

// removeFromList removes value from lists[key]. If that empties the list, it deletes the key and returns true.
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
