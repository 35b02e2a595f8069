package explain

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/route"
)

// GatewayWay describes how a Gateway routes a request or a connection.
type GatewayWay struct {
	Name       string   `json:"name,omitempty"` // "namespace/name"; empty if the routes for the host have no Gateway
	Class      string   `json:"class,omitempty"`
	Controller string   `json:"controller,omitempty"`
	Listener   string   `json:"listener,omitempty"` // its name
	Route      string   `json:"route,omitempty"`    // such as "HTTPRoute default/shop"
	Rule       *int     `json:"rule,omitempty"`     // the index in spec.rules
	Filters    []string `json:"filters,omitempty"`
	Location   string   `json:"location,omitempty"` // of a redirect
	Path       string   `json:"path,omitempty"`     // that the backends get, if the rule changes it
	Shares     []Share  `json:"shares,omitempty"`
	// ClientCertificate says that the listener lets in only clients with a certificate.
	ClientCertificate bool `json:"clientCertificate,omitempty"`
	// NotAttached are the routes that the user may have meant, and that no listener has taken.
	NotAttached []NotAttached `json:"notAttached,omitempty"`
	Reported    []string      `json:"reported,omitempty"` // conditions, as another controller has written them

	ListenerText string          `json:"-"`
	Source       model.ObjectRef `json:"-"` // Route, for the position in a manifest

	proxied bool // a proxy takes the connection, and not the kernel
	serves  bool // a valid listener has the port and the host
}

// Share is the part of the requests or connections that one backend of a rule gets.
type Share struct {
	Backend     string  `json:"backend"` // such as "default/web:80"
	Weight      int     `json:"weight"`
	Probability float64 `json:"probability"`
	Problem     string  `json:"problem,omitempty"` // why this part fails

	Invalid *model.Finding `json:"-"` // of the reference to the backend
}

// part has the backends that belong to one Service.
type part struct {
	service  *model.Service
	from, to int // in the list of all backends
}

// passage follows a connection through one Gateway.
type passage struct {
	*trace
	api conditions
	g   *model.Gateway
	l   *model.Listener // nil if none has the port and the host
	way *GatewayWay
}

// followGateway follows a connection from the port of a Gateway. If a proxy takes it, the verdict is then that of the
// request.
func (t *trace) followGateway(g *model.Gateway, port uint16) {
	p := passage{t, t.conditions(), g, listenerFor(g, port, t.to.protocol, t.to.host()),
		&GatewayWay{Name: g.Ref.ObjectName.String(), Class: g.Class, Controller: g.Controller}}
	t.r.Gateway = p.way
	defer p.notAttached()
	p.assumptions(g.Ref)
	if p.l != nil {
		p.way.Listener, p.way.ListenerText = p.l.Ref.Name, route.ListenerText(p.l)
	}
	byKernel := p.l != nil && !p.l.Protocol.Proxied() && p.api.own(g) && t.r.Addr.IsValid() && t.r.Kind != ""
	p.way.proxied = !byKernel
	if t.r.Verdict != Delivered && p.l != nil && !p.l.Valid && p.api.own(g) { // so its Service has no endpoints
		t.r.Reason, t.r.Advice = invalidListener(g, p.l)
		return
	}
	if t.r.Verdict != Delivered && !byKernel || !p.accepted() || !p.listens(port) || p.endDisplaced() {
		return
	}
	u := cmp.Or(t.to.url, &url.URL{Host: t.to.host()})
	node := t.r.Node
	if len(t.r.Backends) > 0 {
		node = t.r.Backends[0].Node
	}
	e := t.routes(node).ExplainGateway(g, p.l, u, t.to.grpc())
	if e.Rule != nil {
		p.way.Source, p.way.Route, p.way.Rule = e.Rule.Source, e.Rule.Source.String(), &e.Rule.Index
		p.way.Filters, p.way.Location, p.way.Path = route.Filters(e.Rule.Spec), e.Location, e.Path
		p.assumptions(e.Rule.Source)
	}
	if byKernel {
		p.forwarded(e)
		return
	}
	t.r.HTTP = &Request{Host: t.to.host(), Path: u.EscapedPath(), Others: e.Others}
	p.certificate()
	p.answer(e, node)
	if e.Rule != nil {
		p.routeReported(p.api.all.Route(e.Rule.Source))
	}
}

