package trace

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
)

// followRequest traces an HTTP request from the Ingress proxy that the connection has reached. It matches the URL
// against the Ingress rules and adds the rule's backends. From then on, the verdict describes the request, not the
// connection.
func (t *trace) followRequest() {
	to := t.to
	r := t.result
	if r.Verdict != explain.Delivered {
		return
	}

	if to.URL == nil {
		r.Notef("this is an Ingress proxy; to follow a request, run `minato explain http://HOST/PATH --from %s`",
			r.From.FlagValue())
		return
	}

	if !t.checkProxyScheme() || t.followTraefik() {
		return
	}

	node := t.proxyNode()
	host := to.URL.Hostname()
	path := to.URL.EscapedPath()
	plan := t.RoutePlan(node).ClassView(t.reachedIngressClass())
	match := plan.Explain(host, path, to.UsesTLS())
	t.noteOtherIngressClasses(t.reachedIngressClass(), match.Host != "")

	req := &explain.Request{Host: host, Path: path, UnusedRules: match.OtherRules}
	r.HTTP = req
	if to.UsesTLS() && t.APIOnly {
		r.Uncheckedf("the certificate for %s, because explain reads no Secrets", host)
	} else if to.UsesTLS() {
		req.Certificate = describeCertificate(match, plan.DefaultCertificate(host))
	}

	t.recordProxyHop(plan, match)
	var service *model.Service
	var endpoints cause.Endpoints
	if match.Rule != nil {
		pool := match.EffectiveRule.MainBackend().Pool
		service = t.Snapshot.Service(pool.Service)
		req.Route = match.EffectiveRule.String()
		req.Ingress = match.Rule.Source.ObjectName
		req.Service = pool.Service.String()
		// The rule forwards to a host name or an IP address, not to a Service.
		if pool.Host != "" {
			req.Service = ""
		}
		t.noteConflictingIngresses(match.Rule)
		if t.APIOnly && !t.checkController(match.Rule) {
			return
		}
	}

	// A third-party controller may find its backend through an annotation or an ExternalName. explain cannot follow
	// either.
	t.targetPortService = service
	if t.APIOnly && match.Rule != nil && match.Rule.FirstPool().PortName == cause.UseAnnotationPort {
		r.Deliver("the Ingress controller does what an annotation says about %s", match.Rule.FirstPool().Service.Name)
		r.Uncheckedf("the action in that annotation")
		return
	}

	if t.APIOnly && match.Forwards() && service != nil && service.Type == model.TypeExternalName {
		r.Deliver("the Ingress controller passes the request on to %s, if it follows ExternalName Services",
			service.ExternalName)
		r.Uncheckedf("whether %s answers, also with the header Host: %s", service.ExternalName, host)
		t.checkRequestAccess(match)
		return
	}

	if match.Forwards() {
		if service != nil {
			endpoints = t.ServiceEndpoints(service, r)
		}
		proxyNode := t.Snapshot.NodeByName(node)
		if t.APIOnly { // the proxy runs in a pod, so backends do not see the node's address
			proxyNode = nil
		}
		addPoolBackends(req, match, endpoints, proxyNode)
	}

	t.setRequestVerdict(plan, match, service, endpoints)
}

