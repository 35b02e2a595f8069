package filter

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// applyProxyConfig makes cfg, which may be nil, the request's configuration. It then takes the client's address,
// scheme, host and port from the forwarding headers that cfg trusts. A proxy-wide TrustedProxies list disables that
// step.
func (x *exchange) applyProxyConfig(cfg *model.ProxyConfig) {
	x.proxyConfig = cfg
	x.nginxClass = nil
	if cfg.IsTakenOver() {
		x.nginxClass = cfg
	}
	if cfg == nil || len(x.chain.TrustedProxies) > 0 {
		return
	}

	proxies := &cfg.TrustedProxies
	switch {
	case x.nginxClass != nil:
		x.applyForwardedAsNginx(cfg)
	case proxies.TrustForwarded && model.PrefixesContain(proxies.Ranges, x.clientAddr):
		x.applyForwardedHeaders(proxies.ForwardedForHeader, proxies.Ranges)
		x.allowHSTS = x.scheme == "https"
	case proxies.UseRealIP:
		x.applyForwardedFor(proxies.ForwardedForHeader, proxies.Ranges)
	}
}

// applyForwardedAsNginx updates the request's origin from the forwarding headers, as ingress-nginx does. In particular,
// it accepts the scheme, host and port from any peer, not only from trusted ones.
func (x *exchange) applyForwardedAsNginx(cfg *model.ProxyConfig) {
	proxies := &cfg.TrustedProxies
	conn := x.in.Conn
	// With a trusted PROXY protocol header, LocalPort is the port on which the load balancer was reached.
	if proxies.ProxyProtocol && conn.TrustsProxyHeader != nil {
		x.port = strconv.Itoa(int(conn.LocalPort))
		// ingress-nginx sends no Strict-Transport-Security if the load balancer terminates TLS.
		x.allowHSTS = conn.TLS
	}

	if proxies.UseRealIP {
		x.applyForwardedFor(proxies.ForwardedForHeader, proxies.Ranges)
	}

	if proxies.TrustForwarded {
		// If the header is a list, its first scheme is the client's. Some proxies send "wss" for WebSockets.
		scheme, _, _ := strings.Cut(x.in.Header.Get("X-Forwarded-Proto"), ",")
		scheme = strings.ToLower(scheme)
		if scheme == "http" || scheme == "https" || scheme == "ws" || scheme == "wss" {
			x.scheme = scheme
		}
		x.applyForwardedHostAndPort()
	}
}

// forwardedFor returns the X-Forwarded-For value to send upstream. By default that is the client's IP. With
// FullForwardedFor, it is the incoming header plus the IP of the connection's peer.
func (x *exchange) forwardedFor() string {
	if x.nginxClass == nil || !x.nginxClass.TrustedProxies.FullForwardedFor {
		return x.clientIP
	}
	hops := x.in.Header.Join("X-Forwarded-For") + ", " + x.in.Conn.PeerString
	return strings.TrimPrefix(hops, ", ")
}

// shouldStripHeader reports whether a client's header must not be sent upstream. Names with "_" or "." are stripped by
// default. Gateways and some classes allow them, except those that imitate a protected header, as X_Real_IP does.
// Only a trusted proxy may describe a client certificate.
func (x *exchange) shouldStripHeader(name string) bool {
	if isClientCertHeader(name) && !x.peerIsTrustedProxy() {
		return true
	}
	if !isUnsafeHeaderName(name) {
		return false
	}
	if !x.allowsHeaderSpelling(name) || x.couldSpoofManagedHeader(name) {
		return true
	}
	return x.nginxClass != nil && x.couldSpoofTrustedHeader(name)
}

// peerIsTrustedProxy reports whether the request comes from a proxy whose forwarding headers are trusted.
func (x *exchange) peerIsTrustedProxy() bool {
	peer := x.in.Conn.Peer.WithZone("")
	if len(x.chain.TrustedProxies) > 0 || x.proxyConfig == nil {
		return model.PrefixesContain(x.chain.TrustedProxies, peer)
	}

	proxies := &x.proxyConfig.TrustedProxies
	return proxies.TrustForwarded && model.PrefixesContain(proxies.Ranges, peer)
}

