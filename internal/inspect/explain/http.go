package explain

import (
	"fmt"
	"strings"

	"minato/internal/model"
	"minato/internal/route"
)

// Request describes how the Ingress proxy routes an HTTP request.
type Request struct {
	Host        string `json:"host"`
	Path        string `json:"path"`
	Certificate string `json:"certificate,omitempty"` // description of the certificate that clients see; HTTPS only
	Route       string `json:"route,omitempty"`
	Service     string `json:"-"` // of the route, as "namespace/name"
	// Proxies are the pods of another Ingress controller, as "namespace/name", if they are known.
	Proxies  []string  `json:"proxies,omitempty"`
	Backends []Choice  `json:"backends,omitempty"`
	LeftOut  []LeftOut `json:"leftOut,omitempty"`
	Others   []string  `json:"notUsed,omitempty"` // rules that the user may have meant, and why they do not apply

	Ingress model.IngressName `json:"-"` // of Route, for the dashboard
}

// followRequest follows an HTTP request from the Ingress proxy that the connection has reached. The verdict is then
// that of the request, not of the connection.
func (t *trace) followRequest() {
	w, to, r := t.World, t.to, t.r
	if r.Verdict != Delivered {
		return
	}
	if to.url == nil {
		r.notef("an Ingress proxy answers: `minato explain http://HOST/PATH --from %s` follows a request on to its backends",
			r.From.flag())
		return
	}
	node := r.Node
	if len(r.Backends) > 0 {
		node = r.Backends[0].Node
	}
	host, path := to.url.Hostname(), to.url.EscapedPath()
	plan := w.routes(node).At(t.class())
	e := plan.Explain(host, path, to.tls())
	t.noteOtherClasses(t.class(), e.Host != "")
	q := &Request{Host: host, Path: path, Others: e.Others}
	r.HTTP = q
	if to.tls() && w.Foreign {
		r.uncheckedf("the certificate for %s, because explain reads no Secrets", host)
	} else if to.tls() {
		q.Certificate = certificate(e, plan.DefaultCertificate(host))
	}
	var service *model.Service
	var endpoints endpoints
	if e.Rule != nil {
		q.Route, service = e.Rule.String(), w.Snapshot.Service(e.Rule.Pool().Service)
		q.Ingress, q.Service = e.Rule.Source.ObjectName, e.Rule.Pool().Service.String()
		if e.Rule.Pool().Host != "" {
			q.Service = ""
		}
		if t.rivals(e.Rule); w.Foreign && !t.controller(e.Rule) {
			return
		}
	}
	t.translating = service
	if w.Foreign && e.Rule != nil && e.Rule.Pool().PortName == byAnnotation {
		r.end(Delivered, "the Ingress controller does what an annotation says about %s", e.Rule.Pool().Service.Name)
		r.uncheckedf("the action in that annotation")
		return
	}
	if w.Foreign && service != nil && service.Type == model.TypeExternalName {
		r.end(Delivered, "the Ingress controller passes the request on to %s, if it follows ExternalName Services",
			service.ExternalName)
		r.uncheckedf("whether %s answers, also with the header Host: %s", service.ExternalName, host)
		return
	}
	if e.Redirect {
		r.advise("ask for https://%s%s to see where that goes", host, path)
	} else if e.Pool != nil {
		if service != nil {
			endpoints = w.endpointsOf(service, r)
		}
		proxy := w.Snapshot.NodeNamed(node)
		if w.Foreign { // it runs in pods
			proxy = nil
		}
		q.choose(e, endpoints, proxy)
	}
	verdict := Refused
	if e.Redirect || e.Answered || len(q.Backends) > 0 {
		verdict = Delivered
	} else if e.Pool != nil && e.Pool.Ready() {
		verdict = Delivered
		if run := e.Rule.Run; run != nil && run.Plain {
			host = e.Rule.Policy.Host.String()
		}
		r.uncheckedf("whether %s answers, also with the header Host: %s", e.Pool.External, host)
	}
	if e.Pool != nil && !e.Redirect && w.authFailure(e.Rule.Policy) != "" {
		q.Backends = nil
		r.end(Refused, "the Ingress proxy answers: error 500 by %s: %s", e.Rule, w.authFailure(e.Rule.Policy))
		return
	}
	r.end(verdict, "the Ingress proxy answers: %s", e.Outcome)
	r.Advice = append(r.Advice, e.Advice...)
	switch {
	case len(q.Backends) > 0 && service != nil:
		t.backendHints(e.Rule, service)
	case verdict == Refused && e.Rule != nil && service == nil && !e.Rule.Closed():
		r.Advice = append(r.Advice, w.missingBackend(e.Rule.Pool().Service)...)
	case verdict == Delivered || len(e.Advice) > 0:
	case e.Rule == nil:
		r.advise("`kubectl get ingresses -A` lists the hosts of all Ingresses")
	case service != nil:
		diagnosis{w, service, nil, endpoints, r}.run()
	}
}

// authFailure says so if every request needs a server of auth-url that the cluster lacks; empty otherwise.
func (w *World) authFailure(p *model.RoutePolicy) string {
	if w.Foreign || p.Access == nil || p.Access.External == nil || p.Access.Any {
		return ""
	}
	e := p.Access.External
	name, _, err := route.ParseServer(map[bool]string{false: "http://", true: "https://"}[e.HTTPS] + e.Host)
	if l := w.routes("").Locate(name, model.TCP, w.Zone.Domain, false); err != nil || !l.Service ||
		len(l.Addrs) > 0 || l.Outside.Host != "" {
		return ""
	}
	return fmt.Sprintf("the server of auth-url has no ready endpoint; `minato explain %s` says why", name)
}

// choose adds the backends of a route. The proxy connects to them directly, not through the Service's address.
func (q *Request) choose(e route.Explanation, endpoints endpoints, proxy *model.Node) {
	pool, forwarded := e.Pool, "passes the client's address on in X-Forwarded-For"
	if e.Rule.Passthrough {
		forwarded = "cannot pass the client's address on, because the backend ends TLS"
	}
	for _, b := range pool.Backends {
		c := endpoints.choice(b.Addr, b)
		c.Probability = 1 / float64(len(pool.Backends))
		c.Source, c.SourceWhy = "the address of the Ingress controller", "replaced"
		if proxy != nil {
			c.Source = proxy.Addr(b.Addr.Addr().Is6()).String()
			c.SourceWhy = fmt.Sprintf("replaced by the Ingress proxy of %s, which %s", proxy.Name, forwarded)
		}
		q.Backends = append(q.Backends, c)
	}
	for _, l := range pool.LeftOut {
		q.LeftOut = append(q.LeftOut, endpoints.leftOut(l))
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
