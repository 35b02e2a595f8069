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

// part has the backends that belong to one Service.
type part struct {
	service  *model.Service
	from, to int // in the list of all backends
	hop      explain.Hop
}

// passage follows a connection through one Gateway.
type passage struct {
	*trace
	api  cause.Conditions
	g    *model.Gateway
	l    *model.Listener // nil if none has the port and the host
	path *explain.GatewayPath
}

// followGateway follows a connection from the port of a Gateway. If a proxy takes it, the verdict is then that of the
// request.
func (t *trace) followGateway(g *model.Gateway, port uint16) {
	p := passage{t, t.Conditions(), g, t.Gateways().FindListener(g, port, t.to.Protocol, t.to.Host()),
		&explain.GatewayPath{Name: g.Ref.ObjectName.String(), Class: g.Class, Controller: g.Controller}}
	t.r.Gateway = p.path
	defer p.notAttached()

	p.assumptions(g.Ref)
	if p.l != nil {
		p.path.Listener, p.path.ListenerText = p.l.Ref.Name, route.DescribeListener(p.l)
	}

	byKernel := p.l != nil && !p.l.Protocol.IsProxied() && p.api.IsManaged(g) && t.r.Addr.IsValid() && t.r.Kind != ""
	p.path.Proxied = !byKernel

	// so its Service has no endpoints
	if t.r.Verdict != explain.Delivered && p.l != nil && !p.l.Valid && p.api.IsManaged(g) {
		why, advice, refused := p.api.DiagnoseGatewayStatus(g)
		if !refused {
			why, advice = p.api.DiagnoseListener(g, p.l)
		}
		t.r.SetVerdict(t.r.Verdict, model.ListenerInvalid, "%s", why)
		t.r.Advice = advice
		t.r.SetRootCause(model.Finding{Fix: cmp.Or(cmp.Or(advice...), "correct "+p.l.Ref.String())})
		return
	}

	if (t.r.Verdict != explain.Delivered && !byKernel) || !p.accepted() || !p.listens(port) || p.endDisplaced() {
		return
	}

	u := cmp.Or(t.to.URL, &url.URL{Host: t.to.Host()})
	node := t.proxyNode()
	e := t.RoutePlan(node).ExplainGateway(g, p.l, u, t.to.IsGRPC())
	if e.Rule != nil {
		p.path.Source, p.path.Route, p.path.Rule = e.Rule.Source, e.Rule.Source.String(), &e.Rule.Index
		p.path.Filters, p.path.Location, p.path.Path = route.DescribeFilters(e.Rule.Spec), e.Location, e.Path
		p.assumptions(e.Rule.Source)
	}

	if byKernel {
		p.forwarded(e)
		return
	}

	t.r.HTTP = &explain.Request{Host: t.to.Host(), Path: u.EscapedPath(), UnusedRules: e.OtherRules, RewrittenPath: e.Path}
	if c := g.Parameters; c != nil && c.TrustedProxies.ProxyProtocol {
		t.r.Uncheckedf("whether the client is one of %v; these must begin with the PROXY protocol", c.TrustedProxies.Ranges)
	}

	p.certificate()
	p.answer(e, node)
	if e.Rule != nil {
		p.routeReported(p.api.All.Route(e.Rule.Source))
	}

	t.location = e.Location
	if e.Rule != nil && t.to.URL != nil {
		t.hop.Object = e.Rule.Source.String()
		t.literalPatterns(e.Rules, e.Rule.Rule)
	} else if t.to.URL != nil && e.Status == 404 {
		t.literalPatterns(e.Rules, nil)
	}
}

