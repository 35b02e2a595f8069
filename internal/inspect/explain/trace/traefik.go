package trace

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/model/netpol"
)

// toTraefik starts at Traefik if one of its routes names the host of a URL. It returns false for other connections.
func (t *trace) toTraefik() bool {
	if t.to.URL == nil || t.to.Gateway != nil || t.to.Ingress != nil || t.to.Route != nil ||
		(t.from.Kind != explain.FromLAN && t.ofServiceOnly()) {
		return false
	}

	routes := t.Traefik().RoutesByHost(t.to.Host())
	if len(routes) == 0 {
		return false
	} else if t.Traefik().IsAbsent() {
		t.r.Notef("%s", cause.UnservedRouteReason(routes[0].Ref))
		return false
	}

	t.r.Verdict = explain.Delivered
	if !t.followTraefik() {
		t.r.Verdict = ""
		return false
	}
	if !t.FromManifests {
		t.r.Uncheckedf("the way from the client to Traefik: DNS for %s, load balancer and firewalls", t.to.Host())
	}
	return true
}

// followTraefik follows a request through Traefik's routes. It returns false if an Ingress or a Gateway is more likely
// to take it.
func (t *trace) followTraefik() bool {
	if len(t.ThirdParty.Routes) == 0 || t.to.Ingress != nil || (t.through != nil && t.through.Selector == "") ||
		t.Traefik().IsAbsent() {
		return false
	}

	r, u, host := t.r, t.to.URL, t.to.Host()
	all := t.Traefik().Candidates(u)
	named := t.Traefik().RoutesByHost(host)
	rival := t.RoutePlan("").Explain(host, u.EscapedPath(), t.to.UsesTLS())
	served := rival.Rule != nil || t.hasRoute(host)
	if (!slices.ContainsFunc(all, func(c cause.TraefikCandidate) bool { return c.Matches == netpol.Yes }) && served) ||
		(len(all)+len(named) == 0 && t.hasIngresses()) {
		t.doubtCandidates(all)
		return false
	}

	r.HTTP = &explain.Request{Host: host, Path: u.EscapedPath(), Proxies: t.Traefik().ReadyPods(), Traefik: true}
	if t.to.UsesTLS() {
		r.Uncheckedf("the certificate for %s, because explain reads no Secrets", host)
	}

	chosen, skipped := t.chooseRoute(all)
	if chosen == nil {
		t.unrouted404(named, skipped)
		return true
	}
	if served && (rival.Host != "" || rival.Rule == nil) {
		r.RecordUnknown(facts.TraefikCaveatf("an Ingress or a Gateway's route has rules for %s too", host))
	}

	t.forwardBy(chosen)
	r.AddDoubt(skipped)
	return true
}

func (t *trace) hasIngresses() bool {
	for range t.Snapshot.Ingresses() {
		return true
	}
	return false
}

// doubtCandidates records the first route whose match is unknown.
func (t *trace) doubtCandidates(all []cause.TraefikCandidate) {
	if len(all) > 0 {
		t.r.RecordUnknown(facts.TraefikCaveatf("%s may take the request: %s", all[0], all[0].UnknownReason))
	}
}

// chooseRoute returns the first valid route that matches, or else one that may. skipped is about the first one before
// it that is invalid.
func (t *trace) chooseRoute(all []cause.TraefikCandidate) (chosen *facts.TraefikRoute, skipped model.Finding) {
	for i, c := range all {
		switch problems := t.Traefik().Problems(c.TraefikRoute); {
		case len(problems) > 0 && skipped.Text == "":
			skipped = problems[0].Finding
			skipped.Text = fmt.Sprintf("Traefik skips %s: %s", c, skipped.Text)
		case len(problems) > 0:
		case c.Matches == netpol.Unknown:
			t.doubtCandidates(all[i:])
			chosen = cmp.Or(chosen, c.TraefikRoute)
		default:
			if next := all[min(i+1, len(all)-1)]; next.Priority == c.Priority && (next.Ref != c.Ref || next.Rule != c.Rule) {
				t.r.RecordUnknown(facts.TraefikCaveatf("%s has the same priority as %s, so Traefik may choose either", next, c))
			}
			return c.TraefikRoute, skipped
		}
	}
	return chosen, skipped
}