func (p passage) assumptions(o model.ObjectRef) {
	for _, text := range p.Assumed[o].Unchecked {
		p.r.uncheckedf("%s", text)
	}
}

// listens ends the explanation and returns false unless a valid listener can read what the client sends.
func (p passage) listens(port uint16) bool {
	r, all, host := p.r, listenersAt(p.g, port, p.to.protocol), p.to.host()
	readsRequests := func(l *model.Listener) bool { return l.Valid && suits(model.KindHTTPRoute, l.Protocol) }
	switch {
	case len(all) == 0:
		r.end(Refused, "%s has no listener for port %d/%s", p.g.Ref, port, r.Protocol)
		r.advise("its listeners are %s", listenerList(p.g))
	case p.to.url == nil && all[0].Valid && all[0].Protocol.Proxied() && (p.l == nil || host == "" || readsRequests(p.l)):
		p.way.serves = true
		r.Reason = fmt.Sprintf("%s answers at port %d", p.g.Ref, port)
		r.notef("`minato explain gateway/%s=URL` follows a request on to its backends", p.g.Ref.ObjectName)
	case p.l == nil:
		failure := "error 404"
		if all[0].Protocol != model.ListenHTTP {
			failure = "the TLS handshake fails"
		}
		r.end(Refused, "%s: no listener of %s at port %d is for host %s", failure, p.g.Ref, port, cmp.Or(host, "(none)"))
		r.advise("its listeners are %s", listenerList(p.g))
	case !p.l.Valid && p.api.vendorListener(p.g, p.l):
		r.end(Delivered, "%s has the protocol %s, which only its controller knows", p.l.Ref, p.l.Protocol)
		r.uncheckedf("the routes of that listener")
	case !p.l.Valid:
		why, advice := invalidListener(p.g, p.l)
		r.end(Refused, "%s", why)
		r.Advice = append(r.Advice, advice...)
	case p.to.url != nil && p.l.Protocol.Proxied() && p.to.tls() == (p.l.Protocol == model.ListenHTTP):
		scheme := map[bool]string{true: "http", false: "https"}[p.to.tls()]
		r.end(Refused, "%s expects %s, not %s", p.l.Ref, p.l.Protocol, strings.ToUpper(p.to.url.Scheme))
		r.advise("ask for %s://%s:%d%s", scheme, host, port, p.to.url.EscapedPath())
	default:
		p.way.serves = true
		return true
	}
	return false
}

// certificate describes what a client of TLS gets to see, and what it must show.
func (p passage) certificate() {
	q := p.r.HTTP
	if c := p.l.Clients; c != nil && !c.Optional {
		p.way.ClientCertificate = true
		p.r.uncheckedf("whether the client has a certificate that %s accepts", p.l.Ref)
	}
	covers := func(c *model.Certificate) bool {
		_, parent, _ := strings.Cut(q.Host, ".")
		return slices.Contains(c.Names, q.Host) || slices.Contains(c.Names, "*."+parent)
	}
	switch i := slices.IndexFunc(p.l.Certificates, covers); {
	case p.l.Protocol != model.ListenHTTPS && p.l.Protocol != model.ListenTLS:
	case p.l.Passthrough:
		q.Certificate = "that of the backend, which terminates TLS itself"
	case p.Foreign || len(p.l.Certificates) == 0:
		p.r.uncheckedf("the certificate for %s, because explain reads no Secrets", q.Host)
		for _, text := range p.Assumed[model.ListenerSubject(p.l.Ref)].Unchecked {
			p.r.uncheckedf("%s", text)
		}
	default:
		q.Certificate = "a certificate for " + strings.Join(p.l.Certificates[max(i, 0)].Names, ", ")
		if i < 0 {
			p.r.Doubt = fmt.Sprintf("no certificate of %s is valid for %s, so clients that verify it fail", p.l.Ref, q.Host)
			p.r.advise("add a Secret with a certificate for %s to tls.certificateRefs of the listener", q.Host)
		}
	}
}