// setRequestVerdict sets the verdict for a request that the Ingress proxy has matched against its rules, and diagnoses
// a failure. service is the backend Service of the matched rule, or nil.
func (t *trace) setRequestVerdict(
	plan *route.Plan, match route.Explanation, service *model.Service, endpoints cause.Endpoints,
) {
	r := t.result
	req := r.HTTP

	// The request succeeds if the proxy answers it itself, has backends, or forwards it to an external host.
	verdict := explain.Refused
	if match.RedirectsToHTTPS || match.DirectResponse || len(req.Backends) > 0 {
		verdict = explain.Delivered
	} else if match.Pool != nil && match.Pool.Ready() {
		verdict = explain.Delivered
		host := req.Host
		// An nginx snippet that suppresses the default proxy headers also changes the Host header.
		if run := match.Rule.SnippetResult; run != nil && run.OmitProxyHeaders {
			host = match.Rule.Policy.Host.String()
		}
		r.Uncheckedf("whether %s answers, also with the header Host: %s", match.Pool.External, host)
	}

	if match.Forwards() && t.Ingresses().AuthFailure(match.Rule.Policy) != "" {
		req.Backends = nil
		r.Refuse(model.AuthUnreachable, "the Ingress proxy answers with error 500 (%s): %s", match.Rule.Origin(),
			t.Ingresses().AuthFailure(match.Rule.Policy))
		r.SetRootCause(model.Finding{Fix: "start that server, or correct auth-url in " + match.Rule.Source.String()})
		return
	}

	r.SetVerdict(verdict, model.RouteMissing, "the Ingress proxy %s", match.Outcome)
	r.Advice = append(r.Advice, match.Advice...)
	switch {
	case len(req.Backends) > 0 && service != nil:
		t.recordBackendPath(match.Rule)
		t.signInLoop = cause.DiagnoseSignInLoop(plan, match.Rule, t.to.URL)
		if t.signInLoop.Text != "" {
			r.AddDoubt(t.signInLoop)
		}
	case verdict == explain.Refused && match.Rule != nil && service == nil && !match.Rule.FailsClosed():
		t.diagnoseMissingService(match.Rule)
	case verdict == explain.Delivered:
	case len(match.UnservedIngresses) > 0:
		r.SetRootCause(match.UnservedIngresses[0])
	case len(match.Advice) > 0:
		r.SetRootCause(t.diagnoseRule(match, service))
	case match.AmbiguousPath:
		r.Advise(`remove control characters and hidden ".." from the path, in the URL or in the redirect that leads to it`)
	case match.Rule == nil:
		r.Advise("%s", t.KubectlAdvice("`kubectl get ingresses -A` lists the hosts of all Ingresses"))
		r.SetRootCause(cmp.Or(t.diagnoseWrongDestination(match), t.Ingresses().DiagnoseUnrouted(plan, match, t.to.URL)))
	case service != nil:
		r.SetRootCause(t.DiagnoseNoBackends(service, match.Pool.Frontend(service), endpoints, r))
	}

	t.checkIngressPathsMeantAsPatterns(plan, match)
	t.checkRequestAccess(match)
}

// checkRequestAccess applies the access control of a request's rule and its guards, if the request gets that far.
func (t *trace) checkRequestAccess(match route.Explanation) {
	if match.Rule == nil || match.RedirectsToHTTPS || match.DirectResponse || match.Rule.Passthrough {
		return
	}

	t.checkAccess(match.Rule)
	if ing := t.Snapshot.Ingress(match.Rule.Source.ObjectName); ing != nil {
		t.checkGuards(match.Guards, t.Ingresses().IsServedByMinato(ing))
	}
}

// diagnoseMissingService records as the root cause that the backend Service of a rule does not exist.
func (t *trace) diagnoseMissingService(rule *table.Rule) {
	pool := rule.FirstPool()
	name := pool.Service
	advice := t.Ingresses().MissingBackendAdvice(name, model.Port{Port: pool.Port, Name: pool.PortName})
	t.result.Advice = append(t.result.Advice, advice...)

	fix := cmp.Or(cmp.Or(advice...), fmt.Sprintf("create Service %s, or name another one in %s", name, rule.Source))
	finding := model.BackendMissing.Findingf("there is no Service %s, so requests for it get error 503", name)
	t.result.SetRootCause(finding.CausedBy("Service", name).Fixf("%s", fix))
}

// diagnoseRule turns the route plan's advice on a failed request into a finding. service may be nil.
func (t *trace) diagnoseRule(match route.Explanation, service *model.Service) model.Finding {
	if match.NeedsHTTPS {
		return model.Closed.Finding("plain HTTP has no client certificates", match.Advice[0])
	}

	finding := model.Closed.Finding(match.Advice[0], "correct the Ingress; `minato explain --all` lists its faults")
	if match.Pool != nil && match.Pool.Problem != nil {
		finding.Code = match.Pool.Problem.Code
		finding.Cause = match.Pool.Problem.Cause
	}
	if match.Rule == nil {
		return finding
	}

	ing := t.Snapshot.Ingress(match.Rule.Source.ObjectName)
	switch {
	case finding.Code == model.BackendPortMissing:
		return finding.Fixf("in %s, name a port of the Service: %s", match.Rule.Source, explain.FormatPorts(service))
	// The next two cases are rules that refuse all requests (fail closed): because of invalid IngressClass parameters, or
	// because of the annotations of the Ingress.
	case match.Rule.ProxyConfig != nil && !match.Rule.ProxyConfig.IsTakenOver() &&
		len(match.Rule.ProxyConfig.FailClosedSettings) > 0:
		finding.Fix = cause.InvalidParametersFix
	case match.Rule.FailsClosed() && ing != nil && len(ing.Protection().Annotations) > 0 &&
		len(ing.Protection().ConfigMapReasons) == 0:
		finding = ingress.FailClosedFinding(ing.Protection(), match.Rule.Passthrough)
		return finding.Fixf("correct these annotations of %s, or %s", match.Rule.Source, finding.Fix)
	}
	return finding
}

