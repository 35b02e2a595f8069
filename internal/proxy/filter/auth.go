package filter

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
	"minato/internal/route/table"
)

// checkExternalAuth asks the server of auth-url. Only a status from 200 to 299 lets the request in.
func checkExternalAuth(x *exchange, auth *model.ExternalAuth) *denial {
	answer, err := fetchExternalAuth(x, auth)
	status := answer.Status
	header := answer.Header
	x.authHeader = header
	switch {
	case status >= 200 && status < 300:
		return nil
	case status == http.StatusUnauthorized:
		return &denial{status, "This address needs authentication.", slices.Collect(header.Values("WWW-Authenticate"))}
	case status == http.StatusForbidden:
		return &denial{status: status, reason: "The server for authentication has refused this request."}
	}
	return x.denyOnAuthError(answer, err)
}

// denyOnAuthError is for a server that has not decided about the request.
func (x *exchange) denyOnAuthError(result upstream.FetchResult, err error) *denial {
	reason := "The server for authentication did not answer."
	if err == nil {
		reason = "The server for authentication has failed."
		err = upstream.StatusError(result.Status)
	}
	x.logDebug("ingress: authentication failed", err)
	x.reportFailure("the server for authentication", err)
	return &denial{status: http.StatusInternalServerError, reason: reason}
}

func fetchExternalAuth(x *exchange, e *model.ExternalAuth) (upstream.FetchResult, error) {
	server := "http://"
	if e.HTTPS {
		server = "https://"
	}

	host := cmp.Or(e.Host, x.variableValue("host"))
	server += host
	pool, err := x.serverPool(upstream.Server{URL: server, IsRequestHost: e.Host == "", VerifyTLS: true})
	if err != nil {
		return upstream.FetchResult{}, err
	}

	r := newAuthRequest(x, e)
	r.Host = cmp.Or(r.Host, host)
	var key upstream.CacheKey
	if e.Cache != nil {
		key = authCacheKey(x, server, e.Cache)
	}

	switch {
	case x.expander.LimitExceeded():
		return upstream.FetchResult{}, errExpansionTooLong
	case e.Cache != nil:
		return x.chain.authCache.Fetch(x.ctx, pool, r, key)
	}
	return pool.Fetch(x.ctx, r, 0)
}

// newAuthRequest returns the head of the request, with the headers that ingress-nginx adds.
func newAuthRequest(x *exchange, e *model.ExternalAuth) *message.Request {
	r := &message.Request{Method: cmp.Or(e.Method, http.MethodGet), Header: slices.Clone(x.in.Header)}
	r.SetTarget(table.EscapeArgument(x.expandTemplate(e.Path), "#"))
	r.Header.DelHopByHop()
	x.copyProxyAuthorization(&r.Header)
	r.Header = slices.DeleteFunc(r.Header, func(f message.Field) bool {
		// Some servers let in whoever writes a public path into X-Forwarded-Uri.
		return x.shouldStripHeader(f.Name) || strings.HasPrefix(strings.ToLower(dashReplacer.Replace(f.Name)), "x-forwarded-")
	})

	for _, f := range [...][2]string{
		{"X-Original-URL", x.scheme + "://" + x.in.Host + x.requestURI()}, {"X-Original-Method", x.in.Method},
		{"X-Original-URI", x.requestURI()}, {"X-Real-IP", x.clientIP}, {"X-Forwarded-For", x.forwardedFor()},
		{"X-Scheme", x.scheme}, {"X-Auth-Request-Redirect", x.requestURI()}, {"X-Request-ID", x.requestID()},
	} {
		r.Header.Set(f[0], f[1])
	}

	if len(e.RequestRedirect) > 0 {
		r.Header.Set("X-Auth-Request-Redirect", x.expandTemplate(e.RequestRedirect))
	}

	x.setClientCertHeaders(&r.Header)
	if x.nginxClass != nil {
		applyNginxAuthHeaders(x, e, r)
	}

	for _, h := range e.RequestHeaders {
		value := x.expandTemplate(h.Value)
		if strings.EqualFold(h.Name, "Host") {
			r.Host = value
		} else {
			setOrDeleteHeader(&r.Header, h.Name, value)
		}
	}

	r.Header.Del(passesHeader)
	x.addLoopToken(&r.Header)
	return r
}

// applyNginxAuthHeaders removes the differences from ingress-nginx that a server could notice, for a class that was taken over.
func applyNginxAuthHeaders(x *exchange, auth *model.ExternalAuth, req *message.Request) {
	req.Header.Set("X-Sent-From", "nginx-ingress-controller")
	if colon := strings.LastIndexByte(auth.Host, ':'); colon > strings.LastIndexByte(auth.Host, ']') {
		req.Host = auth.Host[:colon]
	}
	if auth.Method == "" {
		req.Header.Del("X-Original-URI")
		req.Header.Del("X-Scheme")
	}
	if x.host != x.in.Host { // the class believes a proxy in front
		req.Header.Set("X-Forwarded-Host", x.host)
	}
	if x.nginxClass.TrustedProxies.NoRequestID {
		setOrDeleteHeader(&req.Header, "X-Request-ID", x.in.Header.Get("X-Request-ID"))
	}
}

// copyProxyAuthorization adds a header that ends at this proxy, because the server decides for it.
func (x *exchange) copyProxyAuthorization(h *message.Header) {
	if password, has := x.in.Header.Lookup("Proxy-Authorization"); has {
		h.Add("Proxy-Authorization", password)
	}
}

// passAuthHeaders gives the backend the headers of the server's answer. e may be nil.
func (x *exchange) passAuthHeaders(e *model.ExternalAuth) {
	if e == nil {
		return
	}

	names := slices.Clip(e.ResponseHeaders)
	if e.Filter != nil && len(names) == 0 {
		for _, f := range x.authHeader {
			if !authResponseOnlyHeaders.Has(f.Name) {
				names = append(names, f.Name)
			}
		}
	}

	// A value of the client's would be a lie, in any spelling: see unforwarded.
	removed := slices.Clip(names)
	if e.Filter != nil {
		for list := range x.authHeader.Values(envoyRemoveHeader) {
			removed = append(removed, strings.Fields(strings.ReplaceAll(list, ",", " "))...)
		}
	}

	x.out.Header = slices.DeleteFunc(x.out.Header, func(f message.Field) bool {
		return !f.Is(passesHeader) &&
			slices.ContainsFunc(removed, func(name string) bool { return isHeaderAlias(name, f.Name) })
	})
	if e.Filter == nil { // ingress-nginx joins repeated lines, and many backends read only one
		for i, name := range names {
			f := message.Field{Name: name, Value: x.authHeader.Join(name)}
			if f.Is("Cookie") && x.nginxClass == nil { // the commas of ingress-nginx make one cookie of them
				f.Value = x.authHeader.JoinWith(name, "; ")
			}
			if f.Value != "" && !f.Is("Host") && !slices.ContainsFunc(names[:i], f.Is) {
				x.out.Header = append(x.out.Header, f)
			}
		}
		return
	}

	for _, f := range x.authHeader {
		for _, name := range names {
			if f.Is(name) && !f.Is("Host") {
				x.out.Header.Add(name, f.Value)
				break
			}
		}
	}
}

// authResponseOnlyHeaders are headers that would change the meaning of the client's request.
var authResponseOnlyHeaders = message.NewNameSet("Content-Type", "Content-Encoding", "Date", "Trailer", passesHeader,
	envoyRemoveHeader)

// envoyRemoveHeader is how a server that was written for Envoy keeps a password from the backend.
const envoyRemoveHeader = "X-Envoy-Auth-Headers-To-Remove"
