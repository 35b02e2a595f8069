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

// checkExternal asks the server of auth-url. Only a status from 200 to 299 lets the request in.
func checkExternal(x *exchange, e *model.ExternalAuth) *denial {
	answer, err := askExternal(x, e)
	status := answer.Status
	header := answer.Header
	x.authHeader = header
	switch {
	case status >= 200 && status < 300:
		return nil
	case status == http.StatusUnauthorized:
		return &denial{status, "This address needs authentication.", slices.Collect(header.Values("WWW-Authenticate"))}
	case status == http.StatusForbidden:
		return &denial{status: status, text: "The server for authentication has refused this request."}
	}
	return x.authFailure(answer, err)
}

// authFailure is for a server that has not decided about the request.
func (x *exchange) authFailure(answer upstream.FetchResult, err error) *denial {
	text := "The server for authentication did not answer."
	if err == nil {
		text = "The server for authentication has failed."
		err = upstream.StatusError(answer.Status)
	}
	x.debug("ingress: authentication failed", err)
	x.reportFailure("the server for authentication", err)
	return &denial{status: http.StatusInternalServerError, text: text}
}

func askExternal(x *exchange, e *model.ExternalAuth) (upstream.FetchResult, error) {
	server := "http://"
	if e.HTTPS {
		server = "https://"
	}

	host := cmp.Or(e.Host, x.value("host"))
	server += host
	pool, err := x.poolOf(upstream.Server{URL: server, IsRequestHost: e.Host == "", VerifyTLS: true})
	if err != nil {
		return upstream.FetchResult{}, err
	}

	r := authRequest(x, e)
	r.Host = cmp.Or(r.Host, host)
	var key upstream.CacheKey
	if e.Cache != nil {
		key = authCacheKey(x, server, e.Cache)
	}

	switch {
	case x.texts.LimitExceeded():
		return upstream.FetchResult{}, errTooLong
	case e.Cache != nil:
		return x.chain.answers.Fetch(x.ctx, pool, r, key)
	}
	return pool.Fetch(x.ctx, r, 0)
}

// authRequest returns the head of the request, with the headers that ingress-nginx adds.
func authRequest(x *exchange, e *model.ExternalAuth) *message.Request {
	r := &message.Request{Method: cmp.Or(e.Method, http.MethodGet), Header: slices.Clone(x.in.Header)}
	r.SetTarget(table.EscapeArgument(x.expand(e.Path), "#"))
	r.Header.DelHopByHop()
	x.keepProxyPassword(&r.Header)
	r.Header = slices.DeleteFunc(r.Header, func(f message.Field) bool {
		// Some servers let in whoever writes a public path into X-Forwarded-Uri.
		return x.withholds(f.Name) || strings.HasPrefix(strings.ToLower(dashes.Replace(f.Name)), "x-forwarded-")
	})

	for _, f := range [...][2]string{
		{"X-Original-URL", x.scheme + "://" + x.in.Host + x.uri()}, {"X-Original-Method", x.in.Method},
		{"X-Original-URI", x.uri()}, {"X-Real-IP", x.client}, {"X-Forwarded-For", x.forwardedFor()},
		{"X-Scheme", x.scheme}, {"X-Auth-Request-Redirect", x.uri()}, {"X-Request-ID", x.requestID()},
	} {
		r.Header.Set(f[0], f[1])
	}

	if len(e.RequestRedirect) > 0 {
		r.Header.Set("X-Auth-Request-Redirect", x.expand(e.RequestRedirect))
	}

	x.describeCertificate(&r.Header)
	if x.class != nil {
		askAsNginx(x, e, r)
	}

	for _, h := range e.RequestHeaders {
		value := x.expand(h.Value)
		if strings.EqualFold(h.Name, "Host") {
			r.Host = value
		} else {
			replace(&r.Header, h.Name, value)
		}
	}

	r.Header.Del(passesHeader)
	x.addPass(&r.Header)
	return r
}

// askAsNginx removes the differences from ingress-nginx that a server could notice, for a class that was taken over.
func askAsNginx(x *exchange, e *model.ExternalAuth, r *message.Request) {
	r.Header.Set("X-Sent-From", "nginx-ingress-controller")
	if colon := strings.LastIndexByte(e.Host, ':'); colon > strings.LastIndexByte(e.Host, ']') {
		r.Host = e.Host[:colon]
	}
	if e.Method == "" {
		r.Header.Del("X-Original-URI")
		r.Header.Del("X-Scheme")
	}
	if x.host != x.in.Host { // the class believes a proxy in front
		r.Header.Set("X-Forwarded-Host", x.host)
	}
	if x.class.TrustedProxies.NoRequestID {
		replace(&r.Header, "X-Request-ID", x.in.Header.Get("X-Request-ID"))
	}
}

// keepProxyPassword adds a header that ends at this proxy, because the server decides for it.
func (x *exchange) keepProxyPassword(h *message.Header) {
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
			if !aboutTheAnswer.Has(f.Name) {
				names = append(names, f.Name)
			}
		}
	}

	// A value of the client's would be a lie, in any spelling: see unforwarded.
	removed := slices.Clip(names)
	if e.Filter != nil {
		for list := range x.authHeader.Values(headersToRemove) {
			removed = append(removed, strings.Fields(strings.ReplaceAll(list, ",", " "))...)
		}
	}

	x.out.Header = slices.DeleteFunc(x.out.Header, func(f message.Field) bool {
		return !f.Is(passesHeader) &&
			slices.ContainsFunc(removed, func(name string) bool { return sameToBackends(name, f.Name) })
	})
	if e.Filter == nil { // ingress-nginx joins repeated lines, and many backends read only one
		for i, name := range names {
			f := message.Field{Name: name, Value: x.authHeader.Join(name)}
			if f.Is("Cookie") && x.class == nil { // the commas of ingress-nginx make one cookie of them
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

// aboutTheAnswer are headers that would change the meaning of the client's request.
var aboutTheAnswer = message.NewNameSet("Content-Type", "Content-Encoding", "Date", "Trailer", passesHeader,
	headersToRemove)

// headersToRemove is how a server that was written for Envoy keeps a password from the backend.
const headersToRemove = "X-Envoy-Auth-Headers-To-Remove"