// diagnoseWrongDestination returns a finding if a request that matches no Ingress seems to be meant for a Gateway or a
// Service.
func (t *trace) diagnoseWrongDestination(match route.Explanation) (finding model.Finding) {
	host := t.to.Host()
	gateways := t.Gateways().ByHost(t.to, cause.MatchRoute)
	if len(gateways) > 0 && match.Host == "" && t.hasGatewayRouteForHost(host) {
		addresses := cmp.Or(strings.Join(t.Gateways().Addresses(gateways[0]), " or "), "the address of the Gateway")
		return model.Finding{
			Text: fmt.Sprintf("%s leads to the Ingress proxy, but its route belongs to %s", host, gateways[0].Ref),
			Fix:  fmt.Sprintf("point %s at %s, or create an Ingress for it", host, addresses),
		}
	}

	for ing := range t.Snapshot.Ingresses() {
		if ing.Name.Namespace == t.to.Namespace {
			return finding
		}
	}

	if t.to.Addr.IsValid() && t.hasOnlyInternalServices() {
		finding.Text = fmt.Sprintf(
			"namespace %s has no Ingress, and its Services can be reached only from within the cluster",
			t.to.Namespace)
		finding.Fix = "create an Ingress, or give the Service `type: NodePort` or `type: LoadBalancer`"
	}
	return finding
}

// recordProxyHop records the redirect, the protocol to the backends and any certificate problem, for later stages to
// check.
func (t *trace) recordProxyHop(plan *route.Plan, match route.Explanation) {
	var ing *model.Ingress
	t.redirectLocation = match.Location
	if match.Rule != nil {
		ing = t.Snapshot.Ingress(match.Rule.Source.ObjectName)
	}

	switch {
	case ing == nil:
	case match.Rule.Passthrough:
		t.backendHop = explain.Hop{
			Sender:    explain.SenderPassthrough,
			Protocol:  explain.TLS,
			Object:    match.Rule.Source.String(),
			Uncertain: t.APIOnly,
		}
		return
	case match.Pool != nil:
		t.backendHop = t.Ingresses().BackendHop(ing, match.Pool.Name.Upstream)
	default:
		t.backendHop.Object = match.Rule.Source.String()
	}

	host := t.to.Host()
	if t.to.UsesTLS() && !t.APIOnly {
		t.certificateProblem = t.Ingresses().DiagnoseCertificate(host, match.TLS, plan.DefaultCertificate(host), ing)
	}
}

// checkIngressPathsMeantAsPatterns looks for Ingress paths, such as "/api/*", that look like patterns but are compared
// literally. It skips paths that a third-party controller may really treat as patterns.
func (t *trace) checkIngressPathsMeantAsPatterns(plan *route.Plan, match route.Explanation) {
	host := plan.Port(route.IngressPort(t.to.UsesTLS())).Host(t.to.Host())
	if host == nil || (match.Rule == nil && !match.NotFound) {
		return
	}

	rules := slices.DeleteFunc(slices.Clone(host.AllRules()), func(r *table.Rule) bool {
		ing := t.Snapshot.Ingress(r.Source.ObjectName)
		if ing == nil {
			return true
		}
		_, likely := t.Ingresses().IsNginxCompatible(ing)
		return !likely && r.Type == model.PathStringPrefix // the pathType ImplementationSpecific
	})
	t.checkPathsMeantAsPatterns(rules, match.Rule)
}

