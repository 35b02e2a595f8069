//go:build linux

package bgp

import (
	"iter"
	"net/netip"
	"slices"
	"time"

	"minato/internal/loadbalancer/announce"
)

// routes has the routes that a node advertises for each address.
type routes struct {
	planned  map[netip.Addr][]announce.Route
	draining map[netip.Addr][]drainingRoute // no longer planned
	count    func(r announce.Route, n int)  // is told of each route that comes (1) or goes (-1)
}

type drainingRoute struct {
	announce.Route
	until time.Time
}

func newRoutes(count func(announce.Route, int)) routes {
	return routes{map[netip.Addr][]announce.Route{}, map[netip.Addr][]drainingRoute{}, count}
}

// covers reports whether one of the routes gives the same prefix to the same peer as r.
func covers(routes []announce.Route, r announce.Route) bool {
	return slices.ContainsFunc(routes, func(o announce.Route) bool { return o.Peer == r.Peer && o.Prefix == r.Prefix })
}

// advertised returns those of the routes whose prefixes the peers have already.
func (t *routes) advertised(addr netip.Addr, routes []announce.Route) (known []announce.Route) {
	for _, r := range routes {
		if covers(t.planned[addr], r) {
			known = append(known, r)
		}
	}
	return known
}

// set replaces the planned routes of an address. A route that goes is drained while drains allows it. set
// reports whether a route has begun to drain.
func (t *routes) set(addr netip.Addr, next []announce.Route, drains func(announce.Route) bool) (began bool) {
	for _, r := range next {
		t.count(r, 1)
	}

	t.stopDraining(addr, func(r drainingRoute) bool { return covers(next, r.Route) || !drains(r.Route) })
	for _, r := range t.planned[addr] {
		t.count(r, -1)
		if !covers(next, r) && drains(r) {
			r.Draining, began = true, true
			t.count(r, 1)
			t.draining[addr] = append(t.draining[addr], drainingRoute{r, time.Now().Add(drainTime)})
		}
	}

	t.planned[addr] = next
	if len(next) == 0 {
		delete(t.planned, addr)
	}
	return began
}

// expire withdraws the routes that have drained long enough.
func (t *routes) expire(now time.Time) {
	for addr := range t.draining {
		t.stopDraining(addr, func(r drainingRoute) bool { return !r.until.After(now) })
	}
}

func (t *routes) stopDraining(addr netip.Addr, ends func(drainingRoute) bool) {
	var rest []drainingRoute
	for _, r := range t.draining[addr] {
		if ends(r) {
			t.count(r.Route, -1)
		} else {
			rest = append(rest, r)
		}
	}
	if rest == nil {
		delete(t.draining, addr)
	} else {
		t.draining[addr] = rest
	}
}

func (t *routes) all() iter.Seq[announce.Route] {
	return func(yield func(announce.Route) bool) {
		for _, routes := range t.planned {
			for _, r := range routes {
				if !yield(r) {
					return
				}
			}
		}

		for _, routes := range t.draining {
			for _, r := range routes {
				if !yield(r.Route) {
					return
				}
			}
		}
	}
}
