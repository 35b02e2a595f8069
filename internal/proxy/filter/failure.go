package filter

import (
	"errors"
	"net/http"
	"slices"
	"strconv"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/upstream"
	"minato/internal/sys/connlimit"
)

// handleBackendError reports a failed backend request to the operator, and chooses the error response for the client.
func (x *exchange) handleBackendError(err error) bool {
	defer x.logDebug("ingress: request failed", err)

	// If the backend switched protocols unasked, close the client's connection: the client may assume a switch too.
	x.response.CloseConn = errors.Is(err, message.ErrUnexpectedUpgrade)

	// First handle the failures that are not the backend's fault.
	bodyErr := x.upload.bodyError()
	switch {
	case bodyErr != nil && x.out.Body.Stream != nil: // reading the client's body failed while it was being forwarded
		return x.rejectBody(bodyErr)
	case x.ctx.Err() != nil: // the client is gone
		return x.dropConnection(model.CauseClientGone, 0)
	case errors.Is(err, connlimit.ErrBudgetExhausted):
		return x.rejectOverloaded()
	}

	noBackend := errors.Is(err, upstream.ErrNoBackend)
	if !noBackend {
		x.reportFailure(x.pool.DisplayName(), err)
	}

	cause := upstream.DescribeFailure(err).Cause
	switch {
	case x.errorPageStatus != 0: // the request for an error page has failed, so keep the original status
		return x.reject(cause, x.errorPageStatus, "The backend has failed, and so has the default backend.")
	case noBackend && x.usesClassDefaultBackend():
		return x.reject(model.CauseNoRoute, http.StatusNotFound, noRuleMessage)
	case noBackend:
		return x.reject(cause, http.StatusServiceUnavailable, "The Service behind this address has no backend that is ready.")
	case upstream.IsTimeout(err):
		return x.reject(cause, http.StatusGatewayTimeout, "The backend did not answer in time.")
	case errors.Is(err, upstream.ErrAccelRedirect):
		return x.reject(cause, http.StatusBadGateway, "The backend's answer is not supported.")
	}
	return x.reject(cause, http.StatusBadGateway, "The backend could not be reached, or its answer was not HTTP.")
}

// causeOutsideServer returns the cause of a failed call if the client or the proxy is responsible, and "" if the server
// that was called is.
func (x *exchange) causeOutsideServer(err error) model.ResponseCause {
	switch {
	case x.ctx.Err() != nil:
		return model.CauseClientGone
	case errors.Is(err, connlimit.ErrBudgetExhausted):
		return x.causeOfOverload()
	}
	return ""
}

// isServerError reports whether a backend's status means that it has failed. 501 and 505 only reject the client's
// method or protocol.
func isServerError(status int) bool {
	return status >= http.StatusInternalServerError && status != http.StatusNotImplemented &&
		status != http.StatusHTTPVersionNotSupported
}

// usesClassDefaultBackend reports whether the request was routed to the default backend of its ingress-nginx class.
func (x *exchange) usesClassDefaultBackend() bool {
	return x.nginxClass != nil && x.rule.IsDefault && x.rule.FirstPool().Service == x.nginxClass.Flags.DefaultBackend
}

// serveErrorPage replaces a response whose status is in custom-http-errors with a page from the rule's default backend.
// That backend is called at most once per request.
func serveErrorPage(x *exchange) {
	if x.responseSource == fromPolicy || x.errorPageStatus != 0 ||
		!slices.Contains(x.policy.CustomErrors, x.response.Status) {
		return
	}
	if x.responseSource == fromBackend && x.policy.PassBackendErrors {
		return
	}

	pool := x.routes.Pools.Get(x.rule.ErrorPool.OrZero())
	if !pool.Ready() {
		if x.nginxClass != nil && x.policy.DefaultBackend.Service == "" {
			// Imitate the built-in default backend of ingress-nginx.
			x.reject(model.CauseConfigured, http.StatusNotFound, "There is no page for this error.")
		}
		return
	}

	// Send a second request, to the default backend. Its response replaces the current one.
	originalHeader := x.response.Header.Clone()
	closeConn := x.response.CloseConn
	x.pool = pool
	x.errorPageStatus = x.response.Status

	originalCause := x.cause
	x.prepareErrorPageRequest()
	forwardToBackend(x)
	if x.cause != originalCause { // the original response was an ordinary one, and only the default backend has failed
		x.backendID = pool.BackendID()
	}

	x.response.CloseConn = closeConn
	// Keep WWW-Authenticate, because a browser does not prompt for a password without it.
	for challenge := range originalHeader.Values("WWW-Authenticate") {
		x.response.Header.Add("WWW-Authenticate", challenge)
	}
}

// prepareErrorPageRequest turns x.out into the request for an error page, which is "GET /". As in ingress-nginx, an
// ingress-nginx class keeps the original query, and also the method and body unless the body is streamed.
//
// A running upload is left open until the exchange ends, because net/http would treat an interrupted read as a
// disconnect of the client.
func (x *exchange) prepareErrorPageRequest() {
	method := http.MethodGet
	var body message.Body
	keepMethodAndBody := x.nginxClass != nil &&
		(x.in.Body.Stream == nil || (x.out.Body.Length > 0 && x.out.Body.IsBuffered()))
	if keepMethodAndBody {
		method = x.in.Method
		body = x.out.Body
	}

	x.out = message.Request{Method: method, Path: "/", Header: x.out.Header, Body: body}
	if x.nginxClass != nil {
		x.out.Query = x.in.Query
	}

	buildBackendHeader(x)
	x.out.Upgrade = ""
	if !keepMethodAndBody {
		x.out.Header.Del("Content-Type")
	}
}

// redirectOnError replaces an error that the proxy generated with a redirect, like nginx's error_page directive.
func redirectOnError(x *exchange) {
	if len(x.policy.ErrorRedirects) == 0 {
		return
	}

	// A configured response without a body, such as a snippet's "return 403", also counts as an error.
	static := x.policy.StaticResponse
	isEmptyStaticResponse := x.responseSource == fromPolicy && static != nil && static.Body.String() == ""
	if x.responseSource != fromProxyError && !isEmptyStaticResponse {
		return
	}

	target := x.policy.ErrorRedirects[x.response.Status]
	if target == nil || x.closeWithoutResponse || slices.Contains(x.policy.CustomErrors, x.response.Status) {
		return
	}
	x.redirect(target.Status, x.expandRedirectURL(target.Location))
}

// setErrorPageHeaders sets the ingress-nginx headers that tell the default backend which request has failed.
func (x *exchange) setErrorPageHeaders() {
	h := &x.out.Header
	setOrDeleteHeader(h, "X-Code", strconv.Itoa(x.errorPageStatus))
	setOrDeleteHeader(h, "X-Format", x.in.Header.Get("Accept"))
	setOrDeleteHeader(h, "X-Original-URI", x.requestURI())
	setOrDeleteHeader(h, "X-Namespace", x.variableValue("namespace"))
	setOrDeleteHeader(h, "X-Ingress-Name", x.variableValue("ingress_name"))
	setOrDeleteHeader(h, "X-Service-Name", x.variableValue("service_name"))
	setOrDeleteHeader(h, "X-Service-Port", x.variableValue("service_port"))
}
