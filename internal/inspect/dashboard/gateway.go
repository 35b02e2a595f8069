package dashboard

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/inspect/explain/cause"
	"minato/internal/inspect/explain/query"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/text/plural"
)

// searchGateway returns a Gateway with the listeners that match the search text. found is false if neither the Gateway
// nor a listener matches.
func searchGateway(s *model.Snapshot, g *model.Gateway, text string) (out Ingress, found bool) {
	out = Ingress{
		Kind:      g.Ref.Kind,
		Namespace: g.Ref.Namespace,
		Name:      g.Ref.Name,
		Class:     g.Class,
		Routes:    []Route{},
		Addrs:     append([]string{}, cause.GatewayAddresses(s, g)...),
	}

	matchesGateway := anyContains(text, g.Ref.String(), g.Class) || anyContains(text, out.Addrs...)
	for _, l := range g.AllListeners() {
		attached, _ := s.GatewayAPI.AttachedRoutes.Get(l.Ref)
		if name := route.DescribeListener(l); matchesGateway || anyContains(text, name) {
			out.addRoute(func() Route {
				return Route{
					Rule:    name,
					Backend: plural.Count(attached, "route"),
					URL:     "gateway/" + g.Ref.ObjectName.String() + ":" + l.Ref.Name,
				}
			})
		}
	}
	return out, matchesGateway || len(out.Routes) > 0
}

// searchRoute returns a Gateway API route with the rules that match the search text. found is false if neither the
// route nor a rule matches.
func searchRoute(s *model.Snapshot, r *model.Route, text string) (out Ingress, found bool) {
	out = Ingress{Kind: r.Ref.Kind, Namespace: r.Ref.Namespace, Name: r.Ref.Name, Routes: []Route{}, Addrs: []string{}}
	for _, p := range r.Parents {
		out.Addrs = append(out.Addrs, p.Ref.String())
	}

	matchesRoute := anyContains(text, r.Ref.String()) || anyContains(text, out.Addrs...) ||
		anyContains(text, r.Hostnames...)
	for i := range r.Rules {
		rule := ruleText(r, i)
		target := route.DescribeTarget(&r.Rules[i])
		if matchesRoute || anyContains(text, rule, target) {
			out.addRoute(func() Route { return Route{Rule: rule, Backend: target, URL: query.ExampleDestination(s, r, i)} })
		}
	}
	return out, matchesRoute || len(out.Routes) > 0
}

// ruleText labels a rule with the route's first hostname and the rule's first match, as in "GET example.com/api".
func ruleText(r *model.Route, rule int) string {
	text := cmp.Or(cmp.Or(r.Hostnames...), "*")
	if matches := r.Rules[rule].Matches; len(matches) > 0 {
		m := matches[0]
		text = strings.TrimSpace(m.Method + " " + text + m.Path)
		for _, v := range slices.Concat(m.Headers, m.Query) {
			text += " with " + v.Name
		}
	}
	return text
}

// addRoute appends the result of newRoute to i.Routes. If the list is full, it increments i.OmittedRoutes instead.
func (i *Ingress) addRoute(newRoute func() Route) {
	if len(i.Routes) == MaxRoutes {
		i.OmittedRoutes++
		return
	}
	i.Routes = append(i.Routes, newRoute())
}

// addGateways adds the Gateways and the routes to out.Ingresses, and counts the broken ones. ListenerSets and
// BackendTLSPolicies are added only if they have findings.
func addGateways(out *State, s *model.Snapshot, checked findings, f filter) {
	add := func(ref model.ObjectRef, listed Ingress, matches bool) {
		listed.Health = checked.otherKinds[ref]
		if listed.Broken {
			out.BrokenCount++
		}
		if matches {
			out.Ingresses = append(out.Ingresses, listed)
		}
	}

	for g := range s.GatewayAPI.Gateways.Values() {
		if !f.includesNamespace(g.Ref.Namespace) || g.Class == "" { // no class: the Gateway is only assumed to exist
			continue
		}

		listed, matches := searchGateway(s, g, f.text)
		add(g.Ref, listed, matches)

		for _, set := range g.ListenerSets {
			if len(checked.otherKinds[set.Ref].Findings) > 0 {
				add(set.Ref, Ingress{
					Kind:      set.Ref.Kind,
					Namespace: set.Ref.Namespace,
					Name:      set.Ref.Name,
					Routes:    []Route{},
					Addrs:     []string{g.Ref.String()},
				}, anyContains(f.text, set.Ref.String()))
			}
		}
	}

	for r := range s.GatewayAPI.Routes.Values() {
		if f.includesNamespace(r.Ref.Namespace) {
			listed, matches := searchRoute(s, r, f.text)
			add(r.Ref, listed, matches)
		}
	}

	for p := range s.GatewayAPI.BackendTLSPolicies.Values() {
		if f.includesNamespace(p.Ref.Namespace) && len(checked.otherKinds[p.Ref].Findings) > 0 {
			add(p.Ref, Ingress{
				Kind:      p.Ref.Kind,
				Namespace: p.Ref.Namespace,
				Name:      p.Ref.Name,
				Routes:    []Route{},
				Addrs:     []string{},
			}, anyContains(f.text, p.Ref.String()))
		}
	}
}
