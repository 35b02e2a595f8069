package filter

import (
	"cmp"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
)

// appendUpstreamHeaders appends the client's headers to h, and adds the X-Forwarded-* headers that ingress-nginx sends.
// It drops the client's own forwarding headers, because a client can forge them.
func (x *exchange) appendUpstreamHeaders(h message.Header) message.Header {
	in := x.in
	h = append(h, in.Header...)
	h.DelHopByHop()
	h = slices.DeleteFunc(h, func(f message.Field) bool {
		return proxyManagedHeaders.Has(f.Name) || x.shouldStripHeader(f.Name)
	})

	h.Add("X-Request-ID", x.requestID())
	h.Add("X-Real-IP", x.clientIP)
	h.Add("X-Forwarded-For", x.forwardedFor())
	h.Add("X-Forwarded-Host", x.host)
	h.Add("X-Forwarded-Port", x.port)
	h.Add("X-Forwarded-Proto", x.scheme)
	h.Add("X-Forwarded-Scheme", x.scheme)
	h.Add("X-Scheme", x.scheme)

	if original := in.Header.Join("X-Forwarded-For"); original != "" {
		h.Add("X-Original-Forwarded-For", original)
	}
	if original := in.Header.Join("X-Forwarded-Host"); original != "" {
		h.Add("X-Original-Forwarded-Host", original)
	}
	if in.Header.HasToken("TE", "trailers") { // required by gRPC
		h.Add("TE", "trailers")
	}

	x.setClientCertHeaders(&h)
	x.addLoopToken(&h)
	return h
}

// buildBackendHeader builds the headers of the backend request. It starts with the client's headers, and then applies
// the settings of the IngressClass, the rule's policy and the auth server's response.
func buildBackendHeader(x *exchange) bool {
	out := &x.out
	out.Header = x.appendUpstreamHeaders(out.Header.Reset())
	out.Host = cmp.Or(x.in.Host, "backend")
	out.InterimWriter = x.responder
	out.Upgrade = x.requestedUpgrade()
	if isUpgradeToHTTPOrTLS(out.Upgrade) {
		out.Upgrade = ""
	}

	// Add the headers of the ingress-nginx class, unless a snippet's proxy_pass sends the request without proxy headers.
	if x.nginxClass != nil {
		snippet := x.rule.SnippetResult
		if snippet != nil && snippet.OmitProxyHeaders {
			x.removeForwardedHeaders()
		} else {
			x.setClassRequestHeaders()
		}
	}

	if x.checkAllRules(asksForPassword) {
		out.Header.Del("Authorization") // the backend gets the password only if the rule sets this header below
	}
	if len(x.guards) > 0 && x.applyGuardLogins() {
		return true
	}

	var auth *model.ExternalAuth
	if x.policy.Access != nil {
		auth = x.policy.Access.External
	}
	switch {
	case x.gateway == nil:
		x.applyIngressPolicy()
		x.copyAuthHeaders(&out.Header, auth)
	case auth != nil && !auth.Filter.AfterHeaderFilter: // the route lists ExternalAuth before its header filter
		x.copyAuthHeaders(&out.Header, auth)
		x.modifyRequest(x.policy)
	default:
		x.modifyRequest(x.policy)
		x.copyAuthHeaders(&out.Header, auth)
	}

	if x.errorPageStatus != 0 {
		x.setErrorPageHeaders()
	}
	return false
}

// proxyManagedHeaders are the request headers that only the proxy may set. A client's values are discarded.
var proxyManagedHeaders = message.NewNameSet(
	"Forwarded", "X-Request-ID", "X-Real-IP", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Port",
	"X-Forwarded-Proto", "X-Forwarded-Scheme", "X-Scheme", "X-Original-Forwarded-For", "X-Original-Forwarded-Host",
	loopTokenHeader,
)

// neverForwardedHeaders are the request headers that the proxy drops. The "Proxy" header enables the httpoxy attack.
var neverForwardedHeaders = message.NewNameSet("Expect", "HTTP2-Settings", "Proxy", "Trailer")

// isUnsafeHeaderName reports whether a client's header is dropped by default. This includes names with "_" or ".",
// which can spoof other headers: CGI reads X_Real_IP as X-Real-IP, and PHP does the same with X.Real.IP.
func isUnsafeHeaderName(name string) bool {
	return neverForwardedHeaders.Has(name) || strings.IndexByte(name, '_') >= 0 || strings.IndexByte(name, '.') >= 0
}

// requestedUpgrade returns the protocols that the client wants to switch to. An ingress-nginx class also accepts a
// WebSocket upgrade without "Connection: upgrade", because ingress-nginx does and some downstream proxies omit it.
func (x *exchange) requestedUpgrade() string {
	if x.nginxClass != nil && x.in.Protocol == "HTTP/1.1" {
		if protocol := x.in.Header.Get("Upgrade"); strings.EqualFold(protocol, "websocket") {
			return protocol
		}
	}
	return x.in.Upgrade
}

// isUpgradeToHTTPOrTLS reports whether an Upgrade header lists an HTTP version or TLS. Such an upgrade is not
// forwarded, because the client could then send requests that bypass all rules (h2c smuggling).
func isUpgradeToHTTPOrTLS(protocols string) bool {
	for protocol := range strings.SplitSeq(protocols, ",") {
		protocol = strings.ToLower(strings.TrimSpace(protocol))
		name, _, _ := strings.Cut(protocol, "/")
		if name == "h2c" || name == "h2" || name == "http" || name == "tls" {
			return true
		}
	}
	return false
}

// applyIngressPolicy applies the keep-alive, host and header settings of an Ingress rule to the backend request.
func (x *exchange) applyIngressPolicy() {
	policy := x.policy
	x.out.CloseConn = policy.ProxyOptions.DisableKeepAlive
	if len(policy.Host) > 0 {
		x.out.Host = cmp.Or(x.expandTemplate(policy.Host), "backend")
	}

	for _, header := range policy.RequestHeaders {
		x.setBackendHeader(header.Name, x.expandTemplate(header.Value))
	}
}

// forwardToBackend sends the request to the chosen pool. It is the last request filter, and always produces a response.
func forwardToBackend(x *exchange) bool {
	if checkExpansionLimit(x) {
		return true
	}

	x.respondWith(0) // clear the response, which RoundTrip fills in
	x.responseSource = fromBackend
	x.call.Downstream = upstream.Downstream{Request: x.in, Addr: x.clientAddr}
	x.call.Route = &x.rule.Source
	if err := x.call.RoundTrip(x.ctx, x.pool, &x.out, &x.response); err != nil {
		return x.handleBackendError(err)
	}
	if x.gateway == nil && x.response.Header.Get("X-Accel-Redirect") != "" { // nginx would fetch the content
		return x.handleBackendError(upstream.ErrAccelRedirect)
	}
	if isServerError(x.response.Status) {
		x.recordCause(model.CauseBackendError)
	}

	// While response data flows, keep a running upload from timing out.
	body := &x.response.Body
	if x.upload != nil && body.Stream != nil {
		body.Stream = &duplexResponse{Stream: body.Stream, upload: x.upload}
	}
	if body.Length == message.UnknownLength && body.Stream != nil {
		x.openEnded = openEndedResponse{Stream: body.Stream, x: x, checkedPlan: x.routes.Plan}
		body.Stream = &x.openEnded
	}
	return true
}
