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

// readTrustedProxies reads the ConfigMap keys that decide which downstream proxies are trusted, and how they report the
// client's address.
func (g *GlobalConfig) readTrustedProxies(keys *reader) {
	readClientIPKey := func(key string) bool {
		enabled := keys.getBool(key)
		if enabled {
			g.ClientIPKeys = append(g.ClientIPKeys, key)
		}
		return enabled
	}
	realIP := readClientIPKey("enable-real-ip")
	trustForwarded := readClientIPKey("use-forwarded-headers")
	proxyProtocol := readClientIPKey("use-proxy-protocol")

	g.TrustedProxies = model.TrustedProxies{
		// By default, every IPv4 address is trusted.
		Ranges:              []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0)},
		ProxyProtocol:       proxyProtocol,
		UseRealIP:           trustForwarded || (realIP && !proxyProtocol),
		TrustForwarded:      trustForwarded,
		ForwardedForHeader:  keys.getHeaderName("forwarded-for-header", "X-Forwarded-For"),
		ForwardedHostHeader: keys.getHeaderName("forwarded-host-header", "X-Forwarded-Host"),
		FullForwardedFor:    keys.getBool("compute-full-forwarded-for") && trustForwarded,
		SendOriginalURI:     keys.getBool("proxy-add-original-uri-header"),
		NoRequestID:         !keys.getBoolOr("generate-request-id", true),
		AllowDots:           !keys.getBoolOr("ignore-invalid-headers", true),
	}
	g.TrustedProxies.AllowUnderscores = keys.getBool("enable-underscores-in-headers") || g.TrustedProxies.AllowDots

	g.readTrustedProxyRanges(keys)
}

// readTrustedProxyRanges replaces the default ranges of trusted proxies if proxy-real-ip-cidr is set. If the key is
// empty or invalid, no proxy is trusted.
func (g *GlobalConfig) readTrustedProxyRanges(keys *reader) {
	const key = "proxy-real-ip-cidr"
	if _, isSet := g.data[key]; !isSet {
		return
	}

	g.TrustedProxies.Ranges = nil
	entries := splitList(keys.getString(key))
	if len(entries) == 0 {
		return
	}

	ranges, err := ParseRanges(strings.Join(entries, ","))
	g.TrustedProxies.Ranges = ranges
	if err != nil && len(g.ClientIPKeys) > 0 {
		// No proxy is trusted now, so allowlists and denylists would check the proxy's IP instead of the client's. That could
		// let the wrong clients in, so Ingresses with such lists fail closed.
		g.FailClosed.Lists = []string{fmt.Sprintf("%s (%v)", key, err)}
		keys.reportProblem(key, "no proxy in front is trusted, because %v", err)
	}
}

// getHeaderName returns a value that must be a header name, or fallback if it is not set or invalid.
func (r *reader) getHeaderName(name, fallback string) string {
	value := cmp.Or(r.getString(name), fallback)
	if !headerNamePattern.MatchString(value) {
		r.reportProblem(name, "write the name of a header")
		return fallback
	}
	return value
}

// readHeaders reads the ConfigMap keys that change the headers of all requests and responses.
func (g *GlobalConfig) readHeaders(keys *reader) {
	headers := &g.Headers
	headers.HSTS = keys.readHSTS()
	headers.HiddenResponseHeaders = splitList(keys.getString("hide-headers"))
	headers.AllowedCustomHeaders = splitList(keys.getString("global-allowed-response-headers"))

	// Without server-tokens, ingress-nginx removes the Server header even if allow-backend-server-header is set.
	allowServerHeader := keys.getBool("allow-backend-server-header")
	serverTokens := keys.getBool("server-tokens")
	headers.HideServerHeader = !allowServerHeader || !serverTokens

	headers.Response, _ = g.loadHeaders(keys, "add-headers")

	requestHeaders, refused := g.loadHeaders(keys, "proxy-set-headers")
	headers.Request = requestHeaders
	if refused { // backends may trust these headers, and clients could otherwise forge them
		g.FailClosed.All = append(g.FailClosed.All, "proxy-set-headers (minato may not read its ConfigMap)")
	}
}

// readHSTS returns the value of the Strict-Transport-Security header, or "" if HSTS is disabled.
func (r *reader) readHSTS() string {
	const oneYear = "31536000"
	maxAge := cmp.Or(r.getString("hsts-max-age"), oneYear)
	_, err := strconv.ParseUint(maxAge, 10, 64)
	switch {
	case !headerValuePattern.MatchString(maxAge):
		r.reportProblem("hsts-max-age", "write a number of seconds")
		maxAge = oneYear
	case err != nil: // Helm renders an unquoted number as 3.14496e+07
		r.reportHint("hsts-max-age", "it is sent as it is, and browsers ignore the header; write a whole number in quotes")
	}

	value := "max-age=" + maxAge
	if r.getBoolOr("hsts-include-subdomains", true) {
		value += "; includeSubDomains"
	}
	if r.getBool("hsts-preload") {
		value += "; preload"
	}

	if !r.getBoolOr("hsts", true) {
		return ""
	}
	return value
}

// loadHeaders returns the headers from the ConfigMap that key refers to. If a header's value is invalid, the header
// gets an empty value. The proxy then removes that header, so a client cannot forge it. refused is true if minato may
// not read the ConfigMap.
func (g *GlobalConfig) loadHeaders(keys *reader, key string) (headers []model.Header, refused bool) {
	configMap, err := model.ParseObjectName(keys.getString(key))
	if err != nil {
		keys.reportHint(key, "write the namespace and the name of a ConfigMap, as in default/headers")
	}

	data, refused := g.loadConfigMap("key "+key, configMap)
	for _, name := range slices.Sorted(maps.Keys(data)) {
		if strings.EqualFold(name, "Connection") || strings.EqualFold(name, "Upgrade") {
			continue // the proxy sets these two headers itself for WebSockets
		}
		if !headerNamePattern.MatchString(name) || connectionHeaders.MatchString(name) {
			keys.reportProblem(key, "minato cannot set header %q", name)
			continue
		}

		text := strings.TrimSpace(data[name])
		value, err := keys.parseTemplate(text)
		if err != nil {
			keys.reportProblem(key, "header %s is removed, because %v", name, err)
		} else if text != "" && !headerValuePattern.MatchString(text) {
			value = nil
			keys.reportProblem(key, "header %s is removed, because its value is not one line of ASCII", name)
		}
		headers = append(headers, model.Header{Name: http.CanonicalHeaderKey(name), Value: value})
	}
	return headers, refused
}
