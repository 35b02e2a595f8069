package trace

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"minato/internal/gather/facts"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/route"
)

// backendGroup is a run of consecutive backends in a result that belong to the same Service.
type backendGroup struct {
	service    *model.Service
	start, end int // indexes into the result's backends; end is exclusive
	hop        explain.Hop
}

// gatewayTrace follows a connection through one Gateway.
type gatewayTrace struct {
	*trace
	conditions cause.Conditions
	gateway    *model.Gateway
	listener   *model.Listener // nil if no listener matches the port and the host
	path       *explain.GatewayPath
}

// followGateway traces a connection that has arrived at a port of a Gateway. If a proxy handles the connection, the
// verdict describes the request from then on.
func (t *trace) followGateway(g *model.Gateway, port uint16) {
	gt := gatewayTrace{
		trace:      t,
		conditions: t.Conditions(),
		gateway:    g,
		listener:   t.Gateways().FindListener(g, port, t.to.Protocol, t.to.Host()),
		path:       &explain.GatewayPath{Name: g.Ref.ObjectName.String(), Class: g.Class, Controller: g.Controller},
	}
	t.result.Gateway = gt.path
	defer gt.listUnattachedRoutes()

	gt.addUncheckedAssumptions(g.Ref)
	if gt.listener != nil {
		gt.path.Listener = gt.listener.Ref.Name
		gt.path.ListenerText = route.DescribeListener(gt.listener)
		gt.path.Filters = route.DescribeListenerFilters(gt.listener)
	}

	// minato's Gateways forward TCP and UDP listeners in the kernel, without a proxy.
	passedFrontend := t.result.Addr.IsValid() && t.result.FrontendKind != ""
	byKernel := gt.listener != nil && !gt.listener.Protocol.IsProxied() && gt.conditions.IsManaged(g) && passedFrontend
	gt.path.Proxied = !byKernel

	// The connection has failed at an invalid listener. Report the listener, not the missing endpoints that it causes.
	if t.result.Verdict != explain.Delivered && gt.listener != nil && !gt.listener.Valid && gt.conditions.IsManaged(g) {
		why, advice, gatewayAtFault := gt.conditions.DiagnoseGatewayStatus(g)
		if !gatewayAtFault {
			why, advice = gt.conditions.DiagnoseListener(g, gt.listener)
		}
		t.result.SetVerdict(t.result.Verdict, model.ListenerInvalid, "%s", why)
		t.result.Advice = advice
		t.result.SetRootCause(model.Finding{Fix: cmp.Or(cmp.Or(advice...), "correct "+gt.listener.Ref.String())})
		return
	}

	// A failed connection never reaches the proxy, so stop. If the kernel forwards it instead, a route may be the cause.
	if t.result.Verdict != explain.Delivered && !byKernel {
		return
	}
	if !gt.checkAccepted() || !gt.checkListener(port) || gt.failIfOlderRouteWins() {
		return
	}

	u := cmp.Or(t.to.URL, &url.URL{Host: t.to.Host()})
	node := t.proxyNode()
	match := t.RoutePlan(node).ExplainGateway(g, gt.listener, u, t.to.IsGRPC())
	if match.Rule != nil {
		gt.path.Source = match.Rule.Source
		gt.path.Route = match.Rule.Source.String()
		gt.path.Rule = &match.Rule.Index
		gt.path.Filters = append(gt.path.Filters, route.DescribeFilters(match.Rule.Spec)...)
		gt.path.RedirectLocation = match.Location
		gt.path.Path = match.Path
		gt.addUncheckedAssumptions(match.Rule.Source)
	}

	if byKernel {
		gt.addKernelForwardedRoute(match)
		return
	}

	t.result.HTTP = &explain.Request{
		Host:          t.to.Host(),
		Path:          u.EscapedPath(),
		UnusedRules:   match.OtherRules,
		RewrittenPath: match.Path,
	}
	if c := g.Parameters; c != nil && c.TrustedProxies.ProxyProtocol {
		t.result.Uncheckedf("whether the client is one of %v; these must begin with the PROXY protocol",
			c.TrustedProxies.Ranges)
	}

	gt.checkCertificate()
	if !gt.checkListenerAuth(node) {
		return
	}
	gt.applyRule(match, node)
	if match.Rule != nil && match.Rule.Spec.Policy.RestrictsAccess() {
		t.checkAccess(match.Rule.Rule)
	}
	if match.Rule != nil {
		t.checkGuards(match.Guards, gt.conditions.IsManaged(g))
		matched := gt.conditions.API.Route(match.Rule.Source)
		gt.checkRouteStatus(matched)
		gt.noteIgnoredLimits(matched)
	}

	t.redirectLocation = match.Location
	if match.Rule != nil && t.to.URL != nil {
		t.backendHop.Object = match.Rule.Source.String()
		t.checkPathsMeantAsPatterns(match.Rules, match.Rule.Rule)
	} else if t.to.URL != nil && match.Status == 404 {
		t.checkPathsMeantAsPatterns(match.Rules, nil)
	}
}

