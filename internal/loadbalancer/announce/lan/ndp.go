//go:build linux

package lan

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"sync"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// ndpFilter is a socket filter that accepts neighbor solicitations and advertisements, if they were sent to this
// interface or to a multicast group. It drops outgoing packets. Offsets start after the Ethernet header.
var ndpFilter = []bpf.Instruction{
	bpf.LoadExtension{Num: bpf.ExtType},
	bpf.JumpIf{Cond: bpf.JumpGreaterThan, Val: unix.PACKET_MULTICAST, SkipTrue: 6},
	bpf.LoadAbsolute{Off: offsetNextHeader, Size: 1},
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: unix.IPPROTO_ICMPV6, SkipTrue: 4},
	bpf.LoadAbsolute{Off: offsetType, Size: 1},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: typeAdvertisement, SkipTrue: 1},
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: typeSolicitation, SkipTrue: 1},
	bpf.RetConstant{Val: maxPacketLen},
	bpf.RetConstant{Val: 0},
}

// maxPacketLen is the size of the receive buffer. It is large enough for a solicitation with all defined options.
const maxPacketLen = 512

// ndpLink is the Transport for IPv6 Neighbor Discovery (RFC 4861).
type ndpLink struct {
	*socket
	netns      netns.NS
	sourceAddr netip.Addr // the source address of advertisements

	mu           sync.Mutex
	joinedGroups map[netip.Addr]bool // the solicited-node multicast groups of the announced addresses
	groupSockets []int               // the sockets that have joined these groups; each can join only a few thousand
	closed       bool
}

// Receive returns the next solicitation or advertisement. Packets without a link-layer address are skipped, unless they
// are probes.
func (l *ndpLink) Receive() (Message, error) {
	return l.receiveMessage(func(data []byte) (Message, bool) {
		msg, ok := parseNDP(data)
		return msg, ok && (msg.MAC != MAC{} || msg.From.IsUnspecified())
	})
}

// Answer sends a neighbor advertisement to the sender of a request.
func (l *ndpLink) Answer(request Message) error {
	to := request.MAC
	if request.From.IsUnspecified() {
		to = multicastMAC(allNodesGroup)
	}
	return l.Send(to, newNDPAnswer(request, l.sourceAddr, l.MAC))
}

// Announce advertises the address to all machines, and probes for another machine that has it (RFC 4862, 5.4).
func (l *ndpLink) Announce(addr netip.Addr) error {
	if err := l.joinGroup(solicitedNodeGroup(addr)); err != nil {
		return err
	}

	packet := newNDPAdvertisement(addr, l.sourceAddr, allNodesGroup, l.MAC, flagOverride)
	return errors.Join(l.Send(multicastMAC(allNodesGroup), packet), l.Probe(addr))
}

// Probe sends a neighbor solicitation with an unspecified source address. It first joins the address's multicast group,
// to hear the probes of other nodes.
func (l *ndpLink) Probe(addr netip.Addr) error {
	group := solicitedNodeGroup(addr)
	if err := l.joinGroup(group); err != nil {
		return err
	}
	return l.Send(multicastMAC(group), newNDPProbe(addr, l.MAC))
}

// joinGroup joins a multicast group; otherwise neither the interface nor a switch with MLD snooping would deliver its
// solicitations. Groups are left only by Close, because solicitations for an address that has moved away are harmless.
func (l *ndpLink) joinGroup(group netip.Addr) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.closed {
		return os.ErrClosed
	}
	if l.joinedGroups[group] {
		return nil
	}

	// Each socket can join only a limited number of groups, so use the newest socket or open another one.
	var err error
	n := len(l.groupSockets)
	if n > 0 {
		err = l.joinGroupOnSocket(l.groupSockets[n-1], group)
	}
	if n == 0 || errors.Is(err, unix.ENOMEM) { // ENOMEM means that the last socket is full
		err = l.joinGroupOnNewSocket(group)
	}
	if err != nil {
		return fmt.Errorf("join multicast group %s: %w", group, err)
	}

	l.joinedGroups[group] = true
	return nil
}

// joinGroupOnNewSocket opens an additional socket, and joins the multicast group on it. The caller must hold l.mu.
func (l *ndpLink) joinGroupOnNewSocket(group netip.Addr) error {
	return l.netns.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		l.groupSockets = append(l.groupSockets, fd)
		return l.joinGroupOnSocket(fd, group)
	})
}

