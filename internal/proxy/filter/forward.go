package filter

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
)

// appendForwardedHeader appends the header for other servers to h. It is that of ingress-nginx with its defaults: what the
// client says of itself is replaced, because anybody can write anything there.
func (x *exchange) appendForwardedHeader(h message.Header) message.Header {
	in := x.in
	h = append(h, in.Header...)
	h.DelHopByHop()
	h = slices.DeleteFunc(h, func(f message.Field) bool { return proxyManagedHeaders.Has(f.Name) || x.shouldStripHeader(f.Name) })
	h.Add("X-Request-ID", x.requestID())
	h.Add("X-Real-IP", x.clientIP)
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

	x.setClientCertHeaders(&h)
	x.addLoopToken(&h)
	return h
}

// buildBackendHeader makes the header for the backend.
func buildBackendHeader(x *exchange) bool {
	in := x.in
	out := &x.out
	out.Header = x.appendForwardedHeader(out.Header.Reset())
	out.Host = cmp.Or(in.Host, "backend")
	out.InterimWriter = x.responder
	out.Upgrade = x.requestedUpgrade()
	if isHTTPTunnel(out.Upgrade) {
		out.Upgrade = ""
	}

	if x.nginxClass != nil && x.rule.SnippetResult != nil && x.rule.SnippetResult.OmitProxyHeaders {
		x.removeForwardedHeaders()
	} else if x.nginxClass != nil {
		x.setClassRequestHeaders()
	}

	var auth *model.ExternalAuth
	if a := x.policy.Access; a != nil {
		auth = a.External
	}

	switch {
	case x.gateway == nil:
		x.applyIngressPolicy()
		x.passAuthHeaders(auth)
	case auth != nil && !auth.Filter.AfterHeaderFilter:
		x.passAuthHeaders(auth)
		x.modifyRequest(x.policy)
	default:
		x.modifyRequest(x.policy)
		x.passAuthHeaders(auth)
	}

	if x.errorPageStatus != 0 {
		x.setErrorPageHeaders()
	}
	return false
}

// proxyManagedHeaders are the headers of which backends get only the proxy's own values.
var proxyManagedHeaders = message.NewNameSet("Forwarded", "X-Request-ID", "X-Real-IP", "X-Forwarded-For", "X-Forwarded-Host",
	"X-Forwarded-Port", "X-Forwarded-Proto", "X-Forwarded-Scheme", "X-Scheme", "X-Original-Forwarded-For",
	"X-Original-Forwarded-Host", passesHeader)

// neverForwardedHeaders are the headers that end at the proxy. For Proxy, see CVE-2016-5385 (httpoxy).
var neverForwardedHeaders = message.NewNameSet("Expect", "HTTP2-Settings", "Proxy", "Trailer")

// isUnsafeHeaderName reports whether no server gets a client's header. Some programs take one name for another: CGI reads
// X_Real_IP as X-Real-IP, and PHP also X.Real.IP.
func isUnsafeHeaderName(name string) bool {
	return neverForwardedHeaders.Has(name) || strings.IndexByte(name, '_') >= 0 || strings.IndexByte(name, '.') >= 0
}

// requestedUpgrade returns the protocols that the client wants to switch to. ingress-nginx needs no "Connection: upgrade", and
// some proxies in front of it send none.
func (x *exchange) requestedUpgrade() string {
	if x.nginxClass != nil && x.in.Protocol == "HTTP/1.1" {
		if protocol := x.in.Header.Get("Upgrade"); strings.EqualFold(protocol, "websocket") {
			return protocol
		}
	}
	return x.in.Upgrade
}

// isHTTPTunnel reports whether an upgrade would let requests reach the backend past every rule (h2c smuggling). The
// request goes on without it.
func isHTTPTunnel(protocols string) bool {
	for p := range strings.SplitSeq(protocols, ",") {
		p, _, _ := strings.Cut(strings.ToLower(strings.TrimSpace(p)), "/")
		if p == "h2c" || p == "h2" || p == "http" || p == "tls" {
			return true
		}
	}
	return false
}

// applyIngressPolicy changes the request for the backend as the rule of an Ingress wants it.
func (x *exchange) applyIngressPolicy() {
	policy := x.policy
	h := &x.out.Header
	x.out.CloseConn = policy.ProxyOptions.DisableKeepAlive
	if len(policy.Host) > 0 {
		x.out.Host = cmp.Or(x.expandTemplate(policy.Host), "backend")
	}
	if policy.Access != nil && policy.Access.Basic != nil {
		h.Del("Authorization") // the password is not for the backend, unless the rule sets this header
	}
	for _, header := range policy.RequestHeaders {
		x.setBackendHeader(header.Name, x.expandTemplate(header.Value))
	}
}

// forwardToBackend gets the response of a backend. It is the last filter, and always answers.
func forwardToBackend(x *exchange) bool {
	if checkExpansionLimit(x) {
		return true
	}

	x.respondWith(0)
	x.source = fromBackend
	x.call.Downstream = upstream.Downstream{Request: x.in, Addr: x.clientAddr}
	x.call.Route = &x.rule.Source
	if err := x.call.RoundTrip(x.ctx, x.pool, &x.out, &x.response); err != nil {
		return x.handleBackendError(err)
	}
	if body := &x.response.Body; x.upload != nil && body.Stream != nil {
		body.Stream = &duplexResponse{Stream: body.Stream, upload: x.upload}
	}
	return true
}
