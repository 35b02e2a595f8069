//go:build linux

package kernel

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/sys/nfnl"
)

// activeTables returns the tables that currently enforce policies, by node.
func (a *Applier) activeTables() map[*node][]tableLayout {
	a.mu.Lock()
	defer a.mu.Unlock()

	tables := map[*node][]tableLayout{}
	for _, n := range a.nodes {
		if a.plan != nil {
			tables[n] = n.tableLayouts()[:len(n.Families)] // omit the table that only blocks IPv6; it records no denials
		}
	}
	return tables
}

// Denials returns the recently denied connections of all nodes, in no particular order. incompleteNodes names the nodes
// whose list is full or could not be read.
func (a *Applier) Denials() (denials []netpol.Denial, incompleteNodes []string) {
	for n, tables := range a.activeTables() {
		complete := true
		for _, l := range tables {
			for _, d := range netpol.Directions() {
				// Append each recorded denial. If the kernel interrupts the listing, restart discards the partial result.
				start := len(denials)
				restart := func() { denials = denials[:start] }
				collect := func(e nfnl.Element) { denials = append(denials, decodeDenial(n.Name, d, e)) }
				err := n.conn.Elements(l.nftFamily(), l.name, denialChainName(d), restart, collect)
				if err != nil || len(denials)-start >= MaxDenials {
					complete = false
				}
			}
		}
		if !complete {
			incompleteNodes = append(incompleteNodes, n.Name)
		}
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	for i := range denials {
		a.annotateDenial(&denials[i])
	}
	return denials, incompleteNodes
}

// decodeDenial decodes an element of a denial set. Its key holds the source and destination addresses, followed by the
// protocol and the port in four bytes each.
func decodeDenial(node string, d netpol.Direction, e nfnl.Element) netpol.Denial {
	addrLen := (len(e.Key) - 8) / 2
	from, _ := netip.AddrFromSlice(e.Key[:addrLen])
	to, _ := netip.AddrFromSlice(e.Key[addrLen : 2*addrLen])
	return netpol.Denial{
		Node:       node,
		Direction:  d,
		From:       from,
		Protocol:   model.Protocol(e.Key[2*addrLen]),
		To:         netip.AddrPortFrom(to, binary.BigEndian.Uint16(e.Key[2*addrLen+4:])),
		Packets:    e.Packets,
		TTLSeconds: int(e.ExpiresMS / 1000),
	}
}

// annotateDenial adds the pod names to a denial and, if the connection is still denied, the isolating policies. The
// caller must hold a.mu.
func (a *Applier) annotateDenial(d *netpol.Denial) {
	if m := a.members[d.From]; m != nil {
		d.FromPod = m.Name
	}
	if m := a.members[d.To.Addr()]; m != nil {
		d.ToPod = m.Name
	}

	// The policies that matter are those of the sender for egress, and those of the receiver for ingress.
	pod := d.From
	peer := d.To.Addr()
	if d.Direction == netpol.Ingress {
		pod, peer = peer, pod
	}
	if a.plan != nil && !a.plan.Allows(d.Direction, pod, peer, d.Protocol, d.To.Port()) {
		d.Policies = a.plan.IsolatingPolicies(d.Direction, pod)
	}
}

// DeniedPackets returns the number of packets that a node has denied in each direction since its tables were created.
func (a *Applier) DeniedPackets(nodeName string) (packets map[netpol.Direction]uint64, err error) {
	packets = map[netpol.Direction]uint64{netpol.Egress: 0, netpol.Ingress: 0}
	for n, tables := range a.activeTables() {
		if n.Name != nodeName {
			continue
		}

		for _, table := range tables {
			for d := range packets {
				// The packets are counted by a rule in the denial chain.
				rules, listErr := n.conn.Rules(table.nftFamily(), table.name, denialChainName(d))
				for _, r := range rules {
					packets[d] += r.Packets()
				}
				err = errors.Join(err, listErr)
			}
		}
	}
	return packets, err
}
