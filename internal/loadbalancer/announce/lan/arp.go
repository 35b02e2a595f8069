//go:build linux

package lan

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// arpLink is a link on which ARP is spoken (RFC 826).
type arpLink struct{ *socket }

// arpFilter accepts ARP packets for IPv4 over Ethernet that were broadcast or sent to this link. It drops what the link
// sends itself, and packets to other machines. A packet begins after the Ethernet header.
var arpFilter = []bpf.Instruction{
	bpf.LoadExtension{Num: bpf.ExtType},
	bpf.JumpIf{Cond: bpf.JumpGreaterThan, Val: unix.PACKET_BROADCAST, SkipTrue: 5},
	bpf.LoadAbsolute{Off: 0, Size: 4}, // types of address
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: 0x00010800, SkipTrue: 3},
	bpf.LoadAbsolute{Off: 4, Size: 2}, // their lengths
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: 0x0604, SkipTrue: 1},
	bpf.RetConstant{Val: arpLen},
	bpf.RetConstant{Val: 0},
}

// Receive returns the next request or announcement. A reply counts as an announcement.
func (l arpLink) Receive() (Message, error) {
	return l.receiveMessage(func(b []byte) (m Message, ok bool) {
		p, ok := parseARP(b)
		switch {
		case p.op == arpRequest:
			return Message{Addr: p.targetIP, From: p.senderIP, MAC: p.senderMAC}, ok
		case p.op == arpReply:
			return Message{Addr: p.senderIP, From: p.senderIP, MAC: p.senderMAC}, ok
		}
		return m, false
	})
}

// Answer replies to a request.
func (l arpLink) Answer(m Message) error {
	return l.Send(m.MAC, newARPReply(m, l.MAC).marshal())
}

// Announce sends a gratuitous request and a gratuitous reply, because some systems update their caches by one of them
// only (RFC 5944, 4.6). The probe finds another machine that has the address.
func (l arpLink) Announce(a netip.Addr) error {
	return errors.Join(
		l.Send(Broadcast, newGratuitousARP(arpRequest, a, l.MAC).marshal()),
		l.Send(Broadcast, newGratuitousARP(arpReply, a, l.MAC).marshal()),
		l.Probe(a))
}

// Probe asks who has an address, without claiming it (RFC 5227, 2.1.1): no cache changes, and a machine with the
// address answers.
func (l arpLink) Probe(a netip.Addr) error {
	return l.Send(Broadcast, arpPacket{
		op:        arpRequest,
		senderMAC: l.MAC,
		senderIP:  netip.IPv4Unspecified(),
		targetIP:  a,
	}.marshal())
}

// arpPacket is an ARP packet for IPv4 over Ethernet.
type arpPacket struct {
	op        uint16
	senderMAC MAC
	senderIP  netip.Addr
	targetMAC MAC
	targetIP  netip.Addr
}

const (
	arpRequest, arpReply = 1, 2
	arpLen               = 28 // frames are padded beyond it
)

// arpHeaderPrefix has the hardware type Ethernet, the protocol type IPv4, and the lengths of their addresses.
var arpHeaderPrefix = [6]byte{0, 1, 8, 0, 6, 4}

// parseARP reads a packet; ok is false for anything but ARP for IPv4 over Ethernet.
func parseARP(b []byte) (p arpPacket, ok bool) {
	if len(b) < arpLen || [6]byte(b[:6]) != arpHeaderPrefix {
		return arpPacket{}, false
	}
	return arpPacket{
		op:        binary.BigEndian.Uint16(b[6:]),
		senderMAC: MAC(b[8:14]),
		senderIP:  netip.AddrFrom4([4]byte(b[14:18])),
		targetMAC: MAC(b[18:24]),
		targetIP:  netip.AddrFrom4([4]byte(b[24:28])),
	}, true
}

// marshal writes the packet. Its addresses must be IPv4.
func (p arpPacket) marshal() []byte {
	b := binary.BigEndian.AppendUint16(append(make([]byte, 0, arpLen), arpHeaderPrefix[:]...), p.op)
	b = append(append(b, p.senderMAC[:]...), p.senderIP.AsSlice()...)
	return append(append(b, p.targetMAC[:]...), p.targetIP.AsSlice()...)
}

// newARPReply is the reply to a request for an address that own has.
func newARPReply(m Message, own MAC) arpPacket {
	return arpPacket{op: arpReply, senderMAC: own, senderIP: m.Addr, targetMAC: m.MAC, targetIP: m.From}
}

// newGratuitousARP announces that own has addr.
func newGratuitousARP(op uint16, addr netip.Addr, own MAC) arpPacket {
	return arpPacket{op: op, senderMAC: own, senderIP: addr, targetMAC: Broadcast, targetIP: addr}
}
