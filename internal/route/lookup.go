package route

import "minato/internal/route/table"

// Lookup finds the rule for a request. If the request's host uses TLS passthrough, the result is Misdirected (421),
// because the request should never have reached the proxy's HTTP server. Browsers cause this when they reuse another
// host's connection whose certificate also covers this host.
func (p *Plan) Lookup(req table.Request, vars table.Variables) table.Result {
	if p.PassthroughRule(req.Port, req.Host) != nil {
		return table.Result{Misdirected: true}
	}

	result := p.table.Lookup(req, vars)
	if result.Rule != nil && p.upcoming != nil {
		next := p.upcoming.table.Lookup(req, vars)
		result.Rule = interimRule(result.Rule, next.Rule)
		if result.Rule != nil {
			result.AdoptGuards(next)
		}
		result.TLSSettings = interimTLSSettings(result.TLSSettings, next.TLSSettings)
	}
	return result
}

// ListenerAuth returns the checks that a request to a Gateway must pass before Lookup. During an update, a listener
// that gains ExternalAuth has it at once, and any other keeps its checks.
func (p *Plan) ListenerAuth(req table.Request) []table.ListenerAuth {
	checks := p.Port(req.Port).ListenerAuth(req)
	if len(checks) == 0 && p.upcoming != nil {
		return p.upcoming.Port(req.Port).ListenerAuth(req)
	}
	return checks
}

// PassthroughRule returns the TLS passthrough rule for a server name, or nil if the proxy terminates TLS.
func (p *Plan) PassthroughRule(port uint16, sni string) *table.Rule {
	rule := p.Port(port).PassthroughRule(sni)
	if rule != nil && p.upcoming != nil {
		return interimPassthroughRule(rule, p.upcoming.Port(port).Host(sni))
	}
	return rule
}

// Port returns a port of the route table, or nil if there is none. Use it only for certificates and host names. Get
// rules from Lookup and PassthroughRule instead, because only those apply new access control during an update.
func (p *Plan) Port(number uint16) *table.Port { return p.table.Port(number) }

// PortChanges calls changed for every port that was added, modified or removed since an older plan. A removed port is
// passed as nil.
func (p *Plan) PortChanges(older *Plan, changed func(number uint16, port *table.Port)) {
	p.table.ForEachChange(older.table, changed)
}
