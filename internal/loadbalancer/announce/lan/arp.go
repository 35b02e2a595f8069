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
	return l.receive(func(b []byte) (m Message, ok bool) {
		p, ok := parseARP(b)
		switch {
		case p.op == arpRequest:
			return Message{Addr: p.targetIP, From: p.senderIP, MAC: p.sender}, ok
		case p.op == arpReply:
			return Message{Addr: p.senderIP, From: p.senderIP, MAC: p.sender}, ok
		}
		return m, false
	})
}

// Answer replies to a request.
func (l arpLink) Answer(m Message) error {
	return l.Send(m.MAC, answer(m, l.MAC).bytes())
}

// Announce sends a gratuitous request and a gratuitous reply, because some systems update their caches by one of them
// only (RFC 5944, 4.6). The probe finds another machine that has the address.
func (l arpLink) Announce(a netip.Addr) error {
	return errors.Join(
		l.Send(Broadcast, gratuitous(arpRequest, a, l.MAC).bytes()),
		l.Send(Broadcast, gratuitous(arpReply, a, l.MAC).bytes()),
		l.Probe(a))
}

// Probe asks who has an address, without claiming it (RFC 5227, 2.1.1): no cache changes, and a machine with the
// address answers.
func (l arpLink) Probe(a netip.Addr) error {
	return l.Send(Broadcast, arpPacket{
		op:       arpRequest,
		sender:   l.MAC,
		senderIP: netip.IPv4Unspecified(),
		targetIP: a,
	}.bytes())
}

// arpPacket is an ARP packet for IPv4 over Ethernet.
type arpPacket struct {
	op       uint16
	sender   MAC
	senderIP netip.Addr
	target   MAC
	targetIP netip.Addr
}

const (
	arpRequest, arpReply = 1, 2
	arpLen               = 28 // frames are padded beyond it
)

// arpKinds has the hardware type Ethernet, the protocol type IPv4, and the lengths of their addresses.
var arpKinds = [6]byte{0, 1, 8, 0, 6, 4}

// parseARP reads a packet; ok is false for anything but ARP for IPv4 over Ethernet.
func parseARP(b []byte) (p arpPacket, ok bool) {
	if len(b) < arpLen || [6]byte(b[:6]) != arpKinds {
		return arpPacket{}, false
	}
	return arpPacket{
		op:       binary.BigEndian.Uint16(b[6:]),
		sender:   MAC(b[8:14]),
		senderIP: netip.AddrFrom4([4]byte(b[14:18])),
		target:   MAC(b[18:24]),
		targetIP: netip.AddrFrom4([4]byte(b[24:28])),
	}, true
}

// bytes writes the packet. Its addresses must be IPv4.
func (p arpPacket) bytes() []byte {
	b := binary.BigEndian.AppendUint16(append(make([]byte, 0, arpLen), arpKinds[:]...), p.op)
	b = append(append(b, p.sender[:]...), p.senderIP.AsSlice()...)
	return append(append(b, p.target[:]...), p.targetIP.AsSlice()...)
}

// answer is the reply to a request for an address that own has.
func answer(m Message, own MAC) arpPacket {
	return arpPacket{op: arpReply, sender: own, senderIP: m.Addr, target: m.MAC, targetIP: m.From}
}

// gratuitous announces that own has addr.
func gratuitous(op uint16, addr netip.Addr, own MAC) arpPacket {
	return arpPacket{op: op, sender: own, senderIP: addr, target: Broadcast, targetIP: addr}
}
