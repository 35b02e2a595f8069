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

// activeTables returns the tables that are in force, by node.
func (a *Applier) activeTables() map[*node][]tableLayout {
	a.mu.Lock()
	defer a.mu.Unlock()
	tables := map[*node][]tableLayout{}
	for _, n := range a.nodes {
		if a.plan != nil {
			tables[n] = n.tableLayouts()[:len(n.Families)] // without the fence
		}
	}
	return tables
}

// Denials returns what the nodes have denied lately, in no order. missed names the nodes whose list is incomplete.
func (a *Applier) Denials() (denials []netpol.Denial, incompleteNodes []string) {
	for n, tables := range a.activeTables() {
		complete := true
		for _, l := range tables {
			for _, d := range netpol.Directions() {
				first := len(denials)
				err := n.conn.Elements(l.nftFamily(), l.name, deniedName(d), func() { denials = denials[:first] },
					func(e nfnl.Element) { denials = append(denials, decodeDenial(n.Name, d, e)) })
				complete = complete && err == nil && len(denials)-first < MaxDenials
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

func (a *Applier) annotateDenial(d *netpol.Denial) {
	if m := a.members[d.From]; m != nil {
		d.FromPod = m.Name
	}
	if m := a.members[d.To.Addr()]; m != nil {
		d.ToPod = m.Name
	}

	pod := d.From
	peer := d.To.Addr()
	if d.Direction == netpol.Ingress {
		pod, peer = peer, pod
	}
	if a.plan != nil && !a.plan.Allows(d.Direction, pod, peer, d.Protocol, d.To.Port()) {
		d.Policies = a.plan.IsolatingPolicies(d.Direction, pod)
	}
}

// DeniedPackets returns how many packets a node has denied in each direction, since its tables were made.
func (a *Applier) DeniedPackets(nodeName string) (packets map[netpol.Direction]uint64, err error) {
	packets = map[netpol.Direction]uint64{netpol.Egress: 0, netpol.Ingress: 0}
	for n, tables := range a.activeTables() {
		for i := 0; n.Name == nodeName && i < len(tables); i++ {
			for d := range packets {
				rules, listErr := n.conn.Rules(tables[i].nftFamily(), tables[i].name, deniedName(d))
				for _, r := range rules {
					packets[d] += r.Packets()
				}
				err = errors.Join(err, listErr)
			}
		}
	}
	return packets, err
}
