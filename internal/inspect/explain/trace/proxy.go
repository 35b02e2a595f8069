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

// followRequest follows an HTTP request from the Ingress proxy that the connection has reached. The verdict is then
// that of the request, not of the connection.
func (t *trace) followRequest() {
	to := t.to
	r := t.r
	if r.Verdict != explain.Delivered {
		return
	}

	if to.URL == nil {
		r.Notef("an Ingress proxy answers: `minato explain http://HOST/PATH --from %s` follows a request on to its backends",
			r.From.FlagValue())
		return
	}

	if !t.fitsProxy() || t.followTraefik() {
		return
	}

	node := t.proxyNode()
	host := to.URL.Hostname()
	path := to.URL.EscapedPath()
	plan := t.RoutePlan(node).ClassView(t.class())
	e := plan.Explain(host, path, to.UsesTLS())
	t.noteOtherClasses(t.class(), e.Host != "")
	q := &explain.Request{Host: host, Path: path, UnusedRules: e.OtherRules}
	r.HTTP = q
	if to.UsesTLS() && t.APIOnly {
		r.Uncheckedf("the certificate for %s, because explain reads no Secrets", host)
	} else if to.UsesTLS() {
		q.Certificate = certificate(e, plan.DefaultCertificate(host))
	}

	t.describeHop(plan, e)
	var service *model.Service
	var endpoints cause.Endpoints
	if e.Rule != nil {
		pool := e.EffectiveRule.MainBackend().Pool
		q.Route, service = e.EffectiveRule.String(), t.Snapshot.Service(pool.Service)
		q.Ingress, q.Service = e.Rule.Source.ObjectName, pool.Service.String()
		if pool.Host != "" {
			q.Service = ""
		}
		t.rivals(e.Rule)
		if t.APIOnly && !t.controller(e.Rule) {
			return
		}
	}

	t.translating = service
	if t.APIOnly && e.Rule != nil && e.Rule.FirstPool().PortName == cause.UseAnnotationPort {
		r.Deliver("the Ingress controller does what an annotation says about %s", e.Rule.FirstPool().Service.Name)
		r.Uncheckedf("the action in that annotation")
		return
	}

	if t.APIOnly && service != nil && service.Type == model.TypeExternalName {
		r.Deliver("the Ingress controller passes the request on to %s, if it follows ExternalName Services",
			service.ExternalName)
		r.Uncheckedf("whether %s answers, also with the header Host: %s", service.ExternalName, host)
		return
	}

	if e.Pool != nil && !e.RedirectsToHTTPS {
		if service != nil {
			endpoints = t.ServiceEndpoints(service, r)
		}
		at := t.Snapshot.NodeByName(node)
		if t.APIOnly { // it runs in pods
			at = nil
		}
		addPool(q, e, endpoints, at)
	}

	verdict := explain.Refused
	if e.RedirectsToHTTPS || e.DirectResponse || len(q.Backends) > 0 {
		verdict = explain.Delivered
	} else if e.Pool != nil && e.Pool.Ready() {
		verdict = explain.Delivered
		if run := e.Rule.SnippetResult; run != nil && run.OmitProxyHeaders {
			host = e.Rule.Policy.Host.String()
		}
		r.Uncheckedf("whether %s answers, also with the header Host: %s", e.Pool.External, host)
	}

	if e.Pool != nil && !e.RedirectsToHTTPS && t.Ingresses().AuthFailure(e.Rule.Policy) != "" {
		q.Backends = nil
		r.Refuse(model.AuthUnreachable, "the Ingress proxy answers: error 500 by %s: %s", e.Rule,
			t.Ingresses().AuthFailure(e.Rule.Policy))
		r.SetRootCause(model.Finding{Fix: "start that server, or correct auth-url in " + e.Rule.Source.String()})
		return
	}

	r.SetVerdict(verdict, model.RouteMissing, "the Ingress proxy answers: %s", e.Outcome)
	r.Advice = append(r.Advice, e.Advice...)
	switch {
	case len(q.Backends) > 0 && service != nil:
		t.notePrefix(e.Rule)
		t.signInLoop = cause.DiagnoseSignInLoop(plan, e.Rule, to.URL)
		if t.signInLoop.Text != "" {
			r.AddDoubt(t.signInLoop)
		}
	case verdict == explain.Refused && e.Rule != nil && service == nil && !e.Rule.FailsClosed():
		name := e.Rule.FirstPool().Service
		meant := t.Ingresses().MissingBackendAdvice(name, model.Port{
			Port: e.Rule.FirstPool().Port,
			Name: e.Rule.FirstPool().PortName,
		})
		r.Advice = append(r.Advice, meant...)
		r.SetRootCause(model.BackendMissing.Findingf("there is no Service %s, so requests for it get error 503", name).
			CausedBy("Service", name).
			Fixf("%s", cmp.Or(cmp.Or(meant...), fmt.Sprintf("create Service %s, or name another one in %s", name,
				e.Rule.Source))))
	case verdict == explain.Delivered:
	case len(e.Unserved) > 0:
		r.SetRootCause(e.Unserved[0])
	case len(e.Advice) > 0: // the plan's advice names the cause
		r.SetRootCause(t.ruleFault(e, service))
	case e.AmbiguousPath:
		r.Advise(`remove control characters and hidden ".." from the path, in the URL or in the redirect that leads to it`)
	case e.Rule == nil:
		r.Advise("%s", t.KubectlAdvice("`kubectl get ingresses -A` lists the hosts of all Ingresses"))
		r.SetRootCause(cmp.Or(t.meantElsewhere(e), t.Ingresses().DiagnoseUnrouted(plan, e, t.to.URL)))
	case service != nil:
		r.SetRootCause(t.DiagnoseNoBackends(service, e.Pool.Frontend(service), endpoints, r))
	}

	t.literalIngressPaths(plan, e)
	if e.Rule != nil && !e.RedirectsToHTTPS && !e.DirectResponse && !e.Rule.Passthrough {
		t.admitted(e.Rule)
	}
}