// unrouted404 ends a request that no route takes. named are the routes for its host.
func (t *trace) unrouted404(named []*facts.TraefikRoute, skipped model.Finding) {
	r, host := t.r, t.to.Host()
	r.Refuse(model.RouteMissing, "Traefik answers: error 404: no route matches the request")
	for _, route := range named {
		r.HTTP.UnusedRules = append(r.HTTP.UnusedRules, fmt.Sprintf("%s: %s%s", route, route.Rule,
			model.PrefixIfNotEmpty(", at ", strings.Join(route.EntryPoints, ", "))))
	}

	secure := *t.to.URL
	secure.Scheme = "https"
	switch similar := t.Traefik().SimilarHost(host); {
	case skipped.Text != "":
		r.SetRootCause(skipped)
	case !t.to.UsesTLS() && len(t.Traefik().Candidates(&secure)) > 0:
		r.SetRootCause(model.RouteMissing.Findingf("the routes for %s are only for HTTPS", host).Fixf("ask for %s", &secure))
		r.RecordUnknown(facts.TraefikCaveatf(
			"Traefik's entry point web may redirect the request to HTTPS, for which there is a route"))
	case len(named) > 0:
		r.Advise("add a route for this path and entry point to %s", named[0].Ref)
	case similar != "":
		r.Advise("did you mean the host %s?", similar)
	default:
		r.Advise("add an IngressRoute or an Ingress for host %s", host)
	}
}

// forwardBy adds the backends of a route. Traefik connects to them directly, not through the Services' addresses.
func (t *trace) forwardBy(route *facts.TraefikRoute) {
	r := t.r
	q := t.r.HTTP
	q.Route, q.Source, q.Field = fmt.Sprintf("%s: %s", route, route.Rule), route.Ref, route.Field()
	r.NotChecked.Add(model.Unchecked.Findings(route.Unchecked...)...)
	r.RecordUnknown(cmp.Or(route.Caveats...))
	elsewhere := route.Provider
	failed := 0.0
	var root model.Finding
	for _, b := range route.Backends {
		port, _ := t.Traefik().BackendPort(route, b)
		switch s := t.Snapshot.Service(b.Service); {
		case b.Share == 0:
		case s == nil:
			elsewhere = "Service " + b.Service.String()
			r.RecordUnknown(facts.TraefikCaveatf("this account may not read %s", elsewhere))
		case port == nil:
			elsewhere = s.ExternalName
			if !b.FollowsExternalName {
				r.RecordUnknown(facts.TraefikCaveatf("Service %s is an ExternalName, which Traefik follows only with "+
					"allowExternalNameServices", s.Name))
			}
			r.Uncheckedf("whether %s answers", elsewhere)
		default:
			if d := t.addTraefikBackends(s, port, b.Share); d.Code != "" {
				failed = failed + b.Share
				root = cmp.Or(root, d)
			}
		}
	}

	switch to := fmt.Sprintf("one of %d backends", len(q.Backends)); {
	case len(q.Backends) == 0 && elsewhere == "":
		r.Refuse(model.BackendInvalid, "Traefik answers: error 503 by %s: no backend is ready", route)
		r.Advise("%s", cmp.Or(root.Fix, "name a Service in "+route.Ref.String()))
		r.SetRootCause(root)
		return
	case len(q.Backends) == 1 && elsewhere == "":
		r.Deliver("Traefik forwards it by %s, to %s", route, q.Backends[0].Addr)
	default:
		r.Deliver("Traefik forwards it by %s, to %s", route, cmp.Or(elsewhere, to))
	}

	if failed > 0 {
		root.Text = fmt.Sprintf("%.3g%% of the traffic fails: %s", 100*failed, root.Text)
		r.AddDoubtWithoutAdvice(root)
	}
}

// addTraefikBackends adds the endpoints of a port. If there is none, it returns the diagnosis.
func (t *trace) addTraefikBackends(s *model.Service, port *model.Port, share float64) (d model.Finding) {
	q, endpoints := t.r.HTTP, t.ServiceEndpoints(s, t.r)
	q.Service = cmp.Or(q.Service, s.Name.String())
	var serving []*model.Backend
	for b := range s.Backends(port.Name, port.Protocol) {
		if b.Serving && b.Addr.Port() != 0 && (len(serving) == 0 || b.Addr.Addr().Is6() == serving[0].Addr.Addr().Is6()) {
			serving = append(serving, b)
		}
	}

	if len(serving) == 0 {
		return t.DiagnoseNoBackends(s, &model.Frontend{PortName: port.Name, Protocol: port.Protocol}, endpoints, t.r)
	}

	t.parts = append(t.parts, part{service: s, from: len(q.Backends), to: len(q.Backends) + len(serving)})
	for _, b := range serving {
		c := endpoints.DescribeBackend(b.Addr, b)
		c.Probability = share / float64(len(serving))
		c.Source = "the address of Traefik"
		c.SourceReason = "replaced"
		q.Backends = append(q.Backends, c)
	}
	return d
}