// allowsHeaderSpelling reports whether the Gateway or class permits the underscores or dots in a header name.
func (x *exchange) allowsHeaderSpelling(name string) bool {
	if x.gateway != nil {
		return true
	}
	if x.nginxClass == nil {
		return false
	}
	proxies := &x.nginxClass.TrustedProxies
	return proxies.AllowDots || (proxies.AllowUnderscores && !strings.Contains(name, "."))
}

// couldSpoofTrustedHeader reports whether a backend could mistake name for a header that it trusts. These are the
// headers from the auth server or the class's settings, ssl-client-* and X-Original-*.
func (x *exchange) couldSpoofTrustedHeader(name string) bool {
	isAlias := func(other string) bool { return isHeaderAlias(other, name) }

	takesAlias := func(policy *model.RoutePolicy) bool {
		access := policy.Access
		return access != nil && access.External != nil && slices.ContainsFunc(access.External.ResponseHeaders, isAlias)
	}
	guardTakesAlias := func(g guard) bool { return takesAlias(g.rule.Policy) }
	if takesAlias(x.policy) || slices.ContainsFunc(x.guards, guardTakesAlias) {
		return true
	}

	normalized := normalizeHeaderName(name)
	if strings.HasPrefix(normalized, "ssl-client-") || strings.HasPrefix(normalized, "x-original-") {
		return true
	}
	return slices.ContainsFunc(x.nginxClass.Headers.Request, func(h model.Header) bool { return isAlias(h.Name) })
}

// setClassRequestHeaders applies the header settings of the ingress-nginx class to the backend request. It runs before
// the rule's own settings.
func (x *exchange) setClassRequestHeaders() {
	proxies := &x.nginxClass.TrustedProxies
	in := x.in.Header
	out := &x.out.Header

	// Use the forwarded host as the Host header, unless the proxy-wide TrustedProxies list overrides the class.
	if proxies.TrustForwarded && len(x.chain.TrustedProxies) == 0 {
		x.out.Host = cmp.Or(x.host, x.out.Host)
	}
	if proxies.ForwardedForHeader != "" {
		setOrDeleteHeader(out, "X-Original-Forwarded-For", in.Join(proxies.ForwardedForHeader))
		setOrDeleteHeader(out, "X-Original-Forwarded-Host", in.Join(proxies.ForwardedHostHeader))
	}
	// The class disables generated request IDs, so send only the client's ID, if any.
	if proxies.NoRequestID {
		setOrDeleteHeader(out, "X-Request-ID", in.Get("X-Request-ID"))
	}
	if proxies.SendOriginalURI {
		out.Set("X-Original-URI", x.requestURI())
	}

	for _, header := range x.nginxClass.Headers.Request {
		value := x.expandTemplate(header.Value)
		if header.Name == "Host" {
			x.out.Host = cmp.Or(value, x.out.Host)
		} else {
			x.setBackendHeader(header.Name, value)
		}
	}
}

// setBackendHeader sets a header of the backend request, replacing the client's value. As an exception, an
// ingress-nginx class adds a second value to a header that the proxy manages, such as X-Forwarded-For.
func (x *exchange) setBackendHeader(name, value string) {
	if x.nginxClass != nil && value != "" && proxyManagedHeaders.Has(name) {
		x.out.Header.Add(name, value)
	} else {
		setOrDeleteHeader(&x.out.Header, name, value)
	}
}

// setOrDeleteHeader replaces all values of a header. As in nginx, an empty value deletes the header.
func setOrDeleteHeader(h *message.Header, name, value string) {
	h.Del(name)
	if value != "" {
		h.Add(name, value)
	}
}

// setClassResponseHeaders applies the header settings of the ProxyConfig to the response. It runs before the rule's own
// settings.
func setClassResponseHeaders(x *exchange) {
	if x.proxyConfig == nil {
		return
	}

	headers := &x.proxyConfig.Headers
	h := &x.response.Header
	if x.responseSource == fromBackend {
		for _, name := range headers.HiddenResponseHeaders {
			h.Del(name)
		}
		if headers.HideServerHeader {
			h.Del("Server")
		}
	}

	for _, header := range headers.Response {
		setOrDeleteHeader(h, header.Name, x.expandTemplate(header.Value))
	}

	// In an ingress-nginx class, the matched rule decides about HSTS; see setResponseHeaders.
	ruleSetsHSTS := x.rule != nil && x.nginxClass != nil
	if !ruleSetsHSTS && x.allowHSTS && headers.HSTS != "" {
		h.Set("Strict-Transport-Security", headers.HSTS)
	}
}