// ruleFault is the diagnosis for a request that the plan has advice on. service may be nil.
func (t *trace) ruleFault(e route.Explanation, service *model.Service) model.Finding {
	d := model.Closed.Finding(e.Advice[0], "correct the Ingress; `minato explain --all` lists its faults")
	if e.Pool != nil && e.Pool.Problem != nil {
		d.Code = e.Pool.Problem.Code
		d.Cause = e.Pool.Problem.Cause
	}
	if e.Rule == nil {
		return d
	}

	switch i := t.Snapshot.Ingress(e.Rule.Source.ObjectName); {
	case d.Code == model.BackendPortMissing:
		return d.Fixf("in %s, name a port of the Service: %s", e.Rule.Source, explain.FormatPorts(service))
	case e.Rule.Controller != nil && !e.Rule.Controller.IsTakenOver() && len(e.Rule.Controller.FailClosedSettings) > 0:
		d.Fix = cause.InvalidParametersFix
	case e.Rule.FailsClosed() && i != nil && len(i.Protection().Annotations) > 0 &&
		len(i.Protection().ConfigMapReasons) == 0:
		d = ingress.FailClosedFinding(i.Protection(), e.Rule.Passthrough)
		return d.Fixf("correct these annotations of %s, or %s", e.Rule.Source, d.Fix)
	}
	return d
}

// meantElsewhere says so if a request for which no Ingress has a host seems to be meant for a Gateway or a Service.
func (t *trace) meantElsewhere(e route.Explanation) (d model.Finding) {
	host := t.to.Host()
	if all := t.Gateways().ByHost(t.to, cause.MatchRoute); len(all) > 0 && e.Host == "" && t.hasRoute(host) {
		at := cmp.Or(strings.Join(t.Gateways().Addresses(all[0]), " or "), "the address of the Gateway")
		return model.Finding{
			Text: fmt.Sprintf("%s leads to the Ingress proxy, but its route belongs to %s", host, all[0].Ref),
			Fix:  fmt.Sprintf("point %s at %s, or create an Ingress for it", host, at),
		}
	}

	for i := range t.Snapshot.Ingresses() {
		if i.Name.Namespace == t.to.Namespace {
			return d
		}
	}

	if t.to.Addr.IsValid() && t.onlyInnerServices() {
		d.Text = fmt.Sprintf("namespace %s has no Ingress, and its Services can be reached only from within the cluster",
			t.to.Namespace)
		d.Fix = "create an Ingress, or give the Service `type: NodePort` or `type: LoadBalancer`"
	}
	return d
}

