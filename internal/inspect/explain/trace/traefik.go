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

// startAtTraefik starts at Traefik if one of its routes names the host of a URL. It returns false for other
// connections.
func (t *trace) startAtTraefik() bool {
	if t.to.URL == nil || t.to.Gateway != nil || t.to.Ingress != nil || t.to.Route != nil {
		return false
	}
	if t.from.Kind != explain.FromLAN && t.destinationIsServiceName() {
		return false
	}

	routes := t.Traefik().RoutesByHost(t.to.Host())
	if len(routes) == 0 {
		return false
	}
	if t.Traefik().IsAbsent() {
		t.result.Notef("%s", cause.UnservedRouteReason(routes[0].Ref))
		return false
	}

	// Assume that the request reaches Traefik, and undo that if Traefik does not take it.
	t.result.Verdict = explain.Delivered
	if !t.followTraefik() {
		t.result.Verdict = ""
		return false
	}
	if !t.FromManifests {
		t.result.Uncheckedf("the path from the client to Traefik: DNS for %s, load balancer and firewalls", t.to.Host())
	}
	return true
}

// followTraefik follows a request through Traefik's routes. It returns false if an Ingress or a Gateway is more likely
// to take it.
func (t *trace) followTraefik() bool {
	// Traefik's Service always has a selector, so a Service without one belongs to another proxy.
	reachedOtherProxy := t.reachedProxyService != nil && t.reachedProxyService.Selector == ""
	if len(t.ThirdParty.Routes) == 0 || t.to.Ingress != nil || reachedOtherProxy || t.Traefik().IsAbsent() {
		return false
	}

	r := t.result
	u := t.to.URL
	host := t.to.Host()
	candidates := t.Traefik().Candidates(u)
	hostRoutes := t.Traefik().RoutesByHost(host)
	ingressMatch := t.RoutePlan("").Explain(host, u.EscapedPath(), t.to.UsesTLS())
	hasOtherRule := ingressMatch.Rule != nil || t.hasGatewayRouteForHost(host)
	traefikMatches := slices.ContainsFunc(candidates, func(c cause.TraefikCandidate) bool {
		return c.Matches == netpol.Yes
	})
	unknownToTraefik := len(candidates)+len(hostRoutes) == 0
	// Leave the request to an Ingress or a Gateway if one matches and Traefik may not, or if Traefik has no related route.
	if (hasOtherRule && !traefikMatches) || (unknownToTraefik && t.clusterHasIngresses()) {
		t.recordUncertainTraefikRoute(candidates)
		return false
	}

	r.HTTP = &explain.Request{Host: host, Path: u.EscapedPath(), Proxies: t.Traefik().ReadyPods(), IsTraefik: true}
	if t.to.UsesTLS() {
		r.Uncheckedf("the certificate for %s, because explain reads no Secrets", host)
	}

	chosen, skipped := t.chooseTraefikRoute(candidates)
	if chosen == nil {
		t.failWithTraefik404(hostRoutes, skipped)
		return true
	}
	if hasOtherRule && (ingressMatch.Host != "" || ingressMatch.Rule == nil) {
		r.RecordMissingFact(facts.TraefikCaveatf("an Ingress or a Gateway's route has rules for %s too", host))
	}

	t.followTraefikRoute(chosen)
	r.AddDoubt(skipped)
	return true
}

func (t *trace) clusterHasIngresses() bool {
	for range t.Snapshot.Ingresses() {
		return true
	}
	return false
}

// recordUncertainTraefikRoute marks the result as unknown, because explain cannot tell whether the first candidate
// matches the request.
func (t *trace) recordUncertainTraefikRoute(candidates []cause.TraefikCandidate) {
	if len(candidates) > 0 {
		t.result.RecordMissingFact(facts.TraefikCaveatf("%s may take the request: %s", candidates[0],
			candidates[0].UnknownReason))
	}
}

// chooseTraefikRoute returns the first valid route that certainly matches, or else the first one that may match. If
// Traefik skips an invalid route on the way, skipped says why.
func (t *trace) chooseTraefikRoute(
	candidates []cause.TraefikCandidate,
) (chosen *facts.TraefikRoute, skipped model.Finding) {
	for i, c := range candidates {
		problems := t.Traefik().Problems(c.TraefikRoute)
		switch {
		case len(problems) > 0 && skipped.Text == "":
			skipped = problems[0].Finding
			skipped.Text = fmt.Sprintf("Traefik skips %s: %s", c, skipped.Text)
		case len(problems) > 0:
		case c.Matches == netpol.Unknown:
			t.recordUncertainTraefikRoute(candidates[i:])
			chosen = cmp.Or(chosen, c.TraefikRoute)
		default:
			// This route matches. If the next route has the same priority, Traefik may choose either.
			next := candidates[min(i+1, len(candidates)-1)]
			if next.Priority == c.Priority && (next.Ref != c.Ref || next.Rule != c.Rule) {
				t.result.RecordMissingFact(facts.TraefikCaveatf("%s has the same priority as %s, so Traefik may choose either",
					next, c))
			}
			return c.TraefikRoute, skipped
		}
	}
	return chosen, skipped
}