// checkListener reports whether the trace can continue to the routes. That needs a valid listener for the client's
// port, host and protocol. Otherwise it records why the trace stops at the listener.
func (gt gatewayTrace) checkListener(port uint16) bool {
	r := gt.result
	listeners := cause.ListenersOnPort(gt.gateway, port, gt.to.Protocol)
	host := gt.to.Host()
	readsRequests := gt.listener != nil && gt.listener.Valid && slices.Contains(gt.listener.Protocol.RouteKinds(),
		model.KindHTTPRoute)
	servesHTTP3 := func(p model.GatewayPort) bool { return p.HTTP3 && p.Number == port }
	needsURL := gt.listener == nil || host == "" || readsRequests

	switch {
	case gt.to.Protocol == model.UDP && slices.ContainsFunc(gt.gateway.Ports, servesHTTP3):
		gt.path.HasListener = true
		r.Reason = fmt.Sprintf("%s answers HTTP/3 at port %d, with the routes of HTTPS", gt.gateway.Ref, port)
	case len(listeners) == 0:
		r.Refuse(model.ListenerMissing, "%s has no listener for port %d/%s", gt.gateway.Ref, port, r.Protocol)
		r.Advise("its listeners are %s", cause.FormatListeners(gt.gateway))
		r.SetRootCause(model.Finding{Fix: "add a listener for the port, or use one of " + cause.FormatListeners(gt.gateway)})
	// The query has no URL, and the proxy needs one to choose a route. The trace ends at the listener.
	case gt.to.URL == nil && listeners[0].Valid && listeners[0].Protocol.IsProxied() && needsURL:
		gt.path.HasListener = true
		r.Reason = fmt.Sprintf("%s answers at port %d", gt.gateway.Ref, port)
		r.Notef("`minato explain gateway/%s=URL` follows a request on to its backends", gt.gateway.Ref.ObjectName)
	case gt.listener == nil:
		failure := "error 404"
		if listeners[0].Protocol != model.ListenHTTP {
			failure = "the TLS handshake fails"
		}
		r.Refuse(model.ListenerMissing, "%s: no listener of %s at port %d is for host %s", failure, gt.gateway.Ref, port,
			cmp.Or(host, "(none)"))
		r.Advise("its listeners are %s", cause.FormatListeners(gt.gateway))
		r.SetRootCause(model.Finding{Fix: "add a listener for the host; there are only " + cause.FormatListeners(gt.gateway)})
	case !gt.listener.Valid && gt.conditions.IsThirdPartyListener(gt.gateway, gt.listener):
		r.Deliver("%s has the protocol %s, which only its controller knows", gt.listener.Ref, gt.listener.Protocol)
		r.Uncheckedf("the routes of that listener")
	case !gt.listener.Valid:
		why, advice := gt.conditions.DiagnoseListener(gt.gateway, gt.listener)
		r.Refuse(model.ListenerInvalid, "%s", why)
		r.Advice = append(r.Advice, advice...)
		r.SetRootCause(model.Finding{Fix: cmp.Or(cmp.Or(advice...), "correct "+gt.listener.Ref.String())})
	// The scheme does not fit the listener: TLS to an HTTP listener, or plain HTTP to one that expects TLS.
	case gt.to.URL != nil && gt.listener.Protocol.IsProxied() &&
		gt.to.UsesTLS() == (gt.listener.Protocol == model.ListenHTTP):
		scheme := "https"
		if gt.to.UsesTLS() {
			scheme = "http"
		}
		r.Refuse(model.BackendProtocol, "%s expects %s, not %s", gt.listener.Ref, gt.listener.Protocol,
			strings.ToUpper(gt.to.URL.Scheme))
		r.Advise("ask for %s://%s:%d%s", scheme, host, port, gt.to.URL.EscapedPath())
		r.Fault = explain.FaultProtocol
	default:
		gt.path.HasListener = true
		return true
	}
	return false
}

