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

// handlePreflight responds to CORS preflight requests. As in ingress-nginx, it runs before access control, because
// browsers send no credentials with a preflight.
func handlePreflight(x *exchange) bool { return x.respondToPreflight(x.policy.CORS) }

// respondToPreflight responds with 204 if the request is a preflight under the given settings, which may be nil.
func (x *exchange) respondToPreflight(cors *model.CORS) (answered bool) {
	if cors == nil || x.in.Method != http.MethodOptions {
		return false
	}

	var isPreflight bool
	if cors.GatewaySemantics {
		// An origin that is not allowed also gets a response, but without the Access-Control headers.
		isPreflight = x.in.Header.Get("Origin") != "" && x.in.Header.Get("Access-Control-Request-Method") != ""
	} else {
		isPreflight = allowedOrigin(x, cors) != ""
	}
	if !isPreflight {
		return false
	}
	return x.respondWith(http.StatusNoContent)
}

// allowedOrigin returns the value for Access-Control-Allow-Origin: "*", the request's origin, or "" if that origin is
// not allowed.
func allowedOrigin(x *exchange, cors *model.CORS) string {
	origin := x.in.Header.Get("Origin")

	var allowed string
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

// addCORSHeaders adds the Access-Control headers to the response if the request's origin is allowed.
func addCORSHeaders(x *exchange, cors *model.CORS) {
	if cors.GatewaySemantics {
		addGatewayCORSHeaders(x, cors)
		return
	}

	h := &x.response.Header
	allowed := allowedOrigin(x, cors)
	if allowed != "*" && x.nginxClass == nil { // ingress-nginx leaves Vary to the backend
		h.Add("Vary", "Origin")
	}
	if allowed == "" {
		return
	}

	h.Set("Access-Control-Allow-Origin", allowed)
	// Browsers reject credentials together with "*", but ingress-nginx sends both anyway.
	if cors.Credentials && (allowed != "*" || x.nginxClass != nil) {
		h.Set("Access-Control-Allow-Credentials", "true")
	}
	h.Set("Access-Control-Allow-Methods", cors.Methods)
	h.Set("Access-Control-Allow-Headers", cors.Headers)
	h.Set("Access-Control-Max-Age", strconv.Itoa(cors.MaxAge))
	if cors.ExposeHeaders != "" {
		h.Set("Access-Control-Expose-Headers", cors.ExposeHeaders)
	}
}

// matchesNginxOrigin reports whether origin matches an ingress-nginx pattern, in which "*." matches exactly one label.
func matchesNginxOrigin(pattern, origin string) bool {
	scheme, wantParent, hasWildcard := strings.Cut(pattern, "*.")
	if !hasWildcard {
		return pattern == origin
	}

	host, ok := strings.CutPrefix(origin, scheme)
	if !ok {
		return false
	}
	label, parent, ok := strings.Cut(host, ".")
	return ok && parent == wantParent && isDNSLabel(label)
}

// isDNSLabel reports whether label is not empty and has only lower-case letters, digits and hyphens.
func isDNSLabel(label string) bool {
	for _, c := range label {
		valid := ('a' <= c && c <= 'z') || ('0' <= c && c <= '9') || c == '-'
		if !valid {
			return false
		}
	}
	return label != ""
}

// addGatewayCORSHeaders adds the CORS headers that the Gateway API specifies, replacing those from the backend. It
// expands "*" wherever a browser would not treat it as a wildcard.
func addGatewayCORSHeaders(x *exchange, cors *model.CORS) {
	h := &x.response.Header
	*h = slices.DeleteFunc(*h, func(f message.Field) bool {
		const prefix = "Access-Control-"
		return len(f.Name) > len(prefix) && strings.EqualFold(f.Name[:len(prefix)], prefix)
	})
	h.Add("Vary", "Origin")

	origin := x.in.Header.Get("Origin")
	matchesOrigin := func(pattern string) bool { return matchesGatewayOrigin(pattern, origin) }
	if origin == "" || !slices.ContainsFunc(cors.Origins, matchesOrigin) {
		return
	}

	// Replace "*" with the method and headers that the browser has asked for.
	allowMethods := cors.Methods
	if allowMethods == "*" {
		allowMethods = x.in.Header.Get("Access-Control-Request-Method")
	}
	allowHeaders := cors.Headers
	if allowHeaders == "*" {
		allowHeaders = x.in.Header.Join("Access-Control-Request-Headers")
	}
	// With credentials, browsers take "*" literally, so list all headers of the response instead.
	exposeHeaders := cors.ExposeHeaders
	if exposeHeaders == "*" && cors.Credentials {
		var names []string
		for _, field := range *h {
			names = append(names, field.Name)
		}
		exposeHeaders = strings.Join(names, ", ")
	}

	h.Add("Access-Control-Allow-Origin", origin)
	if cors.Credentials {
		h.Add("Access-Control-Allow-Credentials", "true")
	}
	addIfNotEmpty(h, "Access-Control-Allow-Methods", allowMethods)
	addIfNotEmpty(h, "Access-Control-Allow-Headers", allowHeaders)
	addIfNotEmpty(h, "Access-Control-Expose-Headers", exposeHeaders)
	h.Add("Access-Control-Max-Age", strconv.Itoa(cors.MaxAge))
}

func addIfNotEmpty(h *message.Header, name, value string) {
	if value != "" {
		h.Add(name, value)
	}
}

// matchesGatewayOrigin reports whether origin matches a Gateway API pattern, in whose host "*" matches one or more
// labels.
func matchesGatewayOrigin(pattern, origin string) bool {
	if pattern == "*" {
		return true
	}

	wantScheme, wantHost, wantPort := splitOrigin(pattern)
	scheme, host, port := splitOrigin(origin)
	return scheme == wantScheme && port == wantPort && message.ValidHost(host) && model.HostnameCovers(wantHost, host)
}

// splitOrigin splits an origin into its lower-case parts. A missing port defaults to that of the scheme.
func splitOrigin(origin string) (scheme, host, port string) {
	scheme, hostPort, _ := strings.Cut(strings.ToLower(origin), "://")
	host, port = model.SplitHost(hostPort)
	if port == "" {
		port = table.DefaultPort(scheme)
	}
	return scheme, host, port
}
