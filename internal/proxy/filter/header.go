package filter

import (
	"cmp"

	"minato/internal/model"
)

// setHeaders changes the headers of a response as the rule's policy wants it.
func setHeaders(x *exchange) {
	h := &x.response.Header
	status := x.response.Status
	policy := x.policy
	var values []string // they may read headers of the backend that are then removed
	if len(policy.ResponseHeaders) > 0 && x.gateway == nil {
		values = make([]string, 0, 16)
		for _, header := range policy.ResponseHeaders {
			values = append(values, x.expand(header.Value))
		}
	}

	if policy.Snippet != nil {
		x.prepareResponse(policy.Snippet)
	}
	if _, named := h.Lookup("Server"); !named {
		h.Add("Server", "minato") // the conformance tests of the Ingress API want one
	}
	if x.rule != nil && x.rule.HSTS != "" && x.secure {
		h.Set("Strict-Transport-Security", x.rule.HSTS)
	}
	if twin := x.in.Conn.HasHTTP3; twin != nil && twin.Load() {
		x.offerHTTP3()
	}

	if x.share != nil && x.share.CORS != nil {
		addCORS(x, x.share.CORS)
	} else if policy.CORS != nil {
		addCORS(x, policy.CORS)
	}

	if x.authHeader != nil && (successful(status) || policy.Access.External.AlwaysSetCookie) {
		for cookie := range x.authHeader.Values("Set-Cookie") {
			h.Add("Set-Cookie", cookie)
		}
	}

	if x.gateway != nil {
		x.modify(h, policy.ResponseHeaders)
		if x.share != nil {
			x.modify(h, x.share.ResponseHeaders)
		}
		return
	}

	if len(values) > 0 || policy.Snippet != nil {
		x.changeResponse(values)
	}
}

// offerHTTP3 names the UDP port, unless the client has come through another port, such as a NodePort. Browsers remember
// it for an hour.
func (x *exchange) offerHTTP3() {
	public, offer := "443", `h3=":443"; ma=3600`
	if x.gateway != nil && x.gateway.PublicString != public {
		public = x.gateway.PublicString
		offer = `h3=":` + public + `"; ma=3600`
	}
	if _, port := model.SplitHost(x.in.Host); cmp.Or(port, "443") == public {
		x.response.Header.Set("Alt-Svc", offer)
	}
}

// successful reports whether nginx adds headers to responses with this status.
func successful(status int) bool {
	switch status {
	case 200, 201, 204, 206, 301, 302, 303, 304, 307, 308:
		return true
	}
	return false
}