// failWithTraefik404 fails a request that matches no Traefik route, and looks for the likely reason. hostRoutes are the
// routes for the request's host.
func (t *trace) failWithTraefik404(hostRoutes []*facts.TraefikRoute, skipped model.Finding) {
	r := t.result
	host := t.to.Host()
	r.Refuse(model.RouteMissing, "Traefik answers with error 404: no route matches the request")
	for _, route := range hostRoutes {
		r.HTTP.UnusedRules = append(r.HTTP.UnusedRules, fmt.Sprintf("%s: %s%s", route, route.Rule,
			model.PrefixIfNotEmpty(", at ", strings.Join(route.EntryPoints, ", "))))
	}

	secure := *t.to.URL
	secure.Scheme = "https"
	similar := t.Traefik().SimilarHost(host)
	switch {
	case skipped.Text != "":
		r.SetRootCause(skipped)
	case !t.to.UsesTLS() && len(t.Traefik().Candidates(&secure)) > 0:
		r.SetRootCause(model.RouteMissing.Findingf("the routes for %s are only for HTTPS", host).Fixf("ask for %s", &secure))
		r.RecordMissingFact(facts.TraefikCaveatf(
			"Traefik's entry point web may redirect the request to HTTPS, for which there is a route"))
	case len(hostRoutes) > 0:
		r.Advise("add a route for this path and entry point to %s", hostRoutes[0].Ref)
	case similar != "":
		r.Advise("did you mean the host %s?", similar)
	default:
		r.Advise("add an IngressRoute or an Ingress for host %s", host)
	}
}

// followTraefikRoute adds the backends of a route. Traefik connects to them directly, not through the Services'
// addresses.
func (t *trace) followTraefikRoute(route *facts.TraefikRoute) {
	r := t.result
	req := t.result.HTTP
	req.Route = fmt.Sprintf("%s: %s", route, route.Rule)
	req.Source = route.Ref
	req.ManifestField = route.Field()
	r.NotChecked.Add(model.Unchecked.Findings(route.Unchecked...)...)
	r.RecordMissingFact(cmp.Or(route.Caveats...))

	// uncheckedBackend names a target whose endpoints are unknown, such as a service of another Traefik provider.
	uncheckedBackend := route.ProviderService
	failedFraction := 0.0
	var rootCause model.Finding
	for _, b := range route.Backends {
		port, _ := t.Traefik().BackendPort(route, b)
		s := t.Snapshot.Service(b.Service)
		switch {
		case b.RequestFraction == 0:
		case s == nil:
			uncheckedBackend = "Service " + b.Service.String()
			r.RecordMissingFact(facts.TraefikCaveatf("this account may not read %s", uncheckedBackend))
		case port == nil: // an ExternalName Service, which has no endpoints
			uncheckedBackend = s.ExternalName
			if !b.FollowsExternalName {
				r.RecordMissingFact(facts.TraefikCaveatf("Service %s is an ExternalName, which Traefik follows only with "+
					"allowExternalNameServices", s.Name))
			}
			r.Uncheckedf("whether %s answers", uncheckedBackend)
		default:
			if finding := t.addTraefikBackends(s, port, b.RequestFraction); finding.Code != "" {
				failedFraction += b.RequestFraction
				rootCause = cmp.Or(rootCause, finding)
			}
		}
	}

	to := fmt.Sprintf("one of %d backends", len(req.Backends))
	switch {
	case len(req.Backends) == 0 && uncheckedBackend == "":
		r.Refuse(model.BackendInvalid, "Traefik answers with error 503 (%s): no backend is ready", route)
		r.Advise("%s", cmp.Or(rootCause.Fix, "name a Service in "+route.Ref.String()))
		r.SetRootCause(rootCause)
		return
	case len(req.Backends) == 1 && uncheckedBackend == "":
		r.Deliver("Traefik forwards to %s (%s)", req.Backends[0].Addr, route)
	default:
		r.Deliver("Traefik forwards to %s (%s)", cmp.Or(uncheckedBackend, to), route)
	}

	if failedFraction > 0 {
		rootCause.Text = fmt.Sprintf("%.3g%% of the traffic fails: %s", 100*failedFraction, rootCause.Text)
		r.AddDoubtWithoutAdvice(rootCause)
	}
}

// addTraefikBackends adds the serving endpoints of a Service port, all of one IP family. If there are none, it returns
// the diagnosis.
func (t *trace) addTraefikBackends(svc *model.Service, port *model.Port, share float64) (finding model.Finding) {
	req := t.result.HTTP
	endpoints := t.ServiceEndpoints(svc, t.result)
	req.Service = cmp.Or(req.Service, svc.Name.String())

	var serving []*model.Backend
	for b := range svc.Backends(port.Name, port.Protocol) {
		sameFamily := len(serving) == 0 || b.Addr.Addr().Is6() == serving[0].Addr.Addr().Is6()
		if b.Serving && b.Addr.Port() != 0 && sameFamily {
			serving = append(serving, b)
		}
	}

	if len(serving) == 0 {
		return t.DiagnoseNoBackends(svc, &model.Frontend{PortName: port.Name, Protocol: port.Protocol}, endpoints, t.result)
	}

	t.backendGroups = append(t.backendGroups, backendGroup{
		service: svc,
		start:   len(req.Backends),
		end:     len(req.Backends) + len(serving),
	})
	for _, b := range serving {
		backend := endpoints.DescribeBackend(b.Addr, b)
		backend.Probability = share / float64(len(serving))
		backend.Source = "the address of Traefik"
		backend.SourceReason = "replaced"
		req.Backends = append(req.Backends, backend)
	}
	return finding
}
