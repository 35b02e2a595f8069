//go:build linux

package nodes

import (
	"context"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/cluster/nodes/ruleeval"
	"minato/internal/sys/nfnl"
)

// findBlockedDNSPort reports firewalls that block other machines' DNS queries to Config.DNSZonePort. minato does not
// open the port itself, because that would expose a port of the user's machine.
func (h *host) findBlockedDNSPort(context.Context) (found []HostProblem, err error) {
	for _, b := range h.boundaries {
		// Skip if the host serves no DNS to other machines, or if they are not meant to reach the cluster.
		if b.dnsZonePort == 0 || (b.hostNode == nil && !b.lanAccess) {
			continue
		}

		// Queries arrive on the uplink or, with a Host node, on the link with the node's address.
		query := ruleeval.Packet{Hook: nfnl.Input, Port: b.dnsZonePort}
		lan := h.uplink(b.isIPv6())
		if b.hostNode != nil {
			query.Src = b.NodeCIDR
			query.Dst = singleIPPrefix(b.hostNode.addr)
			if lan, err = h.linkByAddr(b.hostNode.addr); err != nil {
				return nil, err
			}
		}

		if lan == nil {
			continue
		}

		query.In = toEvalLink(lan)
		chains, err := h.foreignChains(b)
		if err != nil {
			return nil, err
		}

		for _, ch := range slices.DeleteFunc(chains, func(ch nfnl.Chain) bool { return ch.Hook != nfnl.Input }) {
			f, err := checkDNSPortInChain(h.nft, b, ch, query)
			if err != nil {
				return nil, err
			}
			if f.Text != "" && !slices.Contains(found, f) {
				found = append(found, f)
			}
		}
	}
	return found, nil
}

// checkDNSPortInChain returns a problem if a chain drops DNS queries over UDP, or the zero value. The fix opens TCP
// too, which clients need for long responses.
func checkDNSPortInChain(conn *nfnl.Conn, b boundary, ch nfnl.Chain, query ruleeval.Packet) (HostProblem, error) {
	query.Protocol = unix.IPPROTO_UDP
	e := ruleeval.NewEvaluator(conn, b.nftFamily(), ch, query)
	place, err := e.FindDroppingRule(ch)
	if place == "" || err != nil {
		return HostProblem{}, err
	}

	names := []string{fmt.Sprintf("%d/udp", query.Port), fmt.Sprintf("%d/tcp", query.Port)}
	advice, fix := openPortsCommands(b, ch, e.VisitedChains(), names,
		[]trafficMatch{{udpPort: query.Port}, {tcpPort: query.Port}})
	problem := fmt.Sprintf("other machines do not reach the zone of --lan-zone at port %d of this machine", query.Port)
	return HostProblem{IsError: true, Text: formatBlockedMessage(place, ch, problem, advice, fix)}, nil
}