// listens ends the explanation and returns false unless a valid listener can read what the client sends.
func (p passage) listens(port uint16) bool {
	r, all, host := p.r, cause.ListenersOnPort(p.g, port, p.to.Protocol), p.to.Host()
	readsRequests := p.l != nil && p.l.Valid && slices.Contains(p.l.Protocol.RouteKinds(), model.KindHTTPRoute)
	switch {
	case p.to.Protocol == model.UDP &&
		slices.ContainsFunc(p.g.Ports, func(at model.GatewayPort) bool { return at.HTTP3 && at.Number == port }):
		p.path.HasListener = true
		r.Reason = fmt.Sprintf("%s answers HTTP/3 at port %d, with the routes of HTTPS", p.g.Ref, port)
	case len(all) == 0:
		r.Refuse(model.ListenerMissing, "%s has no listener for port %d/%s", p.g.Ref, port, r.Protocol)
		r.Advise("its listeners are %s", cause.FormatListeners(p.g))
		r.SetRootCause(model.Finding{Fix: "add a listener for the port, or use one of " + cause.FormatListeners(p.g)})
	case p.to.URL == nil && all[0].Valid && all[0].Protocol.IsProxied() && (p.l == nil || host == "" || readsRequests):
		p.path.HasListener = true
		r.Reason = fmt.Sprintf("%s answers at port %d", p.g.Ref, port)
		r.Notef("`minato explain gateway/%s=URL` follows a request on to its backends", p.g.Ref.ObjectName)
	case p.l == nil:
		failure := "error 404"
		if all[0].Protocol != model.ListenHTTP {
			failure = "the TLS handshake fails"
		}
		r.Refuse(model.ListenerMissing, "%s: no listener of %s at port %d is for host %s", failure, p.g.Ref, port,
			cmp.Or(host, "(none)"))
		r.Advise("its listeners are %s", cause.FormatListeners(p.g))
		r.SetRootCause(model.Finding{Fix: "add a listener for the host; there are only " + cause.FormatListeners(p.g)})
	case !p.l.Valid && p.api.IsThirdPartyListener(p.g, p.l):
		r.Deliver("%s has the protocol %s, which only its controller knows", p.l.Ref, p.l.Protocol)
		r.Uncheckedf("the routes of that listener")
	case !p.l.Valid:
		why, advice := p.api.DiagnoseListener(p.g, p.l)
		r.Refuse(model.ListenerInvalid, "%s", why)
		r.Advice = append(r.Advice, advice...)
		r.SetRootCause(model.Finding{Fix: cmp.Or(cmp.Or(advice...), "correct "+p.l.Ref.String())})
	case p.to.URL != nil && p.l.Protocol.IsProxied() && p.to.UsesTLS() == (p.l.Protocol == model.ListenHTTP):
		scheme := map[bool]string{true: "http", false: "https"}[p.to.UsesTLS()]
		r.Refuse(model.BackendProtocol, "%s expects %s, not %s", p.l.Ref, p.l.Protocol, strings.ToUpper(p.to.URL.Scheme))
		r.Advise("ask for %s://%s:%d%s", scheme, host, port, p.to.URL.EscapedPath())
		r.Fault = explain.FaultProtocol
	default:
		p.path.HasListener = true
		return true
	}
	return false
}

// certificate describes what a client of TLS gets to see, and what it must show.
func (p passage) certificate() {
	q := p.r.HTTP
	if c := p.l.ClientValidation; c != nil && !c.Optional {
		p.path.ClientCertificate = true
		p.r.Uncheckedf("whether the client has a certificate that %s accepts", p.l.Ref)
	}

	covers := func(c *model.Certificate) bool { return c.Covers(q.Host) }
	switch i := slices.IndexFunc(p.l.Certificates, covers); {
	case p.l.Protocol != model.ListenHTTPS && p.l.Protocol != model.ListenTLS:
	case p.l.Passthrough:
		q.Certificate = "that of the backend, which terminates TLS itself"
	case p.APIOnly || len(p.l.Certificates) == 0:
		p.r.Uncheckedf("the certificate for %s, because explain reads no Secrets", q.Host)
		p.assumptions(facts.ListenerAssumptionKey(p.l.Ref))
	default:
		q.Certificate = "a certificate for " + strings.Join(p.l.Certificates[max(i, 0)].Names, ", ")
		switch {
		case i >= 0:
			p.trace.certificate = p.DiagnoseExpiry(p.l.Certificates[i], "the certificate of "+p.l.Ref.String())
		case p.to.Name != "": // the question may have no host, or an address
			p.trace.certificate = model.Finding{
				Text: fmt.Sprintf("%s has only %s", p.l.Ref, q.Certificate),
				Fix:  fmt.Sprintf("add a Secret with a certificate for %s to tls.certificateRefs of the listener", q.Host),
			}
		}
	}
}

// fail ends with the error that the client gets in place of a backend.
func (p passage) fail(code model.Code, status int, why string) {
	switch p.l.Protocol {
	case model.ListenHTTP, model.ListenHTTPS:
		p.r.Refuse(code, "the Gateway answers: error %d: %s", status, why)
	case model.ListenUDP:
		p.r.Drop(code, "the Gateway drops the packets: %s", why)
	default:
		p.r.Refuse(code, "the Gateway closes the connection: %s", why)
	}
}

