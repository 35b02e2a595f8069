package filter

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
	"minato/internal/route/table"
)

// envoyRemoveHeader is a response header of auth servers written for Envoy. It lists the request headers that the
// backend must not see, such as one with a password.
const envoyRemoveHeader = "X-Envoy-Auth-Headers-To-Remove"

// authResponseOnlyHeaders are the headers of an auth server's response that are not copied to the backend request by
// default. A header such as Content-Type describes that response, and would be wrong for the request.
var authResponseOnlyHeaders = message.NewNameSet("Content-Type", "Content-Encoding", "Date", "Trailer", loopTokenHeader,
	envoyRemoveHeader)

// checkExternalAuth sends a subrequest to the server in the auth-url annotation. Only a 2xx status allows the request.
func checkExternalAuth(x *exchange, auth *model.ExternalAuth) *denial {
	result, err := fetchExternalAuth(x, auth)
	x.authResponseHeader = result.Header

	switch {
	case result.Status >= 200 && result.Status < 300:
		return nil
	case result.Status == http.StatusUnauthorized:
		return &denial{
			cause:      model.CauseDenied,
			status:     result.Status,
			reason:     "This address needs authentication.",
			challenges: slices.Collect(result.Header.Values("WWW-Authenticate")),
		}
	case result.Status == http.StatusForbidden:
		return &denial{
			cause:  model.CauseDenied,
			status: result.Status,
			reason: "The server for authentication has refused this request.",
		}
	}
	return x.denyOnAuthError(result, err)
}

// denyOnAuthError reports an auth server that was unreachable or returned an unexpected status, and denies the request
// with status 500.
func (x *exchange) denyOnAuthError(result upstream.FetchResult, err error) *denial {
	reason := "The server for authentication did not answer."
	if err == nil {
		reason = "The server for authentication has failed."
		err = upstream.StatusError(result.Status)
	}

	x.logDebug("ingress: authentication failed", err)
	x.reportFailure("the server for authentication", err)

	cause := x.causeOfAuthError(result, err)
	return &denial{cause: cause, status: http.StatusInternalServerError, reason: reason}
}

// causeOfAuthError returns the cause for a failed auth subrequest. The subrequest has the client's headers, so a client
// can provoke some of the errors. These must not make the auth server look broken.
func (x *exchange) causeOfAuthError(result upstream.FetchResult, err error) model.ResponseCause {
	switch result.Status {
	case http.StatusBadRequest:
		return model.CauseBadRequest
	case http.StatusRequestEntityTooLarge, http.StatusRequestURITooLong, http.StatusRequestHeaderFieldsTooLarge:
		return model.CauseTooLarge
	case http.StatusTooManyRequests:
		return model.CauseLimited
	}

	if errors.Is(err, errExpansionTooLong) {
		return model.CauseTooLarge
	}
	return cmp.Or(x.causeOutsideServer(err), model.CauseAuthError)
}

// fetchExternalAuth returns the auth server's response to the request, from the cache if auth-cache-key is set.
func fetchExternalAuth(x *exchange, auth *model.ExternalAuth) (upstream.FetchResult, error) {
	scheme := "http://"
	if auth.HTTPS {
		scheme = "https://"
	}
	// An empty auth.Host means that the auth-url uses the host of the client's request.
	host := cmp.Or(auth.Host, x.variableValue("host"))
	serverURL := scheme + host

	pool, err := x.serverPool(upstream.Server{URL: serverURL, HostIsFromRequest: auth.Host == "", VerifyTLS: true})
	if err != nil {
		return upstream.FetchResult{}, err
	}

	req := newAuthRequest(x, auth)
	req.Host = cmp.Or(req.Host, host)
	var key upstream.CacheKey
	if auth.Cache != nil {
		key = authCacheKey(x, serverURL, auth.Cache)
	}
	// Expanding the variables in the request and the cache key may have exceeded the size limit.
	if x.expander.LimitExceeded() {
		return upstream.FetchResult{}, errExpansionTooLong
	}

	if auth.Cache != nil {
		return x.chain.authCache.Fetch(x.ctx, pool, req, key)
	}
	return pool.Fetch(x.ctx, req, 0)
}

// newAuthRequest builds the subrequest for the auth server. It has no body, and carries the client's headers and the
// ones that ingress-nginx adds.
func newAuthRequest(x *exchange, auth *model.ExternalAuth) *message.Request {
	req := &message.Request{Method: cmp.Or(auth.Method, http.MethodGet), Header: slices.Clone(x.in.Header)}
	target := x.expandTemplate(auth.Path)
	req.SetTarget(table.EscapeArgument(target, "#"))

	req.Header.DelHopByHop()
	x.copyProxyAuthorization(&req.Header)
	req.Header = slices.DeleteFunc(req.Header, func(f message.Field) bool {
		// Drop X-Forwarded-*. Otherwise a client could pass some auth servers with a public path in X-Forwarded-Uri.
		return x.shouldStripHeader(f.Name) || strings.HasPrefix(normalizeHeaderName(f.Name), "x-forwarded-")
	})

	req.Header.Set("X-Original-URL", x.scheme+"://"+x.in.Host+x.requestURI())
	req.Header.Set("X-Original-Method", x.in.Method)
	req.Header.Set("X-Original-URI", x.requestURI())
	req.Header.Set("X-Real-IP", x.clientIP)
	req.Header.Set("X-Forwarded-For", x.forwardedFor())
	req.Header.Set("X-Scheme", x.scheme)
	req.Header.Set("X-Auth-Request-Redirect", x.requestURI())
	req.Header.Set("X-Request-ID", x.requestID())
	if len(auth.RequestRedirect) > 0 {
		req.Header.Set("X-Auth-Request-Redirect", x.expandTemplate(auth.RequestRedirect))
	}
	x.setClientCertHeaders(&req.Header)
	if x.nginxClass != nil {
		applyNginxAuthHeaders(x, auth, req)
	}

	for _, header := range auth.RequestHeaders {
		value := x.expandTemplate(header.Value)
		if strings.EqualFold(header.Name, "Host") {
			req.Host = value
		} else {
			setOrDeleteHeader(&req.Header, header.Name, value)
		}
	}

	// Set the loop tokens last, so that no configured header can replace them.
	req.Header.Del(loopTokenHeader)
	x.addLoopToken(&req.Header)
	return req
}

