package filter

import (
	"bytes"
	"cmp"
	"net/http"
	"slices"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
	"minato/internal/route/table"
)

const noRuleMessage = "No Ingress has a rule for this host and path."

// findRule looks up the rule for the request in the route table, and checks the TLS requirements of its host.
func findRule(x *exchange) bool {
	if x.gateway != nil {
		return findGatewayRoute(x)
	}

	req := table.Request{
		Port: route.IngressPort(x.in.Conn.TLS),
		SNI:  x.in.Conn.ServerName,
		Host: table.NormalizeHost(x.in.Host),
		Path: x.path,
	}
	if x.rejectDistrustedProxy(req.Port) {
		return true
	}
	result := x.routes.Plan.Lookup(req, x.variableFunc)

	// Browsers reuse a connection for every host that its certificate covers. That may include a host with TLS
	// passthrough, which needs a connection of its own.
	if result.Misdirected {
		x.response.CloseConn = req.SNI == req.Host // SNI matches, so passthrough was enabled after the handshake
		return x.reject(model.CauseMisdirected, http.StatusMisdirectedRequest,
			"The backend of this host ends TLS. Open a connection for this host.")
	}
	if result.TLSSettings != nil && x.checkHostTLS(req, result.TLSSettings) {
		return true
	}
	// The lookup has run nginx snippets, which may need the client's real address or certificate.
	if result.SnippetRule != nil {
		result = x.rerunSnippetsIfNeeded(req, result)
	}

	// If no path matches, use the host's Unmatched rule, if any. It runs the host's checks and then responds with 404.
	x.rule = cmp.Or(result.Rule, result.NotFoundRule)
	if x.rule == nil {
		x.applyProxyConfig(x.routes.Plan.Port(req.Port).ProxyConfig)
		return x.reject(model.CauseNoRoute, http.StatusNotFound, noRuleMessage)
	}
	return x.applyRule(result)
}

// applyRule adopts the policy of the matched rule. It responds with 503 if the rule asks for a protection, such as a
// kind of authentication, that minato does not support.
func (x *exchange) applyRule(result table.Result) (answered bool) {
	x.policy = x.rule.Policy
	x.adoptGuards(result.Guards)
	x.requireHTTPS = result.RedirectsToHTTPS()
	if x.gateway == nil {
		x.applyProxyConfig(x.rule.ProxyConfig)
	}

	if x.rule.FailsClosed() {
		return x.reject(model.CauseInvalidRoute, http.StatusServiceUnavailable,
			"This address asks for a protection that is not available here.")
	}
	return false
}

// findGatewayRoute is the variant of findRule for requests that arrive on a Gateway's port.
func findGatewayRoute(x *exchange) bool {
	conn := x.in.Conn
	plan := x.routes.Plan
	// The Gateway may have changed since the connection was accepted, so check that its port would still accept it.
	port := LookupGatewayPort(plan, x.gateway, conn.TLS)
	if port == nil || !portAccepts(port, conn) {
		x.response.CloseConn = true
		return x.reject(model.CauseMisdirected, http.StatusMisdirectedRequest,
			"The listener of this connection has changed. Open a new one.")
	}
	x.applyProxyConfig(port.ProxyConfig)

	req := table.Request{Port: port.Number, SNI: conn.ServerName, Host: table.NormalizeHost(x.in.Host), Path: x.path}
	if checks := plan.ListenerAuth(req); len(checks) > 0 && checkListenerAuth(x, checks) {
		return true
	}

	result := plan.Lookup(req, x.variableFunc)
	if result.Misdirected {
		return x.reject(model.CauseMisdirected, http.StatusMisdirectedRequest,
			"Another listener has this host. Open a connection for this host.")
	}

	x.rule = result.Rule
	if x.rule == nil {
		return x.reject(model.CauseNoRoute, http.StatusNotFound, "No route matches this request.")
	}
	return x.applyRule(result)
}

// LookupGatewayPort returns the plan's entry for the Gateway port on which a connection was accepted. It returns nil if
// that port has since been removed or reassigned, or has switched between TLS and plain text.
func LookupGatewayPort(plan *route.Plan, accepted *message.GatewayPort, useTLS bool) *table.Port {
	port := plan.Port(accepted.ListenPort)
	if port != nil && port.Owner == accepted.Name && port.PublicPort == accepted.PublicPort && port.TLS == useTLS {
		return port
	}
	return nil
}

// portAccepts reports whether an open connection still meets the TLS and PROXY protocol settings of a Gateway port.
func portAccepts(port *table.Port, conn *message.Conn) bool {
	if conn.TLS && !listenerAccepts(port.Listener(conn.ServerName), conn) {
		return false
	}
	return conn.TrustsProxyHeader == nil || conn.TrustsProxyHeader(port.ProxyConfig)
}

// listenerAccepts reports whether listener, which may be nil, would still accept the TLS handshake of an open
// connection.
func listenerAccepts(listener *table.Listener, conn *message.Conn) bool {
	if listener == nil || !listener.Spec.Valid || listener.ForwardsStreams() {
		return false
	}
	return acceptsHandshake(listener.Spec, conn)
}

// acceptsHandshake reports whether a connection's TLS handshake meets the settings of a listener.
func acceptsHandshake(listener *model.Listener, conn *message.Conn) bool {
	session := conn.Session
	if !listener.TLSOptions.Accepts(session.Version, session.CipherSuite, session.Curve) {
		return false
	}

	// If client certificates are required, the CA that verified this client must still be listed.
	validation := listener.ClientValidation
	if validation == nil || validation.Optional {
		return true
	}
	return slices.ContainsFunc(validation.CAs, func(ca []byte) bool { return bytes.Equal(ca, conn.ClientCA) })
}