// answer says what a proxy does with the request.
func (p passage) answer(e route.GatewayExplanation, node string) {
	r := p.r
	switch {
	case e.Rule == nil && e.Status != 0:
		p.fail(model.RouteMissing, e.Status, e.Failure)
		return
	case e.Rule == nil:
		p.fail(model.RouteMissing, 0, "no route of listener "+p.l.Ref.Name+" takes it")
		return
	}

	r.HTTP.Route = e.Rule.String()
	switch {
	case e.Location != "":
		r.Deliver("the Gateway answers: redirected (%d) to %s by %s", e.Rule.Spec.Policy.Redirect.Status,
			e.Location, e.Rule.Name())
		r.Advise("ask for %s to see where that goes", e.Location)
	case e.Rule.Spec.Problem != "" && !p.api.IsManaged(p.g):
		r.Deliver("the Gateway's controller decides what %s does", e.Rule.Name())
		r.AddDoubtWithoutAdvice(model.RuleInvalid.Finding("minato could not apply that rule: "+e.Failure,
			"check that the controller supports the rule"))
	case e.Failure != "":
		p.fail(model.RuleInvalid, 500, e.Rule.Name()+": "+e.Failure)
		if spec := e.Rule.Spec; spec.Problem == "" && p.RoutePlan(node).AuthFailure(spec) != "" {
			r.Code = model.AuthUnreachable
			r.Advise("`minato explain %s.%s:%d` says why", spec.Auth.Service.Name, spec.Auth.Service.Namespace, spec.Auth.Port)
		} else {
			r.Advise("correct the rule in %s", e.Rule.Source)
		}
	default:
		p.divide(e, node)
		for _, s := range e.Shares {
			p.backendPolicies(s.RouteBackend)
		}
	}
}

// divide adds the backends of all shares. A proxy connects to them directly, not through the Services' addresses.
func (p passage) divide(e route.GatewayExplanation, node string) {
	r := p.r
	q := p.r.HTTP
	failed := 0.0
	status := 503
	elsewhere := ""
	var first string
	var root model.Finding
	for _, s := range e.Shares {
		share := explain.BackendShare{
			Backend:     route.BackendName(s.RouteBackend),
			Weight:      s.Weight,
			Probability: s.Fraction,
			Invalid:     s.Problem,
		}
		if why := p.api.UnknownBackendReason(p.api.IsManaged(p.g), s.RouteBackend); why != "" {
			elsewhere = share.Backend
			r.Uncheckedf("backend %s: %s", share.Backend, why)
		} else if problem, d := p.addBackends(e.Rule.Source, s, node); problem != "" {
			share.Problem = problem
			root = cmp.Or(root, d)
			failed += s.Fraction
			if first == "" && s.Pool == nil {
				status = 500
			}
			first = cmp.Or(first, share.Problem)
		}

		if q.Service == "" && s.Kind == "Service" {
			q.Service = s.Service.String()
		}
		p.path.Shares = append(p.path.Shares, share)
	}

	to := fmt.Sprintf("one of %d backends", len(q.Backends))
	switch {
	case len(q.Backends) == 0 && elsewhere == "":
		p.fail(model.BackendInvalid, status, e.Rule.Name()+": "+first)
		r.SetRootCause(root)
		return
	case len(q.Backends) == 0:
		to = elsewhere
	case len(q.Backends) == 1 && elsewhere == "":
		to = q.Backends[0].Addr.String()
	}

	r.Deliver("the Gateway forwards it by %s, to %s%s", e.Rule.Name(), to, model.PrefixIfNotEmpty(", as ", e.Path))
	if failed > 0 {
		r.Doubt = cmp.Or(r.Doubt, fmt.Sprintf("%s of the traffic fails: %s", route.FormatPercent(failed), first))
		r.SetRootCause(root)
	}
	if e.Path == "" && e.Rule.Type == model.PathPrefix && e.Rule.Path != "" && e.Rule.Source.Kind == model.KindHTTPRoute {
		r.NotChecked.Add(model.UncheckedPath.Findingf("whether the backend knows the path %s: it gets the whole path, "+
			"with the prefix", q.Path))
	}
}

