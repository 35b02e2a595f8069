package trace

import (
	"fmt"
	"slices"
	"strings"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/cause"
	"minato/internal/model"
	"minato/internal/route"
)

// followRequest follows an HTTP request from the Ingress proxy that the connection has reached. The verdict is then
// that of the request, not of the connection.
func (t proxy) followRequest() {
	to, r := t.to, t.r
	if r.Verdict != explain.Delivered {
		return
	}
	if to.URL == nil {
		r.Notef("an Ingress proxy answers: `minato explain http://HOST/PATH --from %s` follows a request on to its backends",
			r.From.Flag())
		return
	}
	node, host, path := t.proxyNode(), to.URL.Hostname(), to.URL.EscapedPath()
	plan := t.Routes(node).At(t.class())
	e := plan.Explain(host, path, to.TLS())
	t.noteOtherClasses(t.class(), e.Host != "")
	q := &explain.Request{Host: host, Path: path, Others: e.Others}
	r.HTTP = q
	if to.TLS() && t.Foreign {
		r.Uncheckedf("the certificate for %s, because explain reads no Secrets", host)
	} else if to.TLS() {
		q.Certificate = certificate(e, plan.DefaultCertificate(host))
	}
	var service *model.Service
	var endpoints cause.Endpoints
	if e.Rule != nil {
		q.Route, service = e.Rule.String(), t.Snapshot.Service(e.Rule.Pool().Service)
		q.Ingress, q.Service = e.Rule.Source.ObjectName, e.Rule.Pool().Service.String()
		if e.Rule.Pool().Host != "" {
			q.Service = ""
		}
		if t.rivals(e.Rule); t.Foreign && !t.controller(e.Rule) {
			return
		}
	}
	t.translating = service
	if t.Foreign && e.Rule != nil && e.Rule.Pool().PortName == cause.ByAnnotation {
		r.Deliver("the Ingress controller does what an annotation says about %s", e.Rule.Pool().Service.Name)
		r.Uncheckedf("the action in that annotation")
		return
	}
	if t.Foreign && service != nil && service.Type == model.TypeExternalName {
		r.Deliver("the Ingress controller passes the request on to %s, if it follows ExternalName Services",
			service.ExternalName)
		r.Uncheckedf("whether %s answers, also with the header Host: %s", service.ExternalName, host)
		return
	}
	if e.Redirect {
		r.Advise("ask for https://%s%s to see where that goes", host, path)
	} else if e.Pool != nil {
		if service != nil {
			endpoints = t.EndpointsOf(service, r)
		}
		at := t.Snapshot.NodeNamed(node)
		if t.Foreign { // it runs in pods
			at = nil
		}
		addPool(q, e, endpoints, at)
	}
	verdict := explain.Refused
	if e.Redirect || e.Answered || len(q.Backends) > 0 {
		verdict = explain.Delivered
	} else if e.Pool != nil && e.Pool.Ready() {
		verdict = explain.Delivered
		if run := e.Rule.Run; run != nil && run.Plain {
			host = e.Rule.Policy.Host.String()
		}
		r.Uncheckedf("whether %s answers, also with the header Host: %s", e.Pool.External, host)
	}
	if e.Pool != nil && !e.Redirect && t.Ingresses().AuthFailure(e.Rule.Policy) != "" {
		q.Backends = nil
		r.Refuse("the Ingress proxy answers: error 500 by %s: %s", e.Rule, t.Ingresses().AuthFailure(e.Rule.Policy))
		return
	}
	r.End(verdict, "the Ingress proxy answers: %s", e.Outcome)
	r.Advice = append(r.Advice, e.Advice...)
	switch {
	case len(q.Backends) > 0 && service != nil:
		t.backendHints(e.Rule, service)
	case verdict == explain.Refused && e.Rule != nil && service == nil && !e.Rule.Closed():
		r.Advice = append(r.Advice, t.Ingresses().MissingBackend(e.Rule.Pool().Service)...)
	case verdict == explain.Delivered || len(e.Advice) > 0:
	case e.Rule == nil:
		r.Advise("`kubectl get ingresses -A` lists the hosts of all Ingresses")
	case service != nil:
		t.Diagnose(service, nil, endpoints, r)
	}
}

// addPool adds the backends of a route. The proxy connects to them directly, not through the Service's address.
func addPool(q *explain.Request, e route.Explanation, endpoints cause.Endpoints, proxy *model.Node) {
	pool, forwarded := e.Pool, "passes the client's address on in X-Forwarded-For"
	if e.Rule.Passthrough {
		forwarded = "cannot pass the client's address on, because the backend ends TLS"
	}
	for _, b := range pool.Backends {
		c := endpoints.Choice(b.Addr, b)
		c.Probability = 1 / float64(len(pool.Backends))
		c.Source, c.SourceWhy = "the address of the Ingress controller", "replaced"
		if proxy != nil {
			c.Source = proxy.Addr(b.Addr.Addr().Is6()).String()
			c.SourceWhy = fmt.Sprintf("replaced by the Ingress proxy of %s, which %s", proxy.Name, forwarded)
		}
		q.Backends = append(q.Backends, c)
	}
	for _, l := range pool.LeftOut {
		q.LeftOut = append(q.LeftOut, endpoints.LeftOut(l))
	}
}

func certificate(e route.Explanation, byDefault *model.Certificate) string {
	c, other := e.TLS, "the default certificate, which clients do not trust"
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
func (t proxy) followStream(front *model.Service, f model.Frontend) bool {
	r, streams := t.r, t.Routes(t.proxyNode()).Streams(nil)
	at := slices.IndexFunc(streams, func(s *route.Stream) bool {
		own := ""
		if s.Class.Placement == model.AtOwnAddress {
			own = s.Class.Class
		}
		return own == t.Snapshot.ClassBehind(front.Name) && s.Protocol == f.Protocol &&
			slices.ContainsFunc(front.Ports, func(p model.Port) bool { return p.Name == f.PortName && p.Port == s.Port })
	})
	if at < 0 || r.Verdict != explain.Delivered {
		return at >= 0
	}
	s := streams[at]
	switch pool := s.Pool; {
	case pool.Problem != nil:
		r.Refuse("the Ingress proxy has no backend for %s", s)
		r.Advise("%s", pool.Problem)
	case !pool.Ready():
		r.Refuse("the Ingress proxy has no backend for %s: none is ready", s)
		r.Advise("`minato explain svc/%s` says why", s.Service)
	case len(pool.Backends) == 0:
		r.Deliver("the Ingress proxy forwards %s, to %s", s, pool.External)
		r.Uncheckedf("whether %s answers", pool.External)
	case len(pool.Backends) == 1:
		r.Deliver("the Ingress proxy forwards %s, to %s", s, pool.Backends[0].Addr)
	default:
		r.Deliver("the Ingress proxy forwards %s, to one of %d backends", s, len(pool.Backends))
	}
	if r.Verdict == explain.Delivered && !s.Encode {
		r.Notef("the backend sees the address of the Ingress proxy, not that of the client")
	}
	return true
}
