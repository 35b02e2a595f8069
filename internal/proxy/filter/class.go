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

// enterClass sets the settings of a request, which may be nil, and believes the headers that their ConfigMap names. If
// minato has been told which proxies to trust, that decides instead.
func (x *exchange) enterClass(c *model.ProxyConfig) {
	x.settings = c
	x.class = nil
	if c.IsTakenOver() {
		x.class = c
	}

	switch {
	case c == nil || len(x.chain.TrustedProxies) > 0:
	case x.class != nil:
		x.believeAsNginx(c)
	case c.TrustedProxies.TrustForwarded && model.PrefixesContain(c.TrustedProxies.Ranges, x.addr):
		x.believeForwarded(c.TrustedProxies.ForwardedForHeader, c.TrustedProxies.Ranges)
		x.secure = x.scheme == "https"
	case c.TrustedProxies.UseRealIP:
		x.believeAddresses(c.TrustedProxies.ForwardedForHeader, c.TrustedProxies.Ranges)
	}
}

// believeAsNginx takes scheme, host and port from any peer, and not only from the trusted ones.
func (x *exchange) believeAsNginx(c *model.ProxyConfig) {
	if conn := x.in.Conn; c.TrustedProxies.ProxyProtocol && conn.TrustsProxyHeader != nil {
		// ingress-nginx sends no Strict-Transport-Security if the load balancer terminates TLS.
		x.port = strconv.Itoa(int(conn.LocalPort))
		x.secure = conn.TLS
	}

	if c.TrustedProxies.UseRealIP {
		x.believeAddresses(c.TrustedProxies.ForwardedForHeader, c.TrustedProxies.Ranges)
	}

	if c.TrustedProxies.TrustForwarded {
		// Of a list, the first one is that of the client. Some proxies write "wss" for WebSockets.
		scheme, _, _ := strings.Cut(x.in.Header.Get("X-Forwarded-Proto"), ",")
		scheme = strings.ToLower(scheme)
		if scheme == "http" || scheme == "https" || scheme == "ws" || scheme == "wss" {
			x.scheme = scheme
		}
		x.believeHostAndPort()
	}
}

// forwardedFor returns the header X-Forwarded-For for other servers.
func (x *exchange) forwardedFor() string {
	if x.class == nil || !x.class.TrustedProxies.FullForwardedFor {
		return x.client
	}
	return strings.TrimPrefix(x.in.Header.Join("X-Forwarded-For")+", "+x.in.Conn.PeerString, ", ")
}

// withholds reports whether no server gets a client's header. Gateways and some classes let names with "_" or "." pass,
// unless a backend could take them for a header that the proxy sets.
func (x *exchange) withholds(name string) bool {
	if !unforwarded(name) {
		return false
	}
	allowed := x.gateway != nil ||
		(x.class != nil && (x.class.TrustedProxies.AllowDots ||
			(x.class.TrustedProxies.AllowUnderscores && !strings.Contains(name, "."))))
	return !allowed || x.aliasesOwn(name) || (x.class != nil && x.aliasesTrusted(name))
}

// aliasesTrusted reports whether a backend could take a header for one from the class, from the server of auth-url, or
// about a client certificate.
func (x *exchange) aliasesTrusted(name string) bool {
	alias := strings.ToLower(dashes.Replace(name))
	same := func(other string) bool { return sameToBackends(other, name) }
	if a := x.policy.Access; a != nil && a.External != nil && slices.ContainsFunc(a.External.ResponseHeaders, same) {
		return true
	}
	return strings.HasPrefix(alias, "ssl-client-") || strings.HasPrefix(alias, "x-original-") ||
		slices.ContainsFunc(x.class.Headers.Request, func(h model.Header) bool { return same(h.Name) })
}

// applyClass changes the request for the backend, before the rule does.
func (x *exchange) applyClass() {
	edge := &x.class.TrustedProxies
	in := x.in.Header
	h := &x.out.Header
	if edge.TrustForwarded && len(x.chain.TrustedProxies) == 0 {
		x.out.Host = cmp.Or(x.host, x.out.Host)
	}
	if edge.ForwardedForHeader != "" {
		replace(h, "X-Original-Forwarded-For", in.Join(edge.ForwardedForHeader))
		replace(h, "X-Original-Forwarded-Host", in.Join(edge.ForwardedHostHeader))
	}
	if edge.NoRequestID {
		replace(h, "X-Request-ID", in.Get("X-Request-ID"))
	}

	if edge.SendOriginalURI {
		h.Set("X-Original-URI", x.uri())
	}

	for _, header := range x.class.Headers.Request {
		value := x.expand(header.Value)
		if header.Name == "Host" {
			x.out.Host = cmp.Or(value, x.out.Host)
		} else {
			x.setForBackend(header.Name, value)
		}
	}
}

// setForBackend sets a header in place of the client's. ingress-nginx sends it beside one that it has set itself.
func (x *exchange) setForBackend(name, value string) {
	if x.class != nil && value != "" && replaced.Has(name) {
		x.out.Header.Add(name, value)
	} else {
		replace(&x.out.Header, name, value)
	}
}

// replace sets a header. As in nginx, an empty value removes it.
func replace(h *message.Header, name, value string) {
	h.Del(name)
	if value != "" {
		h.Add(name, value)
	}
}

// setClassHeaders changes the headers of a response, before the rule does.
func setClassHeaders(x *exchange) {
	if x.settings == nil {
		return
	}

	all := &x.settings.Headers
	h := &x.response.Header
	if x.source == fromBackend {
		for _, name := range all.Hidden {
			h.Del(name)
		}
		if all.HideServer {
			h.Del("Server")
		}
	}

	for _, header := range all.Response {
		replace(h, header.Name, x.expand(header.Value))
	}

	if (x.rule == nil || x.class == nil) && x.secure && all.HSTS != "" { // otherwise the rule has it
		h.Set("Strict-Transport-Security", all.HSTS)
	}
}