// addPoolBackends adds the backends of a route. The proxy connects to them directly, not through the Service's address.
func addPoolBackends(req *explain.Request, match route.Explanation, endpoints cause.Endpoints, proxy *model.Node) {
	pool := match.Pool
	forwarded := "passes the client's address on in X-Forwarded-For"
	if match.Rule.Passthrough {
		forwarded = "cannot pass the client's address on, because the backend terminates TLS"
	}

	for _, b := range pool.Backends {
		backend := endpoints.DescribeBackend(b.Addr, b)
		backend.Probability = 1 / float64(len(pool.Backends))
		backend.Source = "the address of the Ingress controller"
		backend.SourceReason = "replaced"
		if proxy != nil {
			backend.Source = proxy.Addr(b.Addr.Addr().Is6()).String()
			backend.SourceReason = fmt.Sprintf("replaced by the Ingress proxy of %s, which %s", proxy.Name, forwarded)
		}
		req.Backends = append(req.Backends, backend)
	}

	for _, excluded := range pool.Excluded {
		req.Excluded = append(req.Excluded, endpoints.DescribeExcluded(excluded))
	}
}

// describeCertificate describes the certificate that the Ingress proxy presents, and why it falls back to the default
// one.
func describeCertificate(match route.Explanation, defaultCert *model.Certificate) string {
	hostTLS := match.TLS
	fallback := "the default certificate, which clients do not trust"
	if defaultCert != nil {
		fallback = "the default certificate, for " + strings.Join(defaultCert.Names, ", ")
	}

	switch {
	case match.Rule != nil && match.Rule.Passthrough:
		return "that of the backend, which terminates TLS itself"
	case hostTLS == nil:
		return fallback + ": no Ingress has TLS for the host"
	case hostTLS.Certificate == nil && hostTLS.Secret != "":
		return fmt.Sprintf("%s: Secret %s has none for the host", fallback, hostTLS.Secret)
	case hostTLS.Certificate == nil:
		return fmt.Sprintf("%s: %s names no Secret", fallback, hostTLS.Source)
	}
	names := strings.Join(hostTLS.Certificate.Names, ", ")
	return fmt.Sprintf("the certificate of Secret %s, for %s", hostTLS.Secret, names)
}

// followTCPUDPServicePort continues behind the Ingress proxy if the frontend is a port from the tcp-services or
// udp-services ConfigMap. It reports whether the frontend is such a port.
func (t *trace) followTCPUDPServicePort(proxySvc *model.Service, f model.Frontend) bool {
	r := t.result
	streams := t.RoutePlan(t.proxyNode()).Streams(nil)
	// Find the ConfigMap entry for this class, protocol and port. A class without its own address has the name "" here.
	i := slices.IndexFunc(streams, func(s *route.Stream) bool {
		class := ""
		if s.Class.Placement == model.AtDedicatedAddress {
			class = s.Class.Class
		}
		return class == t.Snapshot.ClassOfService(proxySvc.Name) && s.Protocol == f.Protocol &&
			slices.ContainsFunc(proxySvc.Ports, func(p model.Port) bool { return p.Name == f.PortName && p.Port == s.Port })
	})
	if i < 0 || r.Verdict != explain.Delivered {
		return i >= 0
	}

	s := streams[i]
	pool := s.Pool
	switch {
	case pool.Problem != nil:
		r.Refuse(pool.Problem.Code, "the Ingress proxy has no backend for %s", s)
		r.Advise("%s", pool.Problem)
	case !pool.Ready():
		r.Refuse(model.NoEndpoints, "the Ingress proxy has no backend for %s: none is ready", s)
		r.Advise("`minato explain svc/%s` says why", s.Service)
	case len(pool.Backends) == 0:
		r.Deliver("the Ingress proxy forwards %s, to %s", s, pool.External)
		r.Uncheckedf("whether %s answers", pool.External)
	case len(pool.Backends) == 1:
		r.Deliver("the Ingress proxy forwards %s, to %s", s, pool.Backends[0].Addr)
	default:
		r.Deliver("the Ingress proxy forwards %s, to one of %d backends", s, len(pool.Backends))
	}

	if r.Verdict == explain.Delivered && !s.SendProxyProtocol {
		r.Notef("the backend sees the address of the Ingress proxy, not that of the client")
	}
	return true
}
