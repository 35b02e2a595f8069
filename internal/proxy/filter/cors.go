package filter

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route/table"
)

// handlePreflight answers a browser that asks whether it may send a request. As with ingress-nginx, it comes before
// access control, because browsers send no credentials with it.
func handlePreflight(x *exchange) bool { return x.respondToPreflight(x.policy.CORS) }

func (x *exchange) respondToPreflight(c *model.CORS) (answered bool) {
	if c == nil || x.in.Method != http.MethodOptions {
		return false
	}
	h := x.in.Header
	if c.GatewaySemantics { // also for an origin that is not allowed, which then gets no permission
		return h.Get("Origin") != "" && h.Get("Access-Control-Request-Method") != "" && x.respondWith(http.StatusNoContent)
	}
	return allowedOrigin(x, c) != "" && x.respondWith(http.StatusNoContent)
}

// allowedOrigin returns the origin of the request or "*" if its pages may read the response; otherwise it is empty.
func allowedOrigin(x *exchange, cors *model.CORS) (allowed string) {
	origin := x.in.Header.Get("Origin")
	for _, pattern := range cors.Origins {
		if pattern == "*" {
			return pattern
		}
		if matchesNginxOrigin(pattern, strings.ToLower(origin)) {
			allowed = origin
		}
	}
	return allowed
}

// addCORSHeaders tells a browser whether a page of another origin may read the response.
func addCORSHeaders(x *exchange, cors *model.CORS) {
	if cors.GatewaySemantics {
		addGatewayCORSHeaders(x, cors)
		return
	}

	h, allowed := &x.response.Header, allowedOrigin(x, cors)
	if allowed != "*" && x.nginxClass == nil { // ingress-nginx leaves it to the backend
		h.Add("Vary", "Origin")
	}
	if allowed == "" {
		return
	}

	h.Set("Access-Control-Allow-Origin", allowed)
	if cors.Credentials && (allowed != "*" || x.nginxClass != nil) { // browsers refuse both together; ingress-nginx sends both
		h.Set("Access-Control-Allow-Credentials", "true")
	}

	h.Set("Access-Control-Allow-Methods", cors.Methods)
	h.Set("Access-Control-Allow-Headers", cors.Headers)
	h.Set("Access-Control-Max-Age", strconv.Itoa(cors.MaxAge))
	if cors.ExposeHeaders != "" {
		h.Set("Access-Control-Expose-Headers", cors.ExposeHeaders)
	}
}

// matchesNginxOrigin compares an origin with a pattern, in which "*." stands for exactly one label.
func matchesNginxOrigin(pattern, origin string) bool {
	scheme, host, wildcard := strings.Cut(pattern, "*.")
	if !wildcard {
		return pattern == origin
	}
	rest, ok := strings.CutPrefix(origin, scheme)
	label, parent, has := strings.Cut(rest, ".")
	return ok && has && parent == host && label != "" && strings.IndexFunc(label, func(c rune) bool {
		return !(('a' <= c && c <= 'z') || ('0' <= c && c <= '9') || c == '-')
	}) < 0
}

// addGatewayCORSHeaders is addCORSHeaders by the Gateway API. It never writes "*" where a browser would not take it for a wildcard,
// and it replaces the permissions that a backend has given.
func addGatewayCORSHeaders(x *exchange, c *model.CORS) {
	const prefix = "Access-Control-"
	h, origin := &x.response.Header, x.in.Header.Get("Origin")
	*h = slices.DeleteFunc(*h, func(f message.Field) bool {
		return len(f.Name) > len(prefix) && strings.EqualFold(f.Name[:len(prefix)], prefix)
	})

	h.Add("Vary", "Origin")
	if origin == "" || !slices.ContainsFunc(c.Origins, func(o string) bool { return matchesGatewayOrigin(o, origin) }) {
		return
	}

	methods := c.Methods
	headers := c.Headers
	expose := c.ExposeHeaders
	if methods == "*" {
		methods = x.in.Header.Get("Access-Control-Request-Method")
	}
	if headers == "*" {
		headers = x.in.Header.Join("Access-Control-Request-Headers")
	}

	if expose == "*" && c.Credentials {
		var names []string
		for _, f := range *h {
			names = append(names, f.Name)
		}
		expose = strings.Join(names, ", ")
	}

	h.Add("Access-Control-Allow-Origin", origin)
	if c.Credentials {
		h.Add("Access-Control-Allow-Credentials", "true")
	}

	for _, f := range [...][2]string{{"Access-Control-Allow-Methods", methods}, {"Access-Control-Allow-Headers", headers},
		{"Access-Control-Expose-Headers", expose}, {"Access-Control-Max-Age", strconv.Itoa(c.MaxAge)}} {
		if f[1] != "" {
			h.Add(f[0], f[1])
		}
	}
}

// matchesGatewayOrigin compares an origin with a pattern, in whose host "*" stands for one or more labels.
func matchesGatewayOrigin(pattern, origin string) bool {
	if pattern == "*" {
		return true
	}
	split := func(address string) (scheme, host, port string) {
		scheme, host, _ = strings.Cut(strings.ToLower(address), "://")
		if host, port = model.SplitHost(host); port == "" {
			port = table.DefaultPort(scheme)
		}
		return scheme, host, port
	}
	wantScheme, wantHost, wantPort := split(pattern)
	scheme, host, port := split(origin)
	return scheme == wantScheme && port == wantPort && message.ValidHost(host) && model.HostnameCovers(wantHost, host)
}
