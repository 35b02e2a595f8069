package filter

import (
	"errors"
	"net/http"
	"slices"
	"strconv"

	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
	"minato/internal/sys/connlimit"
)

// handleBackendError answers when there is no response of a backend.
func (x *exchange) handleBackendError(err error) bool {
	defer x.logDebug("ingress: request failed", err)

	x.response.CloseConn = errors.Is(err, message.ErrUnexpectedUpgrade) // the client may believe that it has switched, too
	switch failure := x.upload.bodyError(); {
	case failure != nil && x.out.Body.Stream != nil: // the request of serveErrorPage has no body
		return x.rejectBody(failure)
	case x.ctx.Err() != nil:
		return x.dropConnection(0) // nobody is there to read an answer
	case errors.Is(err, connlimit.ErrBudgetExhausted):
		return x.rejectOverloaded()
	case !errors.Is(err, upstream.ErrNoBackend):
		x.reportFailure(x.pool.DisplayName(), err)
	}

	switch {
	case x.errorPageStatus != 0:
		return x.reject(x.errorPageStatus, "The backend has failed, and so has the default backend.")
	case errors.Is(err, upstream.ErrNoBackend) && x.nginxClass != nil && x.rule.Default &&
		x.rule.FirstPool().Service == x.nginxClass.Flags.DefaultBackend:
		return x.reject(http.StatusNotFound, noRuleMessage)
	case errors.Is(err, upstream.ErrNoBackend):
		return x.reject(http.StatusServiceUnavailable, "The Service behind this address has no backend that is ready.")
	case upstream.IsTimeout(err):
		return x.reject(http.StatusGatewayTimeout, "The backend did not answer in time.")
	}
	return x.reject(http.StatusBadGateway, "The backend could not be reached, or its answer was not HTTP.")
}

// serveErrorPage lets the default backend of a rule answer errors. As in ingress-nginx, it gets the path "/". Only in a
// class that was taken over does it get the query, the method and a buffered body too. It is asked only once.
func serveErrorPage(x *exchange) {
	if x.source == fromPolicy || x.errorPageStatus != 0 || !slices.Contains(x.policy.CustomErrors, x.response.Status) ||
		(x.source == fromBackend && x.policy.PassBackendErrors) {
		return
	}

	pool := x.routes.Pools.Get(x.rule.ErrorPool.OrZero())
	if !pool.Ready() {
		if x.nginxClass != nil && x.policy.DefaultBackend.Service == "" { // ingress-nginx has a default backend of its own
			x.reject(http.StatusNotFound, "There is no page for this error.")
		}
		return
	}

	before := x.response.Header.Clone()
	last := x.response.CloseConn
	x.pool = pool
	x.errorPageStatus = x.response.Status

	// An upload goes on until the exchange ends: net/http would take a read that is cut short for the end of the client.
	method := http.MethodGet
	body := message.Body{}
	repeats := x.nginxClass != nil && (x.in.Body.Stream == nil || (x.out.Body.Length > 0 && x.out.Body.IsBuffered()))
	if repeats {
		method = x.in.Method
		body = x.out.Body
	}

	x.out = message.Request{Method: method, Path: "/", Header: x.out.Header, Body: body}
	if x.nginxClass != nil {
		x.out.Query = x.in.Query
	}

	buildBackendHeader(x)
	x.out.Upgrade = ""
	if !repeats {
		x.out.Header.Del("Content-Type")
	}

	forwardToBackend(x)
	x.response.CloseConn = last
	for challenge := range before.Values("WWW-Authenticate") { // without it, a browser asks for no password
		x.response.Header.Add("WWW-Authenticate", challenge)
	}
}

// redirectOnError sends the client elsewhere in place of an error of the proxy itself, as error_page does.
func redirectOnError(x *exchange) {
	if len(x.policy.ErrorRedirects) == 0 {
		return
	}
	a := x.policy.StaticResponse
	bare := x.source == fromPolicy && a != nil && a.Body.String() == ""
	to := x.policy.ErrorRedirects[x.response.Status]
	if to != nil && (x.source == fromProxyError || bare) && !x.dropped &&
		!slices.Contains(x.policy.CustomErrors, x.response.Status) {
		x.redirect(to.Status, x.expandRedirectURL(to.Location))
	}
}

// setErrorPageHeaders tells the default backend which request has failed, with the headers of ingress-nginx.
func (x *exchange) setErrorPageHeaders() {
	for _, f := range [...][2]string{
		{"X-Code", strconv.Itoa(x.errorPageStatus)}, {"X-Format", x.in.Header.Get("Accept")}, {"X-Original-URI", x.requestURI()},
		{"X-Namespace", x.variableValue("namespace")}, {"X-Ingress-Name", x.variableValue("ingress_name")},
		{"X-Service-Name", x.variableValue("service_name")}, {"X-Service-Port", x.variableValue("service_port")},
	} {
		setOrDeleteHeader(&x.out.Header, f[0], f[1])
	}
}