// checkCertificate records the certificate that a TLS client receives, and whether it must present a client
// certificate.
func (gt gatewayTrace) checkCertificate() {
	req := gt.result.HTTP
	if c := gt.listener.ClientValidation; c != nil && !c.Optional {
		gt.path.RequiresClientCertificate = true
		gt.result.Uncheckedf("whether the client has a certificate that %s accepts", gt.listener.Ref)
	}

	covers := func(c *model.Certificate) bool { return c.Covers(req.Host) }
	i := slices.IndexFunc(gt.listener.Certificates, covers)
	switch {
	case gt.listener.Protocol != model.ListenHTTPS && gt.listener.Protocol != model.ListenTLS:
	case gt.listener.Passthrough:
		req.Certificate = "that of the backend, which terminates TLS itself"
	case gt.APIOnly || len(gt.listener.Certificates) == 0:
		gt.result.Uncheckedf("the certificate for %s, because explain reads no Secrets", req.Host)
		gt.addUncheckedAssumptions(facts.ListenerAssumptionKey(gt.listener.Ref))
	default:
		// If no certificate covers the host (i is -1), the client gets the first one.
		req.Certificate = "a certificate for " + strings.Join(gt.listener.Certificates[max(i, 0)].Names, ", ")
		switch {
		case i >= 0:
			gt.trace.certificateProblem = gt.DiagnoseExpiry(gt.listener.Certificates[i],
				"the certificate of "+gt.listener.Ref.String())
		case gt.to.Name != "": // a query by address, or without a host, has no name to match
			gt.trace.certificateProblem = model.Finding{
				Text: fmt.Sprintf("%s has only %s", gt.listener.Ref, req.Certificate),
				Fix:  fmt.Sprintf("add a Secret with a certificate for %s to tls.certificateRefs of the listener", req.Host),
			}
		}
	}
}

// checkListenerAuth reports whether a request can pass the ExternalAuth filters of the listener, if it has any.
func (gt gatewayTrace) checkListenerAuth(node string) bool {
	if len(gt.listener.Auth) == 0 {
		return true
	}

	failure := gt.conditions.DiagnoseListenerAuth(gt.gateway, gt.listener, gt.RoutePlan(node))
	if failure == "" {
		gt.result.Notef("clients must log in at listener %s", gt.listener.Ref.Name)
		return true
	}

	gt.failWithoutBackend(model.AuthUnreachable, 500, fmt.Sprintf("listener %s: %s", gt.listener.Ref.Name, failure))
	gt.result.Advise("check that server, and the filters of %s", gt.listener.Ref)
	return false
}

// failWithoutBackend fails the connection as the listener's protocol would: with an HTTP error, by dropping packets, or
// by closing the connection.
func (gt gatewayTrace) failWithoutBackend(code model.Code, status int, why string) {
	switch gt.listener.Protocol {
	case model.ListenHTTP, model.ListenHTTPS:
		gt.result.Refuse(code, "the Gateway answers with error %d: %s", status, why)
	case model.ListenUDP:
		gt.result.Drop(code, "the Gateway drops the packets: %s", why)
	default:
		gt.result.Refuse(code, "the Gateway closes the connection: %s", why)
	}
}

// applyRule sets the verdict from the matched rule, which redirects, fails or forwards the request.
func (gt gatewayTrace) applyRule(match route.GatewayExplanation, node string) {
	r := gt.result
	switch {
	case match.Rule == nil && match.Status != 0:
		gt.failWithoutBackend(model.RouteMissing, match.Status, match.Failure)
		return
	case match.Rule == nil:
		gt.failWithoutBackend(model.RouteMissing, 0, "no route of listener "+gt.listener.Ref.Name+" takes it")
		return
	}

	r.HTTP.Route = match.Rule.String()
	switch {
	case match.Location != "":
		r.Deliver("the Gateway redirects to %s with status %d (%s)", match.Location,
			match.Rule.Spec.Policy.Redirect.Status, match.Rule.Name())
		r.Advise("explain %s to follow the redirect", match.Location)
	case match.Rule.Spec.Problem != "" && !gt.conditions.IsManaged(gt.gateway) && !match.Rule.Spec.HasProtectionFilter():
		r.Deliver("the Gateway's controller decides what %s does", match.Rule.Name())
		r.AddDoubtWithoutAdvice(model.RuleInvalid.Finding("minato could not apply that rule: "+match.Failure,
			"check that the controller supports the rule"))
	case match.Failure != "":
		gt.failWithoutBackend(model.RuleInvalid, 500, match.Rule.Name()+": "+match.Failure)
		if spec := match.Rule.Spec; spec.Problem == "" && gt.RoutePlan(node).AuthFailure(spec) != "" {
			r.Code = model.AuthUnreachable
			r.Advise("`minato explain %s.%s:%d` says why", spec.Auth.Service.Name, spec.Auth.Service.Namespace, spec.Auth.Port)
		} else if spec.HasProtectionFilter() {
			r.Advise("correct the rule in %s, or its ConfigMap %s", match.Rule.Source, spec.Policy.ProtectionConfigMap)
		} else {
			r.Advise("correct the rule in %s", match.Rule.Source)
		}
	default:
		gt.addWeightedBackends(match, node)
		for _, s := range match.Shares {
			gt.checkBackendTLSPolicies(s.RouteBackend)
		}
	}
}

