package filter

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
)

// forwardedHeader appends the header for other servers to h. It is that of ingress-nginx with its defaults: what the
// client says of itself is replaced, because anybody can write anything there.
func (x *exchange) forwardedHeader(h message.Header) message.Header {
	in := x.in
	h = append(h, in.Header...)
	h.DelHopByHop()
	h = slices.DeleteFunc(h, func(f message.Field) bool { return replaced.Has(f.Name) || x.withholds(f.Name) })
	h.Add("X-Request-ID", x.requestID())
	h.Add("X-Real-IP", x.client)
	h.Add("X-Forwarded-For", x.forwardedFor())
	h.Add("X-Forwarded-Host", x.host)
	h.Add("X-Forwarded-Port", x.port)
	h.Add("X-Forwarded-Proto", x.scheme)
	h.Add("X-Forwarded-Scheme", x.scheme)
	h.Add("X-Scheme", x.scheme)
	if was := in.Header.Join("X-Forwarded-For"); was != "" {
		h.Add("X-Original-Forwarded-For", was)
	}

	if was := in.Header.Join("X-Forwarded-Host"); was != "" {
		h.Add("X-Original-Forwarded-Host", was)
	}
	if in.Header.HasToken("TE", "trailers") { // gRPC insists on it
		h.Add("TE", "trailers")
	}

	x.describeCertificate(&h)
	x.addPass(&h)
	return h
}

// buildHeader makes the header for the backend.
func buildHeader(x *exchange) bool {
	in := x.in
	out := &x.out
	out.Header = x.forwardedHeader(out.Header.Reset())
	out.Host = cmp.Or(in.Host, "backend")
	out.InterimWriter = x.responder
	out.Upgrade = x.upgrade()
	if tunnelsHTTP(out.Upgrade) {
		out.Upgrade = ""
	}

	if x.class != nil && x.rule.SnippetResult != nil && x.rule.SnippetResult.OmitProxyHeaders {
		x.dropForwarding()
	} else if x.class != nil {
		x.applyClass()
	}

	var auth *model.ExternalAuth
	if a := x.policy.Access; a != nil {
		auth = a.External
	}

	switch {
	case x.gateway == nil:
		x.applyPolicy()
		x.passAuthHeaders(auth)
	case auth != nil && !auth.Filter.AfterHeaderFilter:
		x.passAuthHeaders(auth)
		x.modifyRequest(x.policy)
	default:
		x.modifyRequest(x.policy)
		x.passAuthHeaders(auth)
	}

	if x.failure != 0 {
		x.describeFailure()
	}
	return false
}

// replaced are the headers of which backends get only the proxy's own values.
var replaced = message.NewNameSet("Forwarded", "X-Request-ID", "X-Real-IP", "X-Forwarded-For", "X-Forwarded-Host",
	"X-Forwarded-Port", "X-Forwarded-Proto", "X-Forwarded-Scheme", "X-Scheme", "X-Original-Forwarded-For",
	"X-Original-Forwarded-Host", passesHeader)

// dropped are the headers that end at the proxy. For Proxy, see CVE-2016-5385 (httpoxy).
var dropped = message.NewNameSet("Expect", "HTTP2-Settings", "Proxy", "Trailer")

// unforwarded reports whether no server gets a client's header. Some programs take one name for another: CGI reads
// X_Real_IP as X-Real-IP, and PHP also X.Real.IP.
func unforwarded(name string) bool {
	return dropped.Has(name) || strings.IndexByte(name, '_') >= 0 || strings.IndexByte(name, '.') >= 0
}

// upgrade returns the protocols that the client wants to switch to. ingress-nginx needs no "Connection: upgrade", and
// some proxies in front of it send none.
func (x *exchange) upgrade() string {
	if x.class != nil && x.in.Protocol == "HTTP/1.1" {
		if protocol := x.in.Header.Get("Upgrade"); strings.EqualFold(protocol, "websocket") {
			return protocol
		}
	}
	return x.in.Upgrade
}

// tunnelsHTTP reports whether an upgrade would let requests reach the backend past every rule (h2c smuggling). The
// request goes on without it.
func tunnelsHTTP(protocols string) bool {
	for p := range strings.SplitSeq(protocols, ",") {
		p, _, _ := strings.Cut(strings.ToLower(strings.TrimSpace(p)), "/")
		if p == "h2c" || p == "h2" || p == "http" || p == "tls" {
			return true
		}
	}
	return false
}

// applyPolicy changes the request for the backend as the rule of an Ingress wants it.
func (x *exchange) applyPolicy() {
	policy := x.policy
	h := &x.out.Header
	x.out.CloseConn = policy.ProxyOptions.DisableKeepAlive
	if len(policy.Host) > 0 {
		x.out.Host = cmp.Or(x.expand(policy.Host), "backend")
	}
	if policy.Access != nil && policy.Access.Basic != nil {
		h.Del("Authorization") // the password is not for the backend, unless the rule sets this header
	}
	for _, header := range policy.RequestHeaders {
		x.setForBackend(header.Name, x.expand(header.Value))
	}
}

// forward gets the response of a backend. It is the last filter, and always answers.
func forward(x *exchange) bool {
	if checkTexts(x) {
		return true
	}

	x.answer(0)
	x.source = fromBackend
	x.call.Downstream = upstream.Downstream{Request: x.in, Addr: x.addr}
	x.call.Route = &x.rule.Source
	if err := x.call.RoundTrip(x.ctx, x.pool, &x.out, &x.response); err != nil {
		return x.fail(err)
	}
	if body := &x.response.Body; x.upload != nil && body.Stream != nil {
		body.Stream = &answering{Stream: body.Stream, upload: x.upload}
	}
	return true
}
