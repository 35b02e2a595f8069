package nginx

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
)

// readTrustedProxies reads what the class believes of the proxies in front of it.
func (g *GlobalConfig) readTrustedProxies(keys *reader) {
	forwarding := func(key string) bool {
		on := keys.getBool(key)
		if on {
			g.ClientIPKeys = append(g.ClientIPKeys, key)
		}
		return on
	}

	realIP := forwarding("enable-real-ip")
	forwarded := forwarding("use-forwarded-headers")
	proxyProtocol := forwarding("use-proxy-protocol")
	g.TrustedProxies = model.TrustedProxies{
		Ranges:              []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0)},
		ProxyProtocol:       proxyProtocol,
		UseRealIP:           forwarded || (realIP && !proxyProtocol),
		TrustForwarded:      forwarded,
		ForwardedForHeader:  keys.getHeaderName("forwarded-for-header", "X-Forwarded-For"),
		ForwardedHostHeader: keys.getHeaderName("forwarded-host-header", "X-Forwarded-Host"),
		FullForwardedFor:    keys.getBool("compute-full-forwarded-for") && forwarded,
		SendOriginalURI:     keys.getBool("proxy-add-original-uri-header"),
		NoRequestID:         !keys.getBoolOr("generate-request-id", true),
		AllowDots:           !keys.getBoolOr("ignore-invalid-headers", true),
	}

	g.TrustedProxies.AllowUnderscores = keys.getBool("enable-underscores-in-headers") || g.TrustedProxies.AllowDots
	const key = "proxy-real-ip-cidr"
	if _, set := g.data[key]; !set {
		return
	}

	g.TrustedProxies.Ranges = nil
	if list := splitList(keys.getString(key)); len(list) > 0 {
		var err error
		if g.TrustedProxies.Ranges, err = ParseRanges(strings.Join(list, ",")); err != nil && len(g.ClientIPKeys) > 0 {
			// The lists of addresses would see the proxy in front, which they may allow.
			g.FailClosed.Lists = []string{fmt.Sprintf("%s (%v)", key, err)}
			keys.reportProblem(key, "no proxy in front is trusted, because %v", err)
		}
	}
}

// getHeaderName reads the name of a header.
func (r *reader) getHeaderName(name, otherwise string) string {
	value := cmp.Or(r.getString(name), otherwise)
	if !headerNamePattern.MatchString(value) {
		r.reportProblem(name, "write the name of a header")
		return otherwise
	}
	return value
}

// readHeaders reads the changes of headers for all requests.
func (g *GlobalConfig) readHeaders(keys *reader) {
	h := &g.Headers
	const year = "31536000"
	age := cmp.Or(keys.getString("hsts-max-age"), year)
	switch _, err := strconv.ParseUint(age, 10, 64); {
	case !headerValuePattern.MatchString(age):
		keys.reportProblem("hsts-max-age", "write a number of seconds")
		age = year
	case err != nil: // Helm writes 3.14496e+07 for a number without quotes
		keys.reportHint("hsts-max-age", "it is sent as it is, and browsers ignore the header; write a whole number in quotes")
	}

	h.HSTS = "max-age=" + age
	if keys.getBoolOr("hsts-include-subdomains", true) {
		h.HSTS += "; includeSubDomains"
	}
	if keys.getBool("hsts-preload") {
		h.HSTS += "; preload"
	}
	if !keys.getBoolOr("hsts", true) {
		h.HSTS = ""
	}

	h.Hidden, h.Allowed = splitList(keys.getString("hide-headers")), splitList(keys.getString("global-allowed-response-headers"))
	// Without server-tokens, ingress-nginx removes the header that allow-backend-server-header has let through.
	allowed := keys.getBool("allow-backend-server-header")
	tokens := keys.getBool("server-tokens")
	h.HideServer = !allowed || !tokens
	h.Response, _ = g.loadHeaders(keys, "add-headers")
	var refused bool
	if h.Request, refused = g.loadHeaders(keys, "proxy-set-headers"); refused { // backends may trust these headers
		g.FailClosed.All = append(g.FailClosed.All, "proxy-set-headers (minato may not read its ConfigMap)")
	}
}

// loadHeaders reads the ConfigMap with headers that a key names. A header whose value cannot be read gets none, so that a
// client cannot set it instead.
func (g *GlobalConfig) loadHeaders(keys *reader, key string) (all []model.Header, refused bool) {
	name, err := model.ParseObjectName(keys.getString(key))
	if err != nil {
		keys.reportHint(key, "write the namespace and the name of a ConfigMap, as in default/headers")
	}

	data, refused := g.loadConfigMap("key "+key, name)
	for _, header := range slices.Sorted(maps.Keys(data)) {
		text := strings.TrimSpace(data[header])
		value, err := keys.parseTemplate(text)
		switch {
		case strings.EqualFold(header, "Connection"), strings.EqualFold(header, "Upgrade"): // WebSockets need no setting
			continue
		case !headerNamePattern.MatchString(header), connectionHeaders.MatchString(header):
			keys.reportProblem(key, "minato cannot set header %q", header)
			continue
		case err != nil:
			keys.reportProblem(key, "header %s is removed, because %v", header, err)
		case text != "" && !headerValuePattern.MatchString(text):
			value = nil
			keys.reportProblem(key, "header %s is removed, because its value is not one line of ASCII", header)
		}
		all = append(all, model.Header{Name: http.CanonicalHeaderKey(header), Value: value})
	}
	return all, refused
}
