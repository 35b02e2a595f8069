package filter

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

// checkExternal asks the server of auth-url. Only a status from 200 to 299 lets the request in.
func checkExternal(x *exchange, e *model.ExternalAuth) *denial {
	server := "http://"
	if e.HTTPS {
		server = "https://"
	}
	status, header, err := x.chain.auth.Ask(x.ctx, server+cmp.Or(e.Host, x.value("host")), authRequest(x, e))
	if err != nil {
		x.debug("ingress: authentication failed", err)
		return &denial{status: http.StatusInternalServerError, text: "The server for authentication did not answer."}
	}
	x.authHeader = header
	switch {
	case status >= 200 && status < 300:
		return nil
	case status == http.StatusUnauthorized:
		return &denial{status, "This address needs authentication.", slices.Collect(header.Values("WWW-Authenticate"))}
	case status == http.StatusForbidden:
		return &denial{status: status, text: "The server for authentication has refused this request."}
	}
	x.debug("ingress: authentication failed", fmt.Errorf("the server answered with status %d", status))
	return &denial{status: http.StatusInternalServerError, text: "The server for authentication has failed."}
}

// authRequest returns the head of the request, with the headers that ingress-nginx adds.
func authRequest(x *exchange, e *model.ExternalAuth) *message.Request {
	r := &message.Request{Method: cmp.Or(e.Method, http.MethodGet), Header: slices.Clone(x.in.Header)}
	r.SetTarget(e.Path.Expand(x.variable))
	r.Header.DelHopByHop()
	if password, has := x.in.Header.Lookup("Proxy-Authorization"); has { // the server decides for this proxy
		r.Header.Add("Proxy-Authorization", password)
	}
	r.Header = slices.DeleteFunc(r.Header, func(f message.Field) bool {
		// Some servers let in whoever writes a public path into X-Forwarded-Uri.
		return unforwarded(f.Name) || strings.HasPrefix(strings.ToLower(f.Name), "x-forwarded-")
	})
	for _, f := range [...][2]string{
		{"X-Original-URL", x.scheme + "://" + x.in.Host + x.uri()}, {"X-Original-Method", x.in.Method},
		{"X-Original-URI", x.uri()}, {"X-Real-IP", x.client}, {"X-Forwarded-For", x.client}, {"X-Scheme", x.scheme},
		{"X-Auth-Request-Redirect", x.uri()},
	} {
		r.Header.Set(f[0], f[1])
	}
	if len(e.Redirect) > 0 {
		r.Header.Set("X-Auth-Request-Redirect", e.Redirect.Expand(x.variable))
	}
	x.describeCertificate(&r.Header)
	for _, h := range e.Set {
		r.Header.Set(h.Name, h.Value.Expand(x.variable))
	}
	r.Header.Del(passesHeader)
	x.addPass(&r.Header)
	return r
}
