//go:build linux

package conntrack

import (
	"errors"
	"net/netip"

	"minato/internal/dataplane/nftables"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// destination is the protocol, address and port to which a client sends, before any translation.
type destination struct {
	protocol model.Protocol
	addr     netip.AddrPort
}

// hasDNAT reports whether the destination of a flow was translated.
func hasDNAT(flow *nfnl.Flow) bool { return flow.ReplySrc != flow.Dst }

// frontendDestinations returns the addresses and ports at which clients reach a frontend. The address 0.0.0.0 or ::
// stands for all addresses of the machine.
func frontendDestinations(svc *model.Service, f model.Frontend, node *model.Node) []destination {
	var destinations []destination
	for _, addr := range nftables.FrontendAddrs(svc, f, node) {
		addrPort := netip.AddrPortFrom(addr, f.Addr.Port())
		destinations = append(destinations, destination{protocol: f.Protocol, addr: addrPort})
	}
	return destinations
}

// deleteMatchingFlows looks at the flows to the destinations, and deletes those that isStale selects. It returns their
// number. See findFlows for the other arguments.
func deleteMatchingFlows[V any](c *Cleaner, table Table, destinations map[destination]V,
	hasFrontend func(nftables.Key) bool, isStale func(V, nfnl.Flow) bool) (int, error) {
	var stale []nfnl.Flow
	listErr := findFlows(c.netns, table, destinations, hasFrontend, func(value V, flow nfnl.Flow) {
		if isStale(value, flow) {
			stale = append(stale, flow)
		}
	})

	deleteErr := c.deleteFlows(table, stale)
	return len(stale), errors.Join(listErr, deleteErr)
}

// findFlows calls yield for each flow to one of the destinations, together with that destination's map value. It lists
// conntrack once for each protocol and IP family, however many destinations there are.
//
// A destination with the unspecified address is a NodePort. It matches flows to any address of the machine, unless
// hasFrontend reports that another frontend has that address and port.
func findFlows[V any](ns netns.NS, table Table, destinations map[destination]V, hasFrontend func(nftables.Key) bool,
	yield func(V, nfnl.Flow)) error {
	type listing struct {
		family   nfnl.Family
		protocol model.Protocol
	}
	listings := map[listing]bool{}
	for dst := range destinations {
		listings[listing{family: nfnl.FamilyOf(dst.addr.Addr()), protocol: dst.protocol}] = true
	}

	localAddrs := localAddrCache{ns: ns, isLocalByAddr: map[netip.Addr]bool{}}
	shadowed := map[nftables.Key]bool{} // caches hasFrontend, which may take a lock
	var errs []error
	for l := range listings {
		err := table.Flows(l.family, uint8(l.protocol), func(flow nfnl.Flow) {
			if value, ok := destinations[destination{protocol: l.protocol, addr: flow.Dst}]; ok {
				yield(value, flow)
				return
			}

			// No destination has this exact address, but the flow may go to a NodePort.
			key := nftables.Key{Addr: flow.Dst.Addr(), Protocol: l.protocol, Port: flow.Dst.Port()}
			nodePort := netip.AddrPortFrom(key.WithUnspecifiedAddr().Addr, key.Port)
			value, ok := destinations[destination{protocol: l.protocol, addr: nodePort}]
			if !ok {
				return
			}

			if _, known := shadowed[key]; !known {
				shadowed[key] = hasFrontend(key)
			}
			if !shadowed[key] && localAddrs.isLocal(key.Addr) {
				yield(value, flow)
			}
		})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// deleteFlows deletes flows and counts them in the metrics. It continues after an error.
func (c *Cleaner) deleteFlows(table Table, flows []nfnl.Flow) error {
	var errs []error
	for _, flow := range flows {
		errs = append(errs, table.DeleteFlow(flow))
		c.deletedFlows.WithLabelValues(flow.Family.MetricLabel()).Inc()
	}
	return errors.Join(errs...)
}
