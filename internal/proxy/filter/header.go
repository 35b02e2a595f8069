package filter

import (
	"cmp"

	"minato/internal/model"
)

// setResponseHeaders changes the headers of a response as the rule's policy wants it.
func setResponseHeaders(x *exchange) {
	h := &x.response.Header
	status := x.response.Status
	policy := x.policy
	var values []string // they may read headers of the backend that are then removed
	if len(policy.ResponseHeaders) > 0 && x.gateway == nil {
		values = make([]string, 0, 16)
		for _, header := range policy.ResponseHeaders {
			values = append(values, x.expandTemplate(header.Value))
		}
	}

	if policy.Snippet != nil {
		x.prepareSnippetResponse(policy.Snippet)
	}
	if _, named := h.Lookup("Server"); !named {
		h.Add("Server", "minato") // the conformance tests of the Ingress API want one
	}
	if x.rule != nil && x.rule.HSTS != "" && x.allowHSTS {
		h.Set("Strict-Transport-Security", x.rule.HSTS)
	}
	if twin := x.in.Conn.HasHTTP3; twin != nil && twin.Load() {
		x.advertiseHTTP3()
	}

	if x.backendPolicy != nil && x.backendPolicy.CORS != nil {
		addCORSHeaders(x, x.backendPolicy.CORS)
	} else if policy.CORS != nil {
		addCORSHeaders(x, policy.CORS)
	}

	if x.authHeader != nil && (isSuccessOrRedirect(status) || policy.Access.External.AlwaysSetCookie) {
		for cookie := range x.authHeader.Values("Set-Cookie") {
			h.Add("Set-Cookie", cookie)
		}
	}

	if x.gateway != nil {
		x.modifyHeader(h, policy.ResponseHeaders)
		if x.backendPolicy != nil {
			x.modifyHeader(h, x.backendPolicy.ResponseHeaders)
		}
		return
	}

	if len(values) > 0 || policy.Snippet != nil {
		x.applyResponseHeaders(values)
	}
}

// advertiseHTTP3 names the UDP port, unless the client has come through another port, such as a NodePort. Browsers remember
// it for an hour.
func (x *exchange) advertiseHTTP3() {
	publicPort, altSvc := "443", `h3=":443"; ma=3600`
	if x.gateway != nil && x.gateway.PublicString != publicPort {
		publicPort = x.gateway.PublicString
		altSvc = `h3=":` + publicPort + `"; ma=3600`
	}
	if _, port := model.SplitHost(x.in.Host); cmp.Or(port, "443") == publicPort {
		x.response.Header.Set("Alt-Svc", altSvc)
	}
}

// isSuccessOrRedirect reports whether nginx adds headers to responses with this status.
func isSuccessOrRedirect(status int) bool {
	switch status {
	case 200, 201, 204, 206, 301, 302, 303, 304, 307, 308:
		return true
	}
	return false
}