func (l *ndpLink) joinGroupOnSocket(fd int, group netip.Addr) error {
	request := &unix.IPv6Mreq{Multiaddr: group.As16(), Interface: uint32(l.Index)}
	return unix.SetsockoptIPv6Mreq(fd, unix.IPPROTO_IPV6, unix.IPV6_JOIN_GROUP, request)
}

// Close closes all sockets, which unblocks Receive and leaves the multicast groups.
func (l *ndpLink) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.closed = true
	err := l.socket.Close()
	for _, fd := range l.groupSockets {
		err = errors.Join(err, unix.Close(fd))
	}
	return err
}

// Offsets in a Neighbor Discovery packet, from the start of the IPv6 header (RFC 8200, 3; RFC 4861, 4.3 and 4.4).
const (
	offsetPayloadLen  = 4
	offsetNextHeader  = 6
	offsetHopLimit    = 7
	offsetSource      = 8
	offsetDestination = 24
	offsetType        = 40
	offsetCode        = 41
	offsetChecksum    = 42
	offsetFlags       = 44
	offsetTarget      = 48
)

// Lengths and field values of Neighbor Discovery packets.
const (
	ipv6HeaderLen    = 40
	solicitationLen  = ipv6HeaderLen + 24  // without options
	advertisementLen = solicitationLen + 8 // with one option; a probe has this length too

	ndpHopLimit = 255

	typeSolicitation  = 135
	typeAdvertisement = 136

	optSourceLinkAddr = 1
	optTargetLinkAddr = 2
	optNonce          = 14

	flagSolicited = 1 << 6
	flagOverride  = 1 << 5
)

// allNodesGroup is the multicast group of all machines on a link (RFC 4291, 2.7.1).
var allNodesGroup = netip.MustParseAddr("ff02::1")

// parseNDP decodes a neighbor solicitation or advertisement. It returns false for packets that must be discarded
// according to RFC 4861, 7.1.1 and 7.1.2.
func parseNDP(b []byte) (msg Message, ok bool) {
	if len(b) < solicitationLen {
		return msg, false
	}
	// The upper four bits hold the IP version. The maximum hop limit proves that no router has forwarded the packet.
	if b[0]>>4 != 6 || b[offsetNextHeader] != unix.IPPROTO_ICMPV6 || b[offsetHopLimit] != ndpHopLimit {
		return msg, false
	}

	// Cut off any padding that follows the payload.
	packetLen := ipv6HeaderLen + int(binary.BigEndian.Uint16(b[offsetPayloadLen:]))
	if packetLen < solicitationLen || packetLen > len(b) {
		return msg, false
	}
	b = b[:packetLen]

	isAdvertisement := b[offsetType] == typeAdvertisement
	if !isAdvertisement && b[offsetType] != typeSolicitation {
		return msg, false
	}
	if b[offsetCode] != 0 || icmpv6Checksum(b) != 0 {
		return msg, false
	}

	msg.From = netip.AddrFrom16([16]byte(b[offsetSource:]))
	msg.Addr = netip.AddrFrom16([16]byte(b[offsetTarget:]))

	// The sender's MAC address is in an option, whose type depends on the kind of message.
	macOption := byte(optSourceLinkAddr)
	if isAdvertisement {
		macOption = optTargetLinkAddr
	} else if msg.From.IsUnspecified() {
		macOption = optNonce // see newNDPProbe
	}
	msg.MAC, ok = parseLinkAddrOption(b[solicitationLen:], macOption)
	if !ok {
		return msg, false
	}

	// An advertisement becomes a Message whose From equals Addr. It is useless without a MAC address.
	if isAdvertisement {
		msg.From = msg.Addr
		msg.IsAnswer = b[offsetFlags]&(flagSolicited|flagOverride) != flagOverride
		if msg.MAC == (MAC{}) {
			return msg, false
		}
	}

	validSender := msg.From.IsUnspecified() || msg.From.IsGlobalUnicast() || msg.From.IsLinkLocalUnicast()
	return msg, validSender && !msg.Addr.IsMulticast()
}