// addBackends adds the endpoints of one share. If it has none, it advises, and returns the reason.
func (p passage) addBackends(
	source model.ObjectRef, s route.BackendShare, node string,
) (problem string, d model.Finding) {
	if s.Pool == nil {
		why, advice := p.api.DiagnoseBackend(source, s.RouteBackend)
		p.r.Advice = append(p.r.Advice, advice...)
		return why, invalidBackend(source, s.RouteBackend, why, advice)
	}

	service := p.Snapshot.Service(s.Service)
	if s.Pool.Problem != nil || service == nil {
		return s.Pool.Problem.OrZero().String(), model.Finding{Code: model.BackendInvalid}
	}

	q, endpoints := p.r.HTTP, p.ServiceEndpoints(service, p.r)
	p.parts = append(p.parts, part{service, len(q.Backends), len(q.Backends) + len(s.Pool.Backends), p.hopTo(source, s)})
	p.hop = p.parts[0].hop
	for _, b := range s.Pool.Backends {
		c := endpoints.DescribeBackend(b.Addr, b)
		c.Probability = s.Fraction / float64(len(s.Pool.Backends))
		c.Source = "an address of the Gateway"
		c.SourceReason = "replaced"
		if proxy := p.Snapshot.NodeByName(node); proxy != nil && !p.APIOnly {
			c.Source = proxy.Addr(b.Addr.Addr().Is6()).String()
			c.SourceReason = "replaced by the proxy of " + proxy.Name
		}
		q.Backends = append(q.Backends, c)
	}

	for _, l := range s.Pool.Excluded {
		q.Excluded = append(q.Excluded, endpoints.DescribeExcluded(l))
	}

	if len(s.Pool.Backends) > 0 {
		return "", d
	}

	d = p.DiagnoseNoBackends(service, s.Pool.Frontend(service), endpoints, p.r)
	return fmt.Sprintf("Service %s has no ready backend", s.Service), d
}

// hopTo describes the connections to the backends of a share. It is the zero value if they carry no HTTP.
func (p passage) hopTo(source model.ObjectRef, s route.BackendShare) explain.Hop {
	switch {
	case p.l.Passthrough:
		return explain.Hop{Sender: explain.SenderPassthrough, Protocol: explain.TLS, Object: source.String()}
	case p.l.Protocol != model.ListenHTTP && p.l.Protocol != model.ListenHTTPS:
		return explain.Hop{}
	}
	return explain.Hop{
		Sender:    explain.SenderGateway,
		Protocol:  cause.UpstreamProtocol(s.Upstream),
		Object:    source.String(),
		Uncertain: !p.api.IsManaged(p.g),
	}
}

// forwarded adds the route to a connection that the kernel has forwarded.
func (p passage) forwarded(e route.GatewayExplanation) {
	if e.Rule == nil {
		p.r.Advice = nil
		p.r.SetVerdict(p.r.Verdict, model.RouteMissing, "no route is attached to %s", p.l.Ref)
		return
	}

	if e.Rule.Spec.Problem != "" {
		p.r.Advice = nil
		p.r.SetVerdict(p.r.Verdict, model.RuleInvalid, "%s: %s", e.Rule.Name(), e.Failure)
		p.r.SetRootCause(model.Finding{Fix: "correct the rule in " + e.Rule.Source.String()})
	}

	for _, other := range e.OtherRules {
		p.r.Notef("not used: %s", other)
	}

	for _, s := range e.Shares {
		share := explain.BackendShare{
			Backend:     route.BackendName(s.RouteBackend),
			Weight:      s.Weight,
			Probability: s.Fraction,
			Invalid:     s.Problem,
		}
		if s.Pool == nil {
			var advice []string
			share.Problem, advice = p.api.DiagnoseBackend(e.Rule.Source, s.RouteBackend)
			p.r.Advice = append(p.r.Advice, advice...)
			if p.r.Fails() {
				p.r.SetRootCause(invalidBackend(e.Rule.Source, s.RouteBackend, share.Problem, advice))
			}
		}
		p.path.Shares = append(p.path.Shares, share)
	}
}

// invalidBackend is the diagnosis for a backend whose reference cannot be used.
func invalidBackend(route model.ObjectRef, b model.RouteBackend, why string, advice []string) model.Finding {
	d := b.Problem.OrZero()
	d.Text, d.Fix = why, cmp.Or(cmp.Or(advice...), "correct the backendRef in "+route.String())
	return d
}
