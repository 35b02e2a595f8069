package filter

import (
	"context"
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
	"minato/internal/route/table"
	panics "minato/internal/sys/guard"
)

// A tunnel or a stream of events may never end, so no further request would ever meet new access control. After a
// change of the routes, the proxy therefore checks the original request again, and ends it if it is now refused.

// admission is a request with the checks that it has passed.
type admission struct {
	request      *message.Request
	requestID    string // a login may have been asked with it
	clientAddr   netip.Addr
	listenerAuth []table.ListenerAuth
	rules        []*table.Rule // the request's rule and its guards
}

// recordAdmission copies the request, unless it has done so before. It must be called before a snippet changes the
// request's headers.
func (x *exchange) recordAdmission() {
	if x.admission != nil {
		return
	}

	x.admission = &admission{
		request:      x.in.CloneHead(),
		requestID:    strings.Clone(x.cachedRequestID),
		clientAddr:   x.clientAddr,
		listenerAuth: x.listenerAuth,
		rules:        x.allRules(),
	}
}

func (x *exchange) allRules() []*table.Rule {
	rules := []*table.Rule{x.rule}
	for _, g := range x.guards {
		rules = append(rules, g.rule)
	}
	return rules
}

// recheck runs check in an exchange that sends no response, and reports whether the request has passed.
func (c *Chain) recheck(ctx context.Context, in *message.Request, check func(*exchange) (refused bool)) bool {
	x := newExchange(c)
	x.setRequest(ctx, in)

	refused := true
	if failure := panics.Run(func() { refused = identifyClient(x) || check(x) }); failure != nil {
		c.Log.Error("ingress: cannot check an open connection, so it is closed", "error", failure)
	}
	return !refused
}

// refuse reports whether the current routes refuse the admitted request, which x must hold.
func (a *admission) refuse(x *exchange) bool {
	x.admission = a
	x.cachedRequestID = a.requestID
	if checkSyntax(x) || findRule(x) || requireTLSForClientCert(x) || redirectToHTTPS(x) {
		return true
	}

	isAnsweredByProxy := x.policy.StaticResponse != nil || x.policy.Redirect != nil
	hasLostItsPath := x.rule.IsDefault && (!a.rules[0].IsDefault || x.rule.IsDefaultWithoutBackend())
	if isAnsweredByProxy || hasLostItsPath || x.checkAllRules(a.refuseAccess) {
		return true
	}

	// The next check then need not verify the password again.
	a.clientAddr = x.clientAddr
	a.rules = x.allRules()
	return false
}

// refuseAccess applies the access control of x.rule, unless the request has passed it before. No auth server is asked,
// because it would see a request that no client has sent. A client whose login has changed must connect again.
func (a *admission) refuseAccess(x *exchange) bool {
	access := x.rule.Policy.Access
	switch {
	case x.rule.BlocksAll():
		return true
	case access == nil || (a.clientAddr == x.clientAddr && a.hasPassedAccess(x.rule, access)):
		return false
	case access.External == nil:
		return evaluateAccess(x, access) != nil
	}

	isLoggedIn := a.hasPassedAccess(x.rule, &model.AccessControl{External: access.External})
	withoutLogin := *access
	withoutLogin.External = nil
	if !access.SatisfyAny || access.External.Filter != nil {
		return !isLoggedIn || evaluateAccess(x, &withoutLogin) != nil
	}

	onlyLoginAdmits := len(access.Allow) == 0 && access.Basic == nil
	return !isLoggedIn && (onlyLoginAdmits || evaluateAccess(x, &withoutLogin) != nil)
}

// hasPassedAccess reports whether the request has passed access, which is all or a part of that of rule.
func (a *admission) hasPassedAccess(rule *table.Rule, access *model.AccessControl) bool {
	policy := *rule.Policy
	policy.Access = access

	return slices.ContainsFunc(a.rules, func(passed *table.Rule) bool {
		wanted := *rule
		wanted.Policy = &policy
		if sameAuthServer(passed, rule) {
			wanted.AuthPool = passed.AuthPool
		}
		if !passed.AtLeastAsStrict(&wanted) {
			return false
		}
		return access.Basic == nil || reflect.DeepEqual(passed.Policy.Access.Basic, access.Basic) // also the passwords
	})
}

