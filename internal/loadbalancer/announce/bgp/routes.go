//go:build linux

package bgp

import (
	"iter"
	"net/netip"
	"slices"
	"time"

	"minato/internal/loadbalancer/announce"
)

// routeSet has the routes that a node advertises for each address.
type routeSet struct {
	planned  map[netip.Addr][]announce.Route
	draining map[netip.Addr][]drainingRoute // no longer planned
	onChange func(r announce.Route, n int)  // is told of each route that comes (1) or goes (-1)
}

type drainingRoute struct {
	announce.Route
	withdrawAt time.Time
}

func newRouteSet(count func(announce.Route, int)) routeSet {
	return routeSet{map[netip.Addr][]announce.Route{}, map[netip.Addr][]drainingRoute{}, count}
}

// hasPeerAndPrefix reports whether one of the routes gives the same prefix to the same peer as r.
func hasPeerAndPrefix(routes []announce.Route, r announce.Route) bool {
	return slices.ContainsFunc(routes, func(o announce.Route) bool { return o.Peer == r.Peer && o.Prefix == r.Prefix })
}

// filterAdvertised returns those of the routes whose prefixes the peers have already.
func (t *routeSet) filterAdvertised(addr netip.Addr, routes []announce.Route) (known []announce.Route) {
	for _, r := range routes {
		if hasPeerAndPrefix(t.planned[addr], r) {
			known = append(known, r)
		}
	}
	return known
}

// setPlanned replaces the planned routes of an address. A route that goes is drained while drains allows it. set
// reports whether a route has begun to drain.
func (t *routeSet) setPlanned(addr netip.Addr, next []announce.Route, drains func(announce.Route) bool) (began bool) {
	for _, r := range next {
		t.onChange(r, 1)
	}

	t.stopDraining(addr, func(r drainingRoute) bool { return hasPeerAndPrefix(next, r.Route) || !drains(r.Route) })
	for _, r := range t.planned[addr] {
		t.onChange(r, -1)
		if !hasPeerAndPrefix(next, r) && drains(r) {
			r.Draining, began = true, true
			t.onChange(r, 1)
			t.draining[addr] = append(t.draining[addr], drainingRoute{r, time.Now().Add(drainPeriod)})
		}
	}

	t.planned[addr] = next
	if len(next) == 0 {
		delete(t.planned, addr)
	}
	return began
}

// expireDraining withdraws the routes that have drained long enough.
func (t *routeSet) expireDraining(now time.Time) {
	for addr := range t.draining {
		t.stopDraining(addr, func(r drainingRoute) bool { return !r.withdrawAt.After(now) })
	}
}

func (t *routeSet) stopDraining(addr netip.Addr, ends func(drainingRoute) bool) {
	var rest []drainingRoute
	for _, r := range t.draining[addr] {
		if ends(r) {
			t.onChange(r.Route, -1)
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

func (t *routeSet) allRoutes() iter.Seq[announce.Route] {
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