// fail ends with the error that the client gets in place of a backend.
func (p passage) fail(status int, why string) {
	switch p.l.Protocol {
	case model.ListenHTTP, model.ListenHTTPS:
		p.r.end(Refused, "the Gateway answers: error %d: %s", status, why)
	case model.ListenUDP:
		p.r.end(Dropped, "the Gateway drops the packets: %s", why)
	default:
		p.r.end(Refused, "the Gateway closes the connection: %s", why)
	}
}

// answer says what a proxy does with the request.
func (p passage) answer(e route.GatewayExplanation, node string) {
	r := p.r
	switch {
	case e.Rule == nil && e.Status != 0:
		p.fail(e.Status, e.Failure)
		return
	case e.Rule == nil:
		p.fail(0, "no route of listener "+p.l.Ref.Name+" takes it")
		return
	}
	r.HTTP.Route = e.Rule.String()
	switch {
	case e.Location != "":
		r.end(Delivered, "the Gateway answers: redirected (%d) to %s by %s", e.Rule.Spec.Policy.Redirect.Status,
			e.Location, e.Rule.Name())
		r.advise("ask for %s to see where that goes", e.Location)
	case e.Rule.Spec.Problem != "" && !p.api.own(p.g):
		r.end(Delivered, "the Gateway's controller decides what %s does", e.Rule.Name())
		r.Doubt = cmp.Or(r.Doubt, "minato could not apply that rule: "+e.Failure)
	case e.Failure != "":
		p.fail(500, e.Rule.Name()+": "+e.Failure)
		if spec := e.Rule.Spec; spec.Problem == "" && p.routes(node).AuthFailure(spec) != "" {
			r.advise("`minato explain %s.%s:%d` says why", spec.Auth.Service.Name, spec.Auth.Service.Namespace, spec.Auth.Port)
		} else {
			r.advise("correct the rule in %s", e.Rule.Source)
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
	r, q := p.r, p.r.HTTP
	failed, status, elsewhere := 0.0, 503, ""
	var first string
	for _, s := range e.Shares {
		share := Share{Backend: route.BackendName(s.RouteBackend), Weight: s.Weight, Probability: s.Fraction,
			Invalid: s.Problem}
		if why := p.api.unknownBackend(p.api.own(p.g), s.RouteBackend); why != "" {
			elsewhere = share.Backend
			r.uncheckedf("backend %s: %s", share.Backend, why)
		} else if share.Problem = p.addBackends(e.Rule.Source, s, node); share.Problem != "" {
			if failed += s.Fraction; first == "" && s.Pool == nil {
				status = 500
			}
			first = cmp.Or(first, share.Problem)
		}
		if q.Service == "" && s.Kind == "Service" {
			q.Service = s.Service.String()
		}
		p.way.Shares = append(p.way.Shares, share)
	}
	to := fmt.Sprintf("one of %d backends", len(q.Backends))
	switch {
	case len(q.Backends) == 0 && elsewhere == "":
		p.fail(status, e.Rule.Name()+": "+first)
		return
	case len(q.Backends) == 0:
		to = elsewhere
	case len(q.Backends) == 1 && elsewhere == "":
		to = q.Backends[0].Addr.String()
	}
	r.end(Delivered, "the Gateway forwards it by %s, to %s%s", e.Rule.Name(), to, prefixed(", as ", e.Path))
	if failed > 0 {
		r.Doubt = cmp.Or(r.Doubt, fmt.Sprintf("%s of the traffic fails: %s", route.Percent(failed), first))
	}
	if e.Path == "" && e.Rule.Type == model.PathPrefix && e.Rule.Path != "" && e.Rule.Source.Kind == model.KindHTTPRoute {
		r.NotChecked.Add(model.UncheckedPath.Findingf("whether the backend knows the path %s: it gets the whole path, "+
			"with the prefix", q.Path))
	}
}

// addBackends adds the endpoints of one share. If it has none, it advises, and returns the reason.
func (p passage) addBackends(source model.ObjectRef, s route.Share, node string) (problem string) {
	if s.Pool == nil {
		why, advice := p.api.invalidBackend(source, s.RouteBackend)
		p.r.Advice = append(p.r.Advice, advice...)
		return why
	}
	service := p.Snapshot.Service(s.Service)
	if s.Pool.Problem != nil || service == nil {
		return s.Pool.Problem.OrZero().Text
	}
	q, endpoints := p.r.HTTP, p.endpointsOf(service, p.r)
	p.parts = append(p.parts, part{service, len(q.Backends), len(q.Backends) + len(s.Pool.Backends)})
	for _, b := range s.Pool.Backends {
		c := endpoints.choice(b.Addr, b)
		c.Probability = s.Fraction / float64(len(s.Pool.Backends))
		c.Source, c.SourceWhy = "an address of the Gateway", "replaced"
		if proxy := p.Snapshot.NodeNamed(node); proxy != nil && !p.Foreign {
			c.Source, c.SourceWhy = proxy.Addr(b.Addr.Addr().Is6()).String(), "replaced by the proxy of "+proxy.Name
		}
		q.Backends = append(q.Backends, c)
	}
	for _, l := range s.Pool.LeftOut {
		q.LeftOut = append(q.LeftOut, endpoints.leftOut(l))
	}
	if len(s.Pool.Backends) > 0 {
		return ""
	}
	diagnosis{p.World, service, nil, endpoints, p.r}.run()
	return fmt.Sprintf("Service %s has no ready backend", s.Service)
}

// forwarded adds the route to a connection that the kernel has forwarded.
func (p passage) forwarded(e route.GatewayExplanation) {
	if e.Rule == nil {
		p.r.Reason, p.r.Advice = fmt.Sprintf("no route is attached to %s", p.l.Ref), nil
		return
	}
	if e.Rule.Spec.Problem != "" {
		p.r.Reason, p.r.Advice = e.Rule.Name()+": "+e.Failure, nil
	}
	for _, other := range e.Others {
		p.r.notef("not used: %s", other)
	}
	for _, s := range e.Shares {
		share := Share{Backend: route.BackendName(s.RouteBackend), Weight: s.Weight, Probability: s.Fraction,
			Invalid: s.Problem}
		if s.Pool == nil {
			var advice []string
			share.Problem, advice = p.api.invalidBackend(e.Rule.Source, s.RouteBackend)
			p.r.Advice = append(p.r.Advice, advice...)
		}
		p.way.Shares = append(p.way.Shares, share)
	}
}

// Proxy names the program that passes a request on, for a sentence.
func (r Result) Proxy() string {
	if r.Gateway != nil {
		return "the Gateway"
	}
	return "the Ingress proxy"
}

// gateway prints the way up to the listener.
func (p printer) gateway(g *GatewayWay) {
	if g != nil && g.Name != "" {
		p.line("gateway", "%s%s%s", g.Name, prefixed(", class ", g.Class), prefixed(" of ", g.Controller))
	}
	if g != nil && g.Listener != "" {
		p.line("listener", "%s", g.ListenerText)
	}
}

// rule prints what the rule of a Gateway does, and the routes that it lacks.
func (p printer) rule(g *GatewayWay) {
	if g == nil {
		return
	}
	p.lines("filters", g.Filters)
	for i, s := range g.Shares {
		if len(g.Shares) > 1 {
			p.line(first(i, "weights"), "%5.1f%%  %s%s", 100*s.Probability, s.Backend, prefixed(": ", s.Problem))
		}
	}
	p.lines("reported", g.Reported)
	for i, n := range g.NotAttached[:min(len(g.NotAttached), maxLines)] {
		p.line(first(i, "not attached"), "%s: %s", n.Route, n.Reason)
	}
	if more := len(g.NotAttached) - maxLines; more > 0 {
		p.line("", "and %d more (-o json lists all)", more)
	}
}
