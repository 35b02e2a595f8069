package filter

import (
	"cmp"

	"minato/internal/model"
)

// setResponseHeaders applies the rule's policy to the response headers: HSTS, CORS, auth cookies and custom headers.
func setResponseHeaders(x *exchange) {
	h := &x.response.Header
	policy := x.policy

	// Expand the variables in the custom headers first, because they may read backend headers that are removed below.
	var expandedValues []string
	if len(policy.ResponseHeaders) > 0 && x.gateway == nil {
		expandedValues = make([]string, 0, 16)
		for _, header := range policy.ResponseHeaders {
			expandedValues = append(expandedValues, x.expandTemplate(header.Value))
		}
	}

	if policy.Snippet != nil {
		x.prepareSnippetResponse(policy.Snippet)
	}
	if _, ok := h.Lookup("Server"); !ok {
		h.Add("Server", "minato") // required by the Ingress conformance tests
	}
	if x.rule != nil && x.rule.HSTS != "" && x.allowHSTS {
		h.Set("Strict-Transport-Security", x.rule.HSTS)
	}
	if hasHTTP3 := x.in.Conn.HasHTTP3; hasHTTP3 != nil && hasHTTP3.Load() {
		x.advertiseHTTP3()
	}

	if x.backendPolicy != nil && x.backendPolicy.CORS != nil {
		addCORSHeaders(x, x.backendPolicy.CORS)
	} else if policy.CORS != nil {
		addCORSHeaders(x, policy.CORS)
	}

	// Pass on the auth servers' cookies. By default, error responses of an Ingress do not get them.
	for _, cookie := range x.listenerCookies {
		h.Add("Set-Cookie", cookie)
	}
	if x.authResponseHeader != nil || len(x.guards) > 0 {
		x.checkAllRules(addAuthCookies)
	}

	// Apply the custom headers last. For a Gateway, the route's filters come before those of the backend.
	if x.gateway != nil {
		x.modifyHeader(h, policy.ResponseHeaders)
		if x.backendPolicy != nil {
			x.modifyHeader(h, x.backendPolicy.ResponseHeaders)
		}
		return
	}
	if len(expandedValues) > 0 || policy.Snippet != nil {
		x.applyResponseHeaders(expandedValues)
	}
}

// advertiseHTTP3 sets the Alt-Svc header, which browsers remember for an hour. It does nothing if the client connected
// through a different port, such as a NodePort.
func (x *exchange) advertiseHTTP3() {
	publicPort := "443"
	altSvc := `h3=":443"; ma=3600`
	if x.gateway != nil && x.gateway.PublicPortString != publicPort {
		publicPort = x.gateway.PublicPortString
		altSvc = `h3=":` + publicPort + `"; ma=3600`
	}

	_, requestedPort := model.SplitHost(x.in.Host)
	if cmp.Or(requestedPort, "443") == publicPort {
		x.response.Header.Set("Alt-Svc", altSvc)
	}
}

// isSuccessOrRedirect reports whether status is one of those to which nginx's add_header applies by default.
func isSuccessOrRedirect(status int) bool {
	switch status {
	case 200, 201, 204, 206, 301, 302, 303, 304, 307, 308:
		return true
	}
	return false
}

// addAuthCookies passes on the cookies of a rule's auth server. It never answers the request.
func addAuthCookies(x *exchange) bool {
	if x.authResponseHeader == nil {
		return false
	}

	if isSuccessOrRedirect(x.response.Status) || x.policy.Access.External.AlwaysSetCookie {
		for cookie := range x.authResponseHeader.Values("Set-Cookie") {
			x.response.Header.Add("Set-Cookie", cookie)
		}
	}
	return false
}