// addWeightedBackends adds the endpoints of all backendRefs of the matched rule, and sets the verdict. A proxy connects
// to the endpoints directly, not through the Services' addresses.
func (gt gatewayTrace) addWeightedBackends(match route.GatewayExplanation, node string) {
	r := gt.result
	req := gt.result.HTTP
	failedFraction := 0.0
	status := 503
	uncheckedBackend := ""
	var firstProblem string
	var rootCause model.Finding

	for _, s := range match.Shares {
		share := explain.BackendShare{
			Backend:           route.BackendName(s.RouteBackend),
			Weight:            s.Weight,
			Probability:       s.Fraction,
			InvalidRefFinding: s.Problem,
		}
		if why := gt.conditions.UnknownBackendReason(gt.conditions.IsManaged(gt.gateway), s.RouteBackend); why != "" {
			uncheckedBackend = share.Backend
			r.Uncheckedf("backend %s: %s", share.Backend, why)
		} else if problem, finding := gt.addBackendRef(match.Rule.Source, s, node); problem != "" {
			share.Problem = problem
			rootCause = cmp.Or(rootCause, finding)
			failedFraction += s.Fraction
			// The first failing backendRef decides the HTTP status: 500 if it is invalid, and 503 if it has no ready endpoint.
			if firstProblem == "" && s.Pool == nil {
				status = 500
			}
			firstProblem = cmp.Or(firstProblem, share.Problem)
		}

		if req.Service == "" && s.Kind == "Service" {
			req.Service = s.Service.String()
		}
		gt.path.Shares = append(gt.path.Shares, share)
	}

	to := fmt.Sprintf("one of %d backends", len(req.Backends))
	switch {
	case len(req.Backends) == 0 && uncheckedBackend == "":
		gt.failWithoutBackend(model.BackendInvalid, status, match.Rule.Name()+": "+firstProblem)
		r.SetRootCause(rootCause)
		return
	case len(req.Backends) == 0:
		to = uncheckedBackend
	case len(req.Backends) == 1 && uncheckedBackend == "":
		to = req.Backends[0].Addr.String()
	}

	rewrite := model.PrefixIfNotEmpty(", with the path ", match.Path)
	r.Deliver("the Gateway forwards to %s (%s)%s", to, match.Rule.Name(), rewrite)
	if failedFraction > 0 {
		r.Doubt = cmp.Or(r.Doubt,
			fmt.Sprintf("%s of the traffic fails: %s", route.FormatPercent(failedFraction), firstProblem))
		r.SetRootCause(rootCause)
	}
	// A prefix rule without a rewrite passes the prefix on, which the backend may not expect.
	if match.Path == "" && match.Rule.Type == model.PathPrefix && match.Rule.Path != "" &&
		match.Rule.Source.Kind == model.KindHTTPRoute {
		r.NotChecked.Add(model.UncheckedPath.Findingf("whether the backend knows the path %s: it gets the whole path, "+
			"with the prefix", req.Path))
	}
}

// addBackendRef adds the endpoints of one backendRef to the result. If the backendRef has no usable endpoint, it adds
// advice and returns the problem with its root cause.
func (gt gatewayTrace) addBackendRef(
	source model.ObjectRef, share route.BackendShare, node string,
) (problem string, finding model.Finding) {
	pool := share.Pool
	if pool == nil { // the backendRef could not be resolved
		why, advice := gt.conditions.DiagnoseBackend(source, share.RouteBackend)
		gt.result.Advice = append(gt.result.Advice, advice...)
		return why, invalidBackendFinding(source, share.RouteBackend, why, advice)
	}

	service := gt.Snapshot.Service(share.Service)
	if pool.Problem != nil || service == nil {
		return pool.Problem.OrZero().String(), model.Finding{Code: model.BackendInvalid}
	}

	req := gt.result.HTTP
	endpoints := gt.ServiceEndpoints(service, gt.result)
	gt.startBackendGroup(service, len(pool.Backends), gt.describeBackendHop(source, share))
	for _, b := range pool.Backends {
		backend := endpoints.DescribeBackend(b.Addr, b)
		backend.Probability = share.Fraction / float64(len(pool.Backends))
		backend.Source, backend.SourceReason = gt.proxySourceAddr(node, b.Addr.Addr().Is6())
		req.Backends = append(req.Backends, backend)
	}

	for _, excluded := range pool.Excluded {
		req.Excluded = append(req.Excluded, endpoints.DescribeExcluded(excluded))
	}

	if len(pool.Backends) > 0 {
		return "", model.Finding{}
	}

	finding = gt.DiagnoseNoBackends(service, pool.Frontend(service), endpoints, gt.result)
	return fmt.Sprintf("Service %s has no ready backend", share.Service), finding
}

