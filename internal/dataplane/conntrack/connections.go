//go:build linux

package conntrack

import (
	"errors"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// ListConnections calls yield for each open connection that the node has translated for one of the Services.
// hasFrontend reports whether the kernel has a frontend.
func ListConnections(ns netns.NS, services map[model.ServiceName]*model.Service, node *model.Node,
	hasFrontend func(nftables.Key) bool, yield func(model.Connection)) error {
	conn, err := nfnl.Open(ns)
	if err != nil {
		return err
	}
	defer conn.Close()

	type serviceFrontend struct {
		service  model.ServiceName
		frontend model.Frontend
	}

	// Index the frontends by destination, and ask the kernel only for flows to their ports.
	table := portFilteredTable{Conn: conn, ports: map[uint16]bool{}}
	frontends := map[destination]serviceFrontend{}
	for _, svc := range services {
		for _, frontend := range svc.Frontends {
			table.ports[frontend.Addr.Port()] = true
			for _, dst := range frontendDestinations(svc, frontend, node) {
				frontends[dst] = serviceFrontend{service: svc.Name, frontend: frontend}
			}
		}
	}

	return findFlows(ns, table, frontends, hasFrontend, func(match serviceFrontend, flow nfnl.Flow) {
		if !hasDNAT(&flow) || nfnl.IsClosedState(flow.State) {
			return
		}

		protocol := model.Protocol(flow.Protocol)
		yield(model.Connection{
			Service:          match.service,
			ServiceFrontend:  match.frontend,
			ID:               flow.ID,
			Client:           flow.Src,
			Frontend:         flow.Dst,
			BackendKey:       model.BackendKey{Backend: flow.ReplySrc, Protocol: protocol},
			TranslatedClient: flow.ReplyDst,
			Established:      protocol == model.TCP && flow.State != nfnl.StateSYNSent,
		})
	})
}

// portFilteredTable is a Table that asks the kernel only for TCP flows to certain ports. The kernel then scans all
// flows once for each port, but a scan costs much less than sending every flow to user space.
type portFilteredTable struct {
	*nfnl.Conn
	ports map[uint16]bool
}

// Flows lists the flows to p.ports. It lists all flows if there are too many ports, or if the protocol is not TCP.
func (p portFilteredTable) Flows(family nfnl.Family, protocol uint8, yield func(nfnl.Flow)) (err error) {
	const maxScans = 4
	if len(p.ports) > maxScans || protocol != uint8(model.TCP) {
		return p.Conn.Flows(family, protocol, yield)
	}

	for port := range p.ports {
		err = errors.Join(err, p.FlowsToPort(family, protocol, port, yield))
	}
	return err
}