// applyNginxAuthHeaders adjusts the auth subrequest of an ingress-nginx class, so that the auth server sees the same
// headers as it did from ingress-nginx.
func applyNginxAuthHeaders(x *exchange, auth *model.ExternalAuth, req *message.Request) {
	req.Header.Set("X-Sent-From", "nginx-ingress-controller")

	// Strip the port. A colon inside brackets belongs to an IPv6 address.
	colon := strings.LastIndexByte(auth.Host, ':')
	if colon > strings.LastIndexByte(auth.Host, ']') {
		req.Host = auth.Host[:colon]
	}

	// ingress-nginx sends these two headers only if the auth-method annotation is set.
	if auth.Method == "" {
		req.Header.Del("X-Original-URI")
		req.Header.Del("X-Scheme")
	}
	if x.host != x.in.Host { // x.host came from a downstream proxy's X-Forwarded-Host
		req.Header.Set("X-Forwarded-Host", x.host)
	}
	if x.nginxClass.TrustedProxies.NoRequestID {
		setOrDeleteHeader(&req.Header, "X-Request-ID", x.in.Header.Get("X-Request-ID"))
	}
}

// copyProxyAuthorization adds the client's Proxy-Authorization header to h. The header is hop-by-hop, but the auth
// server needs it because it decides on behalf of this proxy.
func (x *exchange) copyProxyAuthorization(h *message.Header) {
	if credentials, ok := x.in.Header.Lookup("Proxy-Authorization"); ok {
		h.Add("Proxy-Authorization", credentials)
	}
}

// copyAuthHeaders copies the configured headers from the auth server's response to h. auth may be nil.
func (x *exchange) copyAuthHeaders(h *message.Header, auth *model.ExternalAuth) {
	if auth == nil {
		return
	}

	// An ExternalAuth filter of a Gateway API route that lists no headers copies all of them.
	names := slices.Clip(auth.ResponseHeaders)
	if auth.Filter != nil && len(names) == 0 {
		for _, field := range x.authResponseHeader {
			if !authResponseOnlyHeaders.Has(field.Name) {
				names = append(names, field.Name)
			}
		}
	}

	if auth.Filter == nil {
		removeHeaderAliases(h, names)
		x.addJoinedAuthHeaders(h, names)
	} else {
		replaceWithAuthHeaders(h, x.authResponseHeader, names)
	}
}

// removeHeaderAliases removes the client's own values for the named headers, including spellings such as X_User for
// X-User.
func removeHeaderAliases(h *message.Header, names []string) {
	*h = slices.DeleteFunc(*h, func(f message.Field) bool {
		isAlias := func(name string) bool { return isHeaderAlias(name, f.Name) }
		return !f.Is(loopTokenHeader) && slices.ContainsFunc(names, isAlias)
	})
}

// addJoinedAuthHeaders adds the named headers of the auth response to h, except Host. It joins repeated headers into
// one line, because ingress-nginx does so and many backends read only one line.
func (x *exchange) addJoinedAuthHeaders(h *message.Header, names []string) {
	for i, name := range names {
		field := message.Field{Name: name, Value: x.authResponseHeader.Join(name)}
		if field.Is("Cookie") && x.nginxClass == nil {
			// Join cookies with semicolons, or they would merge into one. An ingress-nginx class keeps nginx's commas.
			field.Value = x.authResponseHeader.JoinWith(name, "; ")
		}

		if field.Value != "" && !field.Is("Host") && !slices.ContainsFunc(names[:i], field.Is) {
			*h = append(*h, field)
		}
	}
}

// replaceWithAuthHeaders replaces the named headers of h with those in the response to an ExternalAuth filter, line by
// line, except control headers such as Host. It also removes the headers that the response asks to remove.
func replaceWithAuthHeaders(h *message.Header, response message.Header, names []string) {
	toRemove := slices.Clip(names)
	for list := range response.Values(envoyRemoveHeader) {
		listed := strings.Fields(strings.ReplaceAll(list, ",", " "))
		toRemove = append(toRemove, listed...)
	}
	removeHeaderAliases(h, toRemove)

	for _, field := range response {
		i := slices.IndexFunc(names, field.Is)
		if i >= 0 && !model.IsControlHeader(field.Name) {
			h.Add(names[i], field.Value)
		}
	}
}