// sameAuthServer is like SameAuthPool, but ignores timeouts and certificates, which change no answer of the server.
func sameAuthServer(a, b *table.Rule) bool {
	poolA, poolB := a.AuthPool.OrZero(), b.AuthPool.OrZero()
	poolA.Upstream = poolB.Upstream
	return poolA == poolB
}

// hasPassedListener reports whether the request has passed all these checks of a listener.
func (a *admission) hasPassedListener(checks []table.ListenerAuth) bool {
	for _, check := range checks {
		isSame := func(passed table.ListenerAuth) bool {
			return reflect.DeepEqual(passed.Settings, check.Settings) && sameAuthServer(passed.Rule, check.Rule)
		}
		if !slices.ContainsFunc(a.listenerAuth, isSame) {
			return false
		}
	}
	return true
}

// openEndedResponse is a body of unknown length, such as server-sent events. It may as well be a download, so its
// request is checked again only after Config.RequestTimeout.
type openEndedResponse struct {
	message.Stream
	x           *exchange
	checkedPlan *route.Plan
}

var errNoLongerAllowed = errors.New("the routes no longer allow this request")

// Read checks after reading, so that it returns no data that has arrived after a change.
func (r *openEndedResponse) Read(p []byte) (int, error) {
	n, err := r.Stream.Read(p)
	if !r.isAllowed() {
		return 0, errNoLongerAllowed
	}
	return n, err
}

func (r *openEndedResponse) isAllowed() bool {
	x := r.x
	plan := x.chain.Routes().Plan
	if plan == r.checkedPlan || time.Since(x.startTime) < x.chain.RequestTimeout() {
		return true
	}

	if !plan.SameTables(r.checkedPlan) {
		x.recordAdmission()
		if x.routeIsDeleted(plan) || !x.chain.recheck(x.ctx, x.admission.request, x.admission.refuse) {
			return false
		}
	}
	r.checkedPlan = plan
	return true
}

// routeIsDeleted reports whether a newer plan lacks the Ingress or route that serves the request.
func (x *exchange) routeIsDeleted(plan *route.Plan) bool {
	return x.routes.Plan.HasIngressOrRoute(x.rule.Source) && !plan.HasIngressOrRoute(x.rule.Source)
}

// refusePassthrough reports whether the current routes refuse a TLS connection that was passed through.
func refusePassthrough(x *exchange) bool {
	rule := findPassthroughRule(x)
	if rule == nil || rule.FailsClosed() || (x.gateway != nil && rule.BlocksAll()) {
		return true
	}
	return rule.Policy.Access != nil && checkClientAddress(x, rule.Policy.Access) != nil
}

// findPassthroughRule returns the current rule for a TLS connection, or nil if its port would no longer accept it.
func findPassthroughRule(x *exchange) *table.Rule {
	conn := x.in.Conn
	port := route.IngressPort(true)
	if x.gateway != nil {
		gatewayPort := LookupGatewayPort(x.routes.Plan, x.gateway, true)
		if gatewayPort == nil || !streamListenerAccepts(gatewayPort.Listener(conn.ServerName), conn) {
			return nil
		}
		port = gatewayPort.Number
	}

	if x.rejectDistrustedProxy(port) {
		return nil
	}
	return x.routes.Plan.PassthroughRule(port, conn.ServerName)
}

// streamListenerAccepts is like listenerAccepts, for a connection that is forwarded as a raw stream.
func streamListenerAccepts(listener *table.Listener, conn *message.Conn) bool {
	if listener == nil || !listener.Spec.Valid {
		return false
	}
	if conn.Session == nil { // the proxy has not terminated TLS
		return listener.Spec.Passthrough
	}
	return !listener.Spec.Passthrough && acceptsHandshake(listener.Spec, conn)
}
