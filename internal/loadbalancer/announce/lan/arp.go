//go:build linux

package lan

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// arpLink is the Transport for ARP (RFC 826).
type arpLink struct{ *socket }

// arpFilter is a socket filter that accepts ARP packets for IPv4 over Ethernet, if they were broadcast or sent to this
// interface. It drops outgoing packets, and packets for other machines. Offsets start after the Ethernet header.
var arpFilter = []bpf.Instruction{
	bpf.LoadExtension{Num: bpf.ExtType},
	bpf.JumpIf{Cond: bpf.JumpGreaterThan, Val: unix.PACKET_BROADCAST, SkipTrue: 5},
	bpf.LoadAbsolute{Off: 0, Size: 4}, // hardware type and protocol type
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: 0x00010800, SkipTrue: 3},
	bpf.LoadAbsolute{Off: 4, Size: 2}, // hardware and protocol address lengths
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: 0x0604, SkipTrue: 1},
	bpf.RetConstant{Val: arpLen},
	bpf.RetConstant{Val: 0},
}

// Receive returns the next request or announcement. An ARP reply counts as an announcement.
func (l arpLink) Receive() (Message, error) {
	return l.receiveMessage(func(data []byte) (Message, bool) {
		packet, ok := parseARP(data)
		switch packet.op {
		case arpRequest:
			return Message{Addr: packet.targetIP, From: packet.senderIP, MAC: packet.senderMAC}, ok
		case arpReply:
			isAnswer := packet.targetIP != packet.senderIP
			return Message{Addr: packet.senderIP, From: packet.senderIP, MAC: packet.senderMAC, IsAnswer: isAnswer}, ok
		}
		return Message{}, false
	})
}

// Answer sends an ARP reply to the sender of a request.
func (l arpLink) Answer(request Message) error {
	return l.Send(request.MAC, newARPReply(request, l.MAC).marshal())
}

// Announce sends both a gratuitous ARP request and a gratuitous ARP reply, because some systems update their caches for
// only one of them (RFC 5944, 4.6). It then probes for another machine that has the address.
func (l arpLink) Announce(addr netip.Addr) error {
	return errors.Join(
		l.Send(Broadcast, newGratuitousARP(arpRequest, addr, l.MAC).marshal()),
		l.Send(Broadcast, newGratuitousARP(arpReply, addr, l.MAC).marshal()),
		l.Probe(addr),
	)
}

// Probe sends an ARP probe (RFC 5227, 2.1.1). A machine that has the address answers it, but no ARP cache changes.
func (l arpLink) Probe(addr netip.Addr) error {
	packet := arpPacket{
		op:        arpRequest,
		senderMAC: l.MAC,
		senderIP:  netip.IPv4Unspecified(),
		targetIP:  addr,
	}
	return l.Send(Broadcast, packet.marshal())
}

// arpPacket is an ARP packet for IPv4 over Ethernet.
type arpPacket struct {
	op        uint16
	senderMAC MAC
	senderIP  netip.Addr
	targetMAC MAC
	targetIP  netip.Addr
}

// ARP operation codes.
const (
	arpRequest = 1
	arpReply   = 2
)

// arpLen is the length of an ARP packet, without the padding of the Ethernet frame.
const arpLen = 28

// arpHeaderPrefix is the fixed start of every ARP packet: the hardware type Ethernet, the protocol type IPv4, and the
// lengths of their addresses.
var arpHeaderPrefix = [6]byte{0, 1, 8, 0, 6, 4}

// parseARP decodes an ARP packet. It returns false for anything other than ARP for IPv4 over Ethernet.
func parseARP(b []byte) (arpPacket, bool) {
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

// marshal encodes the packet. Its IP addresses must be IPv4.
func (p arpPacket) marshal() []byte {
	b := make([]byte, 0, arpLen)
	b = append(b, arpHeaderPrefix[:]...)
	b = binary.BigEndian.AppendUint16(b, p.op)
	b = append(b, p.senderMAC[:]...)
	b = append(b, p.senderIP.AsSlice()...)
	b = append(b, p.targetMAC[:]...)
	b = append(b, p.targetIP.AsSlice()...)
	return b
}

// newARPReply returns a reply that tells the sender of a request that the address is at mac.
func newARPReply(request Message, mac MAC) arpPacket {
	return arpPacket{op: arpReply, senderMAC: mac, senderIP: request.Addr, targetMAC: request.MAC, targetIP: request.From}
}

// newGratuitousARP returns a gratuitous ARP packet, which announces that addr is at mac.
func newGratuitousARP(op uint16, addr netip.Addr, mac MAC) arpPacket {
	return arpPacket{op: op, senderMAC: mac, senderIP: addr, targetMAC: Broadcast, targetIP: addr}
}
