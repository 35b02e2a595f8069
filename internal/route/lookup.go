package route

import "minato/internal/route/table"

// Lookup finds the rule for a request. A host whose backend terminates TLS is not served on a connection that the proxy
// has terminated: browsers use one connection for all hosts that its certificate is valid for.
func (p *Plan) Lookup(q table.Request, value table.Variables) table.Result {
	if p.PassthroughRule(q.Port, q.Host) != nil {
		return table.Result{Misdirected: true}
	}
	found := p.table.Lookup(q, value)
	if found.Rule != nil && p.next != nil {
		next := p.next.table.Lookup(q, value)
		found.Rule, found.Security = withdrawRule(found.Rule, next.Rule), withdrawSecurity(found.Security, next.Security)
	}
	return found
}

// PassthroughRule returns the rule for TLS connections that go to a backend as they are, by their server name. It
// returns nil if the proxy terminates TLS.
func (p *Plan) PassthroughRule(port uint16, sni string) *table.Rule {
	r := p.Port(port).PassthroughRule(sni)
	if r != nil && p.next != nil {
		return withdrawPassthrough(r, p.next.Port(port).Host(sni))
	}
	return r
}

// Port returns a port of the table, for its certificates and names; nil if there is none. Rules must come from Lookup
// and Passthrough, because only these follow Withdraw.
func (p *Plan) Port(number uint16) *table.Port { return p.table.Port(number) }

// PortChanges calls changed for every port that differs from an older plan. A port that does not exist is nil.
func (p *Plan) PortChanges(older *Plan, changed func(number uint16, port *table.Port)) {
	p.table.Changes(older.table, changed)
}
