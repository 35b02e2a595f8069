//go:build linux

package bgp

import (
	"iter"
	"net/netip"
	"slices"
	"time"

	"minato/internal/loadbalancer/announce"
)

// routeSet tracks the routes that a node advertises for each load balancer address.
type routeSet struct {
	planned  map[netip.Addr][]announce.Route
	draining map[netip.Addr][]drainingRoute
	onChange func(route announce.Route, delta int) // called with routeAdded or routeRemoved
}

// drainingRoute is a route that is no longer planned, but stays advertised as draining until withdrawAt.
type drainingRoute struct {
	announce.Route
	withdrawAt time.Time
}

func newRouteSet(onChange func(announce.Route, int)) routeSet {
	return routeSet{
		planned:  map[netip.Addr][]announce.Route{},
		draining: map[netip.Addr][]drainingRoute{},
		onChange: onChange,
	}
}

// hasPeerAndPrefix reports whether any of the routes has the same peer and prefix as route.
func hasPeerAndPrefix(routes []announce.Route, route announce.Route) bool {
	return slices.ContainsFunc(routes, func(other announce.Route) bool {
		return other.Peer == route.Peer && other.Prefix == route.Prefix
	})
}

// filterAdvertised returns the subset of routes whose prefix is already advertised to the same peer for addr.
func (s *routeSet) filterAdvertised(addr netip.Addr, routes []announce.Route) []announce.Route {
	var advertised []announce.Route
	for _, route := range routes {
		if hasPeerAndPrefix(s.planned[addr], route) {
			advertised = append(advertised, route)
		}
	}
	return advertised
}

// setPlanned replaces the planned routes of an address. A removed route is drained if canDrain allows it, and is
// otherwise withdrawn immediately. It reports whether any route has started draining.
func (s *routeSet) setPlanned(addr netip.Addr, next []announce.Route, canDrain func(announce.Route) bool) bool {
	// The peer tables count references to each route. Add one for every new route here, and remove one for every old route
	// below, so that a route that is both old and new stays advertised.
	for _, route := range next {
		s.onChange(route, routeAdded)
	}

	// Stop draining the routes that are planned again, or that may no longer be drained.
	s.stopDraining(addr, func(r drainingRoute) bool { return hasPeerAndPrefix(next, r.Route) || !canDrain(r.Route) })

	startedDraining := false
	for _, route := range s.planned[addr] {
		s.onChange(route, routeRemoved)
		if hasPeerAndPrefix(next, route) || !canDrain(route) {
			continue
		}

		// The route is no longer planned, so advertise it as draining for a while.
		route.Draining = true
		s.onChange(route, routeAdded)
		s.draining[addr] = append(s.draining[addr], drainingRoute{Route: route, withdrawAt: time.Now().Add(drainPeriod)})
		startedDraining = true
	}

	if len(next) == 0 {
		delete(s.planned, addr)
	} else {
		s.planned[addr] = next
	}
	return startedDraining
}

// renamePeer changes the peer's name in all routes. It does not call onChange, because the peer's table stays the same.
func (s *routeSet) renamePeer(from, to string) {
	rename := func(route *announce.Route) {
		if route.Peer == from {
			route.Peer = to
		}
	}

	for _, routes := range s.planned {
		for i := range routes {
			rename(&routes[i])
		}
	}
	for _, routes := range s.draining {
		for i := range routes {
			rename(&routes[i].Route)
		}
	}
}

// expireDraining withdraws the draining routes whose drainPeriod has ended.
func (s *routeSet) expireDraining(now time.Time) {
	for addr := range s.draining {
		s.stopDraining(addr, func(r drainingRoute) bool { return !r.withdrawAt.After(now) })
	}
}

// stopDraining removes the draining routes of an address for which shouldStop returns true.
func (s *routeSet) stopDraining(addr netip.Addr, shouldStop func(drainingRoute) bool) {
	var remaining []drainingRoute
	for _, route := range s.draining[addr] {
		if shouldStop(route) {
			s.onChange(route.Route, routeRemoved)
		} else {
			remaining = append(remaining, route)
		}
	}

	if remaining == nil {
		delete(s.draining, addr)
	} else {
		s.draining[addr] = remaining
	}
}

// allRoutes iterates over all planned and draining routes.
func (s *routeSet) allRoutes() iter.Seq[announce.Route] {
	return func(yield func(announce.Route) bool) {
		for _, routes := range s.planned {
			for _, route := range routes {
				if !yield(route) {
					return
				}
			}
		}

		for _, routes := range s.draining {
			for _, route := range routes {
				if !yield(route.Route) {
					return
				}
			}
		}
	}
}