// startBackendGroup records that the next count backends added to the result belong to service. checkBackendPorts later
// checks the port and the protocol of each group.
func (gt gatewayTrace) startBackendGroup(service *model.Service, count int, hop explain.Hop) {
	start := len(gt.result.HTTP.Backends)
	gt.backendGroups = append(gt.backendGroups, backendGroup{service: service, start: start, end: start + count, hop: hop})
	gt.backendHop = gt.backendGroups[0].hop // a result describes only one hop, so use that of the first group
}

// proxySourceAddr returns the source address that backends see in connections from the Gateway's proxy on a node.
func (gt gatewayTrace) proxySourceAddr(node string, ipv6 bool) (addr, why string) {
	if proxy := gt.Snapshot.NodeByName(node); proxy != nil && !gt.APIOnly {
		return proxy.Addr(ipv6).String(), "replaced by the proxy of " + proxy.Name
	}
	return "an address of the Gateway", "replaced"
}

// describeBackendHop describes the proxy's connections to the endpoints of one backendRef. It returns the zero Hop
// unless they carry HTTP or passed-through TLS.
func (gt gatewayTrace) describeBackendHop(source model.ObjectRef, s route.BackendShare) explain.Hop {
	switch {
	case gt.listener.Passthrough:
		return explain.Hop{Sender: explain.SenderPassthrough, Protocol: explain.TLS, Object: source.String()}
	case gt.listener.Protocol != model.ListenHTTP && gt.listener.Protocol != model.ListenHTTPS:
		return explain.Hop{}
	}
	return explain.Hop{
		Sender:    explain.SenderGateway,
		Protocol:  cause.UpstreamProtocol(s.Upstream),
		Object:    source.String(),
		Uncertain: !gt.conditions.IsManaged(gt.gateway),
	}
}

// addKernelForwardedRoute adds the matched route to the result of a connection that the kernel forwards without a
// proxy.
func (gt gatewayTrace) addKernelForwardedRoute(match route.GatewayExplanation) {
	if match.Rule == nil {
		gt.result.Advice = nil
		gt.result.SetVerdict(gt.result.Verdict, model.RouteMissing, "no route is attached to %s", gt.listener.Ref)
		return
	}

	if match.Rule.Spec.Problem != "" {
		gt.result.Advice = nil
		gt.result.SetVerdict(gt.result.Verdict, model.RuleInvalid, "%s: %s", match.Rule.Name(), match.Failure)
		gt.result.SetRootCause(model.Finding{Fix: "correct the rule in " + match.Rule.Source.String()})
	}

	for _, other := range match.OtherRules {
		gt.result.Notef("not used: %s", other)
	}

	for _, s := range match.Shares {
		share := explain.BackendShare{
			Backend:           route.BackendName(s.RouteBackend),
			Weight:            s.Weight,
			Probability:       s.Fraction,
			InvalidRefFinding: s.Problem,
		}
		if s.Pool == nil {
			var advice []string
			share.Problem, advice = gt.conditions.DiagnoseBackend(match.Rule.Source, s.RouteBackend)
			gt.result.Advice = append(gt.result.Advice, advice...)
			if gt.result.Fails() {
				gt.result.SetRootCause(invalidBackendFinding(match.Rule.Source, s.RouteBackend, share.Problem, advice))
			}
		}
		gt.path.Shares = append(gt.path.Shares, share)
	}
}

// invalidBackendFinding returns the diagnosis for a backendRef that cannot be resolved.
func invalidBackendFinding(route model.ObjectRef, b model.RouteBackend, why string, advice []string) model.Finding {
	finding := b.Problem.OrZero()
	finding.Text = why
	finding.Fix = cmp.Or(cmp.Or(advice...), "correct the backendRef in "+route.String())
	return finding
}
