package explain

import (
	"fmt"

	"minato/internal/model"
)

// isForwarded reports whether a route is for TCP or UDP. A listener gives all connections to the oldest such route.
func isForwarded(r *model.Route) bool {
	return r != nil && len(r.Rules) > 0 && (r.Ref.Kind == model.KindTCPRoute || r.Ref.Kind == model.KindUDPRoute)
}

// oldestOn returns the route that gets the connections of a TCP or UDP listener; nil if it has none.
func (a gateways) oldestOn(l model.ListenerRef) *model.Route {
	if a.plans.oldest == nil {
		a.plans.oldest = map[model.ListenerRef]*model.Route{}
		for r := range a.all.Routes.Values() {
			if !isForwarded(r) {
				continue
			}
			for _, at := range r.Listeners() {
				if other := a.plans.oldest[at]; other == nil || r.CompareAge(&other.Object) < 0 {
					a.plans.oldest[at] = r
				}
			}
		}
	}
	return a.plans.oldest[l]
}

// displaced says so if an older route gets the connections of a listener; empty if none does. r may be nil.
func (a gateways) displaced(r *model.Route, l model.ListenerRef) (why, advice string) {
	if !isForwarded(r) || a.oldestOn(l) == nil || a.oldestOn(l) == r {
		return "", ""
	}
	return fmt.Sprintf("gets no connections from %s: they all go to the older %s", l, a.oldestOn(l).Ref),
		"give each route a listener of its own, or list all backends with weights in one route"
}

// routeExample is RouteExample, but it prefers a listener that no older route has taken.
func (a gateways) routeExample(r *model.Route) string {
	for _, p := range r.Parents {
		if g := a.all.Gateway(p.Gateway); g != nil && isForwarded(r) {
			for _, l := range g.AllListeners() {
				if l.Valid && a.oldestOn(l.Ref) == r {
					return fmt.Sprintf("gateway/%s=%s", p.Gateway, exampleURL(l, nil, ""))
				}
			}
		}
	}
	return RouteExample(a.Snapshot, r, 0)
}

// endDisplaced ends the explanation and returns true if the question names a route that gets no connections.
func (p passage) endDisplaced() bool {
	why, advice := p.api.displaced(p.to.route, p.l.Ref)
	if why == "" {
		return false
	}
	p.r.end(Refused, "%s %s", p.to.route.Ref, why)
	p.r.Backends, p.r.LeftOut, p.r.Doubt, p.r.Advice = nil, nil, "", []string{advice} // those were of the older route
	return true
}

func (c *checker) displaced(r *model.Route) {
	a, all, used := c.gateways(), r.Listeners(), false
	for _, l := range all {
		used = used || a.oldestOn(l) == r
	}
	for _, l := range all {
		// The listeners of a Gateway that is made up are guesses.
		if why, advice := a.displaced(r, l); why != "" && !c.Assumed[l.Owner].MadeUp {
			c.found(model.PathTaken, severityOf(!used), r.Ref.Kind, r.Ref.ObjectName, "spec.parentRefs", "it "+why, advice)
		}
	}
}
