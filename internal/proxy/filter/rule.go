package filter

import (
	"bytes"
	"cmp"
	"net/http"
	"slices"

	"minato/internal/proxy/message"
	"minato/internal/route"
	"minato/internal/route/table"
)

const noRuleMessage = "No Ingress has a rule for this host and path."

// findRule looks the request up in the route table.
func findRule(x *exchange) bool {
	if x.gateway != nil {
		return findGatewayRoute(x)
	}

	q := table.Request{
		Port: route.IngressPort(x.in.Conn.TLS),
		SNI:  x.in.Conn.ServerName,
		Host: table.NormalizeHost(x.in.Host),
		Path: x.path,
	}

	found := x.routes.Plan.Lookup(q, x.variableFunc)
	if found.Misdirected { // browsers use a connection for several hosts if its certificate is for all of them
		x.response.CloseConn = q.SNI == q.Host // the connection is older than the passthrough
		return x.reject(http.StatusMisdirectedRequest, "The backend of this host ends TLS. Open a connection for this host.")
	}
	if found.Security != nil && x.checkHostTLS(q, found.Security) {
		return true
	}
	if found.SnippetRule != nil {
		found = x.rerunSnippets(q, found)
	}

	x.rule = cmp.Or(found.Rule, found.Unmatched)
	if x.rule == nil {
		x.applyProxyConfig(x.routes.Plan.Port(q.Port).Controller)
		return x.reject(http.StatusNotFound, noRuleMessage)
	}
	return x.applyRule(found)
}

// applyRule takes the policy of the rule that was found.
func (x *exchange) applyRule(found table.Result) (answered bool) {
	x.policy, x.requireHTTPS = x.rule.Policy, found.RedirectsToHTTPS()
	if x.gateway == nil {
		x.applyProxyConfig(x.rule.Controller)
	}
	return x.rule.FailsClosed() &&
		x.reject(http.StatusServiceUnavailable, "This address asks for a protection that is not available here.")
}

// findGatewayRoute is findRule at the port of a Gateway.
func findGatewayRoute(x *exchange) bool {
	conn := x.in.Conn
	plan := x.routes.Plan
	port := LookupPort(plan, x.gateway, conn.TLS)
	if port == nil || (conn.TLS && !listenerAccepts(port.Listener(conn.ServerName), conn)) ||
		(conn.TrustsProxyHeader != nil && !conn.TrustsProxyHeader(port.Controller)) {
		x.response.CloseConn = true
		return x.reject(http.StatusMisdirectedRequest, "The listener of this connection has changed. Open a new one.")
	}

	x.applyProxyConfig(port.Controller)
	q := table.Request{Port: port.Number, SNI: conn.ServerName, Host: table.NormalizeHost(x.in.Host), Path: x.path}
	found := plan.Lookup(q, x.variableFunc)
	if found.Misdirected {
		return x.reject(http.StatusMisdirectedRequest, "Another listener has this host. Open a connection for this host.")
	}

	x.rule = found.Rule
	if x.rule == nil {
		return x.reject(http.StatusNotFound, "No route matches this request.")
	}
	return x.applyRule(found)
}

// LookupPort returns the port for which a connection was accepted; nil if its number has another use by now.
func LookupPort(plan *route.Plan, at *message.GatewayPort, secure bool) *table.Port {
	if p := plan.Port(at.Target); p != nil && p.Owner == at.Name && p.Public == at.Public && p.TLS == secure {
		return p
	}
	return nil
}

// listenerAccepts reports whether a listener, which may be nil, would still accept the handshake of a connection.
func listenerAccepts(listener *table.Listener, conn *message.Conn) bool {
	if listener == nil || !listener.Spec.Valid || listener.ForwardsStreams() {
		return false
	}
	if s := conn.Session; !listener.Spec.TLSOptions.Accepts(s.Version, s.CipherSuite, s.Curve) {
		return false
	}
	v := listener.Spec.ClientValidation
	return v == nil || v.Optional ||
		slices.ContainsFunc(v.CAs, func(ca []byte) bool { return bytes.Equal(ca, conn.ClientCA) })
}