// parseLinkAddrOption returns the MAC address in the last NDP option of the given type, or the zero MAC if there is
// none. ok is false if any option is malformed.
func parseLinkAddrOption(options []byte, optionType byte) (mac MAC, ok bool) {
	for len(options) > 0 {
		if len(options) < 2 {
			return mac, false
		}
		// An option starts with its type, and its length in units of 8 bytes.
		optionLen := 8 * int(options[1])
		if optionLen == 0 || optionLen > len(options) {
			return mac, false
		}

		if options[0] == optionType && optionLen == 8 {
			mac = MAC(options[2:8])
		}
		options = options[optionLen:]
	}
	return mac, true
}

// newNDPAnswer builds the answer to a request. It overrides what the sender knows, because addresses move between
// nodes. The answer to a probe is multicast (RFC 4861, 7.2.4), so it must not.
func newNDPAnswer(request Message, from netip.Addr, mac MAC) []byte {
	if request.From.IsUnspecified() {
		return newNDPAdvertisement(request.Addr, from, allNodesGroup, mac, 0)
	}
	return newNDPAdvertisement(request.Addr, from, request.From, mac, flagSolicited|flagOverride)
}

// newNDPAdvertisement builds a neighbor advertisement which says that addr is at mac. from is the node's own address,
// and to is either a machine that has asked or a multicast group.
func newNDPAdvertisement(addr, from, to netip.Addr, mac MAC, flags byte) []byte {
	b := make([]byte, advertisementLen)
	putNDPHeader(b, typeAdvertisement, to, addr)
	copy(b[offsetSource:offsetDestination], from.AsSlice())
	b[offsetFlags] = flags
	finishNDPPacket(b, optTargetLinkAddr, mac)
	return b
}

// newNDPProbe builds a neighbor solicitation with an unspecified source address. It asks whether any machine has addr,
// without claiming it. A probe must not have a link-layer address option, so its nonce (RFC 7527) names the sender.
func newNDPProbe(addr netip.Addr, mac MAC) []byte {
	b := make([]byte, advertisementLen)
	putNDPHeader(b, typeSolicitation, solicitedNodeGroup(addr), addr)
	finishNDPPacket(b, optNonce, mac)
	return b
}

// finishNDPPacket writes the packet's only option, and its checksum.
func finishNDPPacket(b []byte, optionType byte, mac MAC) {
	option := b[solicitationLen:]
	option[0] = optionType
	option[1] = 1 // the length, in units of 8 bytes
	copy(option[2:], mac[:])

	binary.BigEndian.PutUint16(b[offsetChecksum:], icmpv6Checksum(b))
}

// putNDPHeader writes the fields that solicitations and advertisements have in common. b must span the whole packet.
func putNDPHeader(b []byte, icmpType byte, destination, target netip.Addr) {
	b[0] = 6 << 4 // IP version
	binary.BigEndian.PutUint16(b[offsetPayloadLen:], uint16(len(b)-ipv6HeaderLen))
	b[offsetNextHeader] = unix.IPPROTO_ICMPV6
	b[offsetHopLimit] = ndpHopLimit
	copy(b[offsetDestination:], destination.AsSlice())

	b[offsetType] = icmpType
	copy(b[offsetTarget:], target.AsSlice())
}

// icmpv6Checksum computes the ICMPv6 checksum of an IPv6 packet, including the pseudo-header (RFC 4443, 2.3). The
// result is 0 if the packet already contains the correct checksum.
func icmpv6Checksum(packet []byte) uint16 {
	// The pseudo-header consists of the payload length, the protocol, and the two addresses that precede the payload.
	sum := uint32(len(packet)-ipv6HeaderLen) + unix.IPPROTO_ICMPV6
	b := packet[offsetSource:]
	for len(b) > 1 {
		sum += uint32(binary.BigEndian.Uint16(b))
		b = b[2:]
	}
	if len(b) > 0 {
		sum += uint32(b[0]) << 8
	}

	// Fold the carries back into the lower 16 bits (one's complement addition).
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

// solicitedNodeGroup returns the multicast group to which solicitations for addr are sent (RFC 4291, 2.7.1).
func solicitedNodeGroup(addr netip.Addr) netip.Addr {
	b := addr.As16()
	return netip.AddrFrom16([16]byte{0: 0xff, 1: 0x02, 11: 1, 12: 0xff, 13: b[13], 14: b[14], 15: b[15]})
}

// multicastMAC returns the Ethernet address of an IPv6 multicast group (RFC 2464, 7).
func multicastMAC(group netip.Addr) MAC {
	b := group.As16()
	return MAC{0x33, 0x33, b[12], b[13], b[14], b[15]}
}
