package filter

import (
	"context"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/route"
	"minato/internal/route/table"
	panics "minato/internal/sys/guard"
)

// A tunnel carries no further requests, so nothing would ever apply new access control to it. After each change of the
// routes, the proxy therefore checks the request that opened it again, and closes the tunnel if it is now refused.

// admission is a request for an upgrade, with the checks that it has passed.
type admission struct {
	request      *message.Request
	clientAddr   netip.Addr
	listenerAuth []table.ListenerAuth
	rules        []*table.Rule // the request's rule and its guards
}

// recordAdmission copies the request, before any filter of its rule changes it.
func (x *exchange) recordAdmission() {
	x.admission = &admission{
		request:      x.in.CloneHead(),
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
	x.ctx = ctx
	x.in = in
	x.startTime = time.Now()
	x.routes = c.Routes()
	x.policy = emptyPolicy
	x.gateway = in.Conn.Gateway

	refused := true
	if failure := panics.Run(func() { refused = identifyClient(x) || check(x) }); failure != nil {
		c.Log.Error("ingress: cannot check an open connection, so it is closed", "error", failure)
	}
	return !refused
}

// refuse reports whether the current routes refuse the admitted request, which x must hold.
func (a *admission) refuse(x *exchange) bool {
	x.admission = a
	if checkSyntax(x) || findRule(x) || requireTLSForClientCert(x) || redirectToHTTPS(x) {
		return true
	}

	hasNoBackend := x.policy.StaticResponse != nil || x.policy.Redirect != nil || x.rule.IsDefaultWithoutBackend()
	if hasNoBackend || x.checkAllRules(a.refuseAccess) {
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
	hasPassed := func(passed *table.Rule) bool {
		if a.clientAddr != x.clientAddr || !passed.AtLeastAsStrict(x.rule) {
			return false
		}
		return access.Basic == nil || reflect.DeepEqual(passed.Policy.Access.Basic, access.Basic)
	}

	switch {
	case x.rule.BlocksAll():
		return true
	case !x.rule.RestrictsAccess() || slices.ContainsFunc(a.rules, hasPassed):
		return false
	}
	return access.External != nil || evaluateAccess(x, access) != nil
}

// hasPassed reports whether the request has passed all these checks of a listener.
func (a *admission) hasPassed(checks []table.ListenerAuth) bool {
	for _, check := range checks {
		isSame := func(passed table.ListenerAuth) bool {
			return reflect.DeepEqual(passed.Settings, check.Settings) && passed.Rule.SameAuthPool(check.Rule)
		}
		if !slices.ContainsFunc(a.listenerAuth, isSame) {
			return false
		}
	}
	return true
}

// refusePassthrough reports whether the current routes refuse a TLS connection that was passed through.
func refusePassthrough(x *exchange) bool {
	conn := x.in.Conn
	port := route.IngressPort(true)
	if x.gateway != nil {
		gatewayPort := LookupGatewayPort(x.routes.Plan, x.gateway, true)
		if gatewayPort == nil || !streamListenerAccepts(gatewayPort.Listener(conn.ServerName), conn) {
			return true
		}
		port = gatewayPort.Number
	}

	rule := x.routes.Plan.PassthroughRule(port, conn.ServerName)
	if rule == nil || rule.FailsClosed() {
		return true
	}
	return rule.Policy.Access != nil && checkClientAddress(x, rule.Policy.Access) != nil
}

// streamListenerAccepts is like listenerAccepts, for a connection that is forwarded as a raw stream.
func streamListenerAccepts(listener *table.Listener, conn *message.Conn) bool {
	if listener == nil || !listener.Spec.Valid {
		return false
	}
	return listener.Spec.Passthrough || (conn.Session != nil && acceptsHandshake(listener.Spec, conn))
}
