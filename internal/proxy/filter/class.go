package filter

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// This file applies the settings of a class that was taken over, and parameters.

// applyProxyConfig sets the settings of a request, which may be nil, and believes the headers that their ConfigMap names. If
// minato has been told which proxies to trust, that decides instead.
func (x *exchange) applyProxyConfig(c *model.ProxyConfig) {
	x.proxyConfig = c
	x.nginxClass = nil
	if c.IsTakenOver() {
		x.nginxClass = c
	}

	switch {
	case c == nil || len(x.chain.TrustedProxies) > 0:
	case x.nginxClass != nil:
		x.trustForwardedAsNginx(c)
	case c.TrustedProxies.TrustForwarded && model.PrefixesContain(c.TrustedProxies.Ranges, x.clientAddr):
		x.trustForwarded(c.TrustedProxies.ForwardedForHeader, c.TrustedProxies.Ranges)
		x.allowHSTS = x.scheme == "https"
	case c.TrustedProxies.UseRealIP:
		x.trustForwardedFor(c.TrustedProxies.ForwardedForHeader, c.TrustedProxies.Ranges)
	}
}

// trustForwardedAsNginx takes scheme, host and port from any peer, and not only from the trusted ones.
func (x *exchange) trustForwardedAsNginx(cfg *model.ProxyConfig) {
	if conn := x.in.Conn; cfg.TrustedProxies.ProxyProtocol && conn.TrustsProxyHeader != nil {
		// ingress-nginx sends no Strict-Transport-Security if the load balancer terminates TLS.
		x.port = strconv.Itoa(int(conn.LocalPort))
		x.allowHSTS = conn.TLS
	}

	if cfg.TrustedProxies.UseRealIP {
		x.trustForwardedFor(cfg.TrustedProxies.ForwardedForHeader, cfg.TrustedProxies.Ranges)
	}

	if cfg.TrustedProxies.TrustForwarded {
		// Of a list, the first one is that of the client. Some proxies write "wss" for WebSockets.
		scheme, _, _ := strings.Cut(x.in.Header.Get("X-Forwarded-Proto"), ",")
		scheme = strings.ToLower(scheme)
		if scheme == "http" || scheme == "https" || scheme == "ws" || scheme == "wss" {
			x.scheme = scheme
		}
		x.trustForwardedHostAndPort()
	}
}

// forwardedFor returns the header X-Forwarded-For for other servers.
func (x *exchange) forwardedFor() string {
	if x.nginxClass == nil || !x.nginxClass.TrustedProxies.FullForwardedFor {
		return x.clientIP
	}
	return strings.TrimPrefix(x.in.Header.Join("X-Forwarded-For")+", "+x.in.Conn.PeerString, ", ")
}

// shouldStripHeader reports whether no server gets a client's header. Gateways and some classes let names with "_" or "." pass,
// unless a backend could take them for a header that the proxy sets.
func (x *exchange) shouldStripHeader(name string) bool {
	if !isUnsafeHeaderName(name) {
		return false
	}
	allowed := x.gateway != nil ||
		(x.nginxClass != nil && (x.nginxClass.TrustedProxies.AllowDots ||
			(x.nginxClass.TrustedProxies.AllowUnderscores && !strings.Contains(name, "."))))
	return !allowed || x.aliasesManagedHeader(name) || (x.nginxClass != nil && x.aliasesTrustedHeader(name))
}

// aliasesTrustedHeader reports whether a backend could take a header for one from the class, from the server of auth-url, or
// about a client certificate.
func (x *exchange) aliasesTrustedHeader(name string) bool {
	alias := strings.ToLower(dashReplacer.Replace(name))
	same := func(other string) bool { return isHeaderAlias(other, name) }
	if a := x.policy.Access; a != nil && a.External != nil && slices.ContainsFunc(a.External.ResponseHeaders, same) {
		return true
	}
	return strings.HasPrefix(alias, "ssl-client-") || strings.HasPrefix(alias, "x-original-") ||
		slices.ContainsFunc(x.nginxClass.Headers.Request, func(h model.Header) bool { return same(h.Name) })
}

// setClassRequestHeaders changes the request for the backend, before the rule does.
func (x *exchange) setClassRequestHeaders() {
	proxies := &x.nginxClass.TrustedProxies
	in := x.in.Header
	h := &x.out.Header
	if proxies.TrustForwarded && len(x.chain.TrustedProxies) == 0 {
		x.out.Host = cmp.Or(x.host, x.out.Host)
	}
	if proxies.ForwardedForHeader != "" {
		setOrDeleteHeader(h, "X-Original-Forwarded-For", in.Join(proxies.ForwardedForHeader))
		setOrDeleteHeader(h, "X-Original-Forwarded-Host", in.Join(proxies.ForwardedHostHeader))
	}
	if proxies.NoRequestID {
		setOrDeleteHeader(h, "X-Request-ID", in.Get("X-Request-ID"))
	}

	if proxies.SendOriginalURI {
		h.Set("X-Original-URI", x.requestURI())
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

// setBackendHeader sets a header in place of the client's. ingress-nginx sends it beside one that it has set itself.
func (x *exchange) setBackendHeader(name, value string) {
	if x.nginxClass != nil && value != "" && proxyManagedHeaders.Has(name) {
		x.out.Header.Add(name, value)
	} else {
		setOrDeleteHeader(&x.out.Header, name, value)
	}
}

// setOrDeleteHeader sets a header. As in nginx, an empty value removes it.
func setOrDeleteHeader(h *message.Header, name, value string) {
	h.Del(name)
	if value != "" {
		h.Add(name, value)
	}
}

// setClassResponseHeaders changes the headers of a response, before the rule does.
func setClassResponseHeaders(x *exchange) {
	if x.proxyConfig == nil {
		return
	}

	headers := &x.proxyConfig.Headers
	h := &x.response.Header
	if x.source == fromBackend {
		for _, name := range headers.Hidden {
			h.Del(name)
		}
		if headers.HideServer {
			h.Del("Server")
		}
	}

	for _, header := range headers.Response {
		setOrDeleteHeader(h, header.Name, x.expandTemplate(header.Value))
	}

	if (x.rule == nil || x.nginxClass == nil) && x.allowHSTS && headers.HSTS != "" { // otherwise the rule has it
		h.Set("Strict-Transport-Security", headers.HSTS)
	}
}
