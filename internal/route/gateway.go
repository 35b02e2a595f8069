package route

import (
	"minato/internal/model"
	"minato/internal/route/gateway"
	"minato/internal/route/table"
)

// applyGatewayChanges updates p with the changes to Gateways and routes since last. It adds the pools that become used
// or unused to stale.
func (p *Plan) applyGatewayChanges(last *Plan, stale map[table.PoolName]bool) {
	var changes gateway.Changes
	p.gateways, changes = last.gateways.Next(&p.snapshot.GatewayAPI)
	if p.gateways == last.gateways {
		return
	}

	p.poolRefs.adjustForRules(changes.Added, 1, stale)
	p.poolRefs.adjustForRules(changes.Removed, -1, stale)
	p.table = p.gateways.AddPorts(p.table, last.gateways)
}

// GatewayPort returns a port of a Gateway by the number that clients connect to, even if it has no target port yet. It
// returns nil if no valid HTTP, HTTPS or TLS listener has that number.
func (p *Plan) GatewayPort(name model.ObjectName, public uint16) *table.Port {
	return p.gateways.Port(name, public)
}