// describeHop records what the stages above TCP need: the certificate, the redirect, and the protocol for the backends.
func (t *trace) describeHop(plan *route.Plan, e route.Explanation) {
	var i *model.Ingress
	t.location = e.Location
	if e.Rule != nil {
		i = t.Snapshot.Ingress(e.Rule.Source.ObjectName)
	}

	switch {
	case i == nil:
	case e.Rule.Passthrough:
		t.hop = explain.Hop{
			Sender:    explain.SenderPassthrough,
			Protocol:  explain.TLS,
			Object:    e.Rule.Source.String(),
			Uncertain: t.APIOnly,
		}
		return
	case e.Pool != nil:
		t.hop = t.Ingresses().BackendHop(i, e.Pool.Name.Upstream)
	default:
		t.hop.Object = e.Rule.Source.String()
	}

	host := t.to.Host()
	if t.to.UsesTLS() && !t.APIOnly {
		t.certificate = t.Ingresses().DiagnoseCertificate(host, e.TLS, plan.DefaultCertificate(host), i)
	}
}

// literalIngressPaths looks at the paths of the host's rules, as far as their controller is known to take them
// literally.
func (t *trace) literalIngressPaths(plan *route.Plan, e route.Explanation) {
	h := plan.Port(route.IngressPort(t.to.UsesTLS())).Host(t.to.Host())
	if h == nil || (e.Rule == nil && !e.NotFound) {
		return
	}
	rules := slices.DeleteFunc(slices.Clone(h.AllRules()), func(r *table.Rule) bool {
		i := t.Snapshot.Ingress(r.Source.ObjectName)
		if i == nil {
			return true
		}
		_, likely := t.Ingresses().IsNginxCompatible(i)
		return !likely && r.Type == model.PathStringPrefix // other controllers are free to read this type as they like
	})
	t.literalPatterns(rules, e.Rule)
}

// addPool adds the backends of a route. The proxy connects to them directly, not through the Service's address.
func addPool(q *explain.Request, e route.Explanation, endpoints cause.Endpoints, proxy *model.Node) {
	pool := e.Pool
	forwarded := "passes the client's address on in X-Forwarded-For"
	if e.Rule.Passthrough {
		forwarded = "cannot pass the client's address on, because the backend ends TLS"
	}

	for _, b := range pool.Backends {
		c := endpoints.DescribeBackend(b.Addr, b)
		c.Probability = 1 / float64(len(pool.Backends))
		c.Source = "the address of the Ingress controller"
		c.SourceReason = "replaced"
		if proxy != nil {
			c.Source = proxy.Addr(b.Addr.Addr().Is6()).String()
			c.SourceReason = fmt.Sprintf("replaced by the Ingress proxy of %s, which %s", proxy.Name, forwarded)
		}
		q.Backends = append(q.Backends, c)
	}

	for _, l := range pool.Excluded {
		q.Excluded = append(q.Excluded, endpoints.DescribeExcluded(l))
	}
}

func certificate(e route.Explanation, byDefault *model.Certificate) string {
	c := e.TLS
	other := "the default certificate, which clients do not trust"
	if byDefault != nil {
		other = "the default certificate, for " + strings.Join(byDefault.Names, ", ")
	}

	switch {
	case e.Rule != nil && e.Rule.Passthrough:
		return "that of the backend, which ends TLS itself"
	case c == nil:
		return other + ": no Ingress has TLS for the host"
	case c.Certificate == nil && c.Secret != "":
		return fmt.Sprintf("%s: Secret %s has none for the host", other, c.Secret)
	case c.Certificate == nil:
		return fmt.Sprintf("%s: %s names no Secret", other, c.Source)
	}
	return fmt.Sprintf("the certificate of Secret %s, for %s", c.Secret, strings.Join(c.Certificate.Names, ", "))
}

// followStream follows a connection on from the Ingress proxy, if a frontend of the Service in front of it is a port of
// tcp-services or udp-services. It reports whether that is so.
func (t *trace) followStream(front *model.Service, f model.Frontend) bool {
	r, streams := t.r, t.RoutePlan(t.proxyNode()).Streams(nil)
	at := slices.IndexFunc(streams, func(s *route.Stream) bool {
		own := ""
		if s.Class.Placement == model.AtDedicatedAddress {
			own = s.Class.Class
		}
		return own == t.Snapshot.ClassOfService(front.Name) && s.Protocol == f.Protocol &&
			slices.ContainsFunc(front.Ports, func(p model.Port) bool { return p.Name == f.PortName && p.Port == s.Port })
	})
	if at < 0 || r.Verdict != explain.Delivered {
		return at >= 0
	}

	s := streams[at]
	switch pool := s.Pool; {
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
