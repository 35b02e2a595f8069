package filter

import (
	"net/http"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route/table"
)

// checkListenerAuth applies the ExternalAuth filters of a Gateway's listener in order. It runs before the route is
// chosen, so that routes can match on the headers that the auth servers set, and never on forged ones.
func checkListenerAuth(x *exchange, checks []table.ListenerAuth) (answered bool) {
	if x.admission != nil {
		return !x.admission.hasPassedListener(checks)
	}
	x.listenerAuth = checks

	// Charge the subrequests to the listener's owner. The request is charged again once it has its route.
	x.rule = checks[0].Rule
	answered = acquireBudget(x)
	for i := 0; i < len(checks) && !answered; i++ {
		answered = x.applyListenerAuth(&checks[i])
	}

	x.rule = nil
	if !answered {
		x.releaseBudget()
	}
	return answered
}

func (x *exchange) applyListenerAuth(check *table.ListenerAuth) (answered bool) {
	if check.Rule.AuthPool == nil {
		return x.reject(model.CauseInvalidRoute, http.StatusInternalServerError,
			"The server for authentication is not available.")
	}

	response, answered := x.askAuthServer(check.Settings.Filter, *check.Rule.AuthPool)
	if answered {
		return true
	}
	// The server got the client's path, so status 200 may belong to one of the server's own pages, such as /robots.txt.
	if response.Get(check.IdentityHeader) == "" {
		return x.reject(model.CauseDenied, http.StatusForbidden,
			"The server for authentication has not identified a user for this request.")
	}

	// Clone the header, because the HTTP server owns it.
	names := check.Settings.ResponseHeaders
	header := withoutConnectionOptions(slices.Clone(x.in.Header), names)
	replaceWithAuthHeaders(&header, response, names)
	x.in.Header = header
	x.listenerCookies = slices.AppendSeq(x.listenerCookies, response.Values("Set-Cookie"))
	return false
}

// withoutConnectionOptions removes names from the Connection header of h. A client could otherwise declare the auth
// server's headers hop-by-hop, and so keep them from the backend.
func withoutConnectionOptions(h message.Header, names []string) message.Header {
	isListed := func(option string) bool {
		return slices.ContainsFunc(names, message.Field{Name: strings.Trim(option, " \t")}.Is)
	}
	for i, field := range h {
		if field.Is("Connection") {
			options := slices.DeleteFunc(strings.Split(field.Value, ","), isListed)
			h[i].Value = strings.Join(options, ",")
		}
	}
	return h
}
