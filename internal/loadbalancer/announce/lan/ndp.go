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

// ndpFilter accepts neighbor solicitations and advertisements that were sent to this link or to a multicast group. It
// drops what the link sends itself. A packet begins after the Ethernet header.
var ndpFilter = []bpf.Instruction{
	bpf.LoadExtension{Num: bpf.ExtType},
	bpf.JumpIf{Cond: bpf.JumpGreaterThan, Val: unix.PACKET_MULTICAST, SkipTrue: 6},
	bpf.LoadAbsolute{Off: 6, Size: 1},
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: unix.IPPROTO_ICMPV6, SkipTrue: 4},
	bpf.LoadAbsolute{Off: ipv6HeaderLen, Size: 1},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: typeAdvertisement, SkipTrue: 1},
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: typeSolicitation, SkipTrue: 1},
	bpf.RetConstant{Val: maxPacketLen},
	bpf.RetConstant{Val: 0},
}

// maxPacketLen is more than any solicitation needs, with all options that exist.
const maxPacketLen = 512

// ndpLink is a link on which Neighbor Discovery is spoken (RFC 4861).
type ndpLink struct {
	*socket
	netns      netns.NS
	sourceAddr netip.Addr // of the node

	mu           sync.Mutex
	joinedGroups map[netip.Addr]bool // multicast groups of the addresses
	groupSockets []int               // sockets that have joined them; the kernel lets each join some thousand groups
	closed       bool
}

// Receive returns the next solicitation or advertisement.
func (l *ndpLink) Receive() (Message, error) {
	return l.receiveMessage(func(b []byte) (m Message, ok bool) {
		m, ok = parseNDP(b)
		return m, ok && (m.MAC != MAC{} || m.From.IsUnspecified())
	})
}

// Answer advertises the address to the sender of a request. A sender without an address gets the answer by multicast
// (RFC 4861, 7.2.4).
func (l *ndpLink) Answer(m Message) error {
	if m.From.IsUnspecified() {
		return l.Send(multicastMAC(allNodesGroup), newNDPAdvertisement(m.Addr, l.sourceAddr, allNodesGroup, l.MAC))
	}
	return l.Send(m.MAC, newNDPAdvertisement(m.Addr, l.sourceAddr, m.From, l.MAC))
}

// Announce advertises the address to all machines, and probes for another one that has it (RFC 4862, 5.4). It joins the
// multicast group of the address first: otherwise neither the link nor a switch with MLD snooping would deliver
// requests.
func (l *ndpLink) Announce(a netip.Addr) error {
	if err := l.joinGroup(solicitedNodeGroup(a)); err != nil {
		return err
	}
	return errors.Join(
		l.Send(multicastMAC(allNodesGroup), newNDPAdvertisement(a, l.sourceAddr, allNodesGroup, l.MAC)),
		l.Probe(a))
}

// Probe sends a solicitation without a source address.
func (l *ndpLink) Probe(a netip.Addr) error {
	return l.Send(multicastMAC(solicitedNodeGroup(a)), newNDPProbe(a))
}

// joinGroup joins a multicast group once. The link leaves it when the sockets are closed: requests for an address that is no
// longer here do no harm.
func (l *ndpLink) joinGroup(group netip.Addr) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.closed {
		return os.ErrClosed
	}
	if l.joinedGroups[group] {
		return nil
	}

	err := error(unix.ENOMEM)
	if n := len(l.groupSockets); n > 0 {
		err = l.joinGroupOnSocket(l.groupSockets[n-1], group)
	}

	if errors.Is(err, unix.ENOMEM) { // the last socket is full
		err = l.netns.Do(func() error {
			fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			l.groupSockets = append(l.groupSockets, fd)
			return l.joinGroupOnSocket(fd, group)
		})
	}

	if err != nil {
		return fmt.Errorf("join multicast group %s: %w", group, err)
	}

	l.joinedGroups[group] = true
	return nil
}

func (l *ndpLink) joinGroupOnSocket(fd int, group netip.Addr) error {
	return unix.SetsockoptIPv6Mreq(fd, unix.IPPROTO_IPV6, unix.IPV6_JOIN_GROUP,
		&unix.IPv6Mreq{Multiaddr: group.As16(), Interface: uint32(l.Index)})
}

// Close ends Receive.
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

// The layout of Neighbor Discovery packets (RFC 8200, 3; RFC 4861, 4.3 and 4.4).
const (
	ipv6HeaderLen    = 40
	solicitationLen  = ipv6HeaderLen + 24  // without options
	advertisementLen = solicitationLen + 8 // with the option that has the link-layer address

	typeSolicitation  = 135
	typeAdvertisement = 136

	optSourceLinkAddr, optTargetLinkAddr = 1, 2 // options

	flagSolicited, flagOverride = 1 << 6, 1 << 5 // flags of an advertisement
)

// allNodesGroup is the multicast group of all machines on a link (RFC 4291, 2.7.1).
var allNodesGroup = netip.MustParseAddr("ff02::1")

// parseNDP reads a solicitation or an advertisement; ok is false for packets that RFC 4861, 7.1.1 and 7.1.2, wants
// discarded.
func parseNDP(b []byte) (m Message, ok bool) {
	if len(b) < solicitationLen || b[0]>>4 != 6 || b[6] != unix.IPPROTO_ICMPV6 || b[7] != 255 {
		return m, false
	}

	length := int(binary.BigEndian.Uint16(b[4:]))
	if length < solicitationLen-ipv6HeaderLen || ipv6HeaderLen+length > len(b) {
		return m, false
	}

	b = b[:ipv6HeaderLen+length]
	advertised := b[40] == typeAdvertisement
	if (!advertised && b[40] != typeSolicitation) || b[41] != 0 || icmpv6Checksum(b) != 0 {
		return m, false
	}

	m.From = netip.AddrFrom16([16]byte(b[8:24]))
	m.Addr = netip.AddrFrom16([16]byte(b[48:64]))
	for options := b[solicitationLen:]; len(options) > 0; {
		if len(options) < 2 || options[1] == 0 || len(options) < 8*int(options[1]) {
			return m, false
		}
		if options[1] == 1 && ((options[0] == optSourceLinkAddr && !advertised) || (options[0] == optTargetLinkAddr &&
			advertised)) {
			m.MAC = MAC(options[2:8])
		}
		options = options[8*int(options[1]):]
	}

	if advertised {
		m.From = m.Addr
		if m.MAC == (MAC{}) {
			return m, false
		}
	}
	return m, !m.Addr.IsMulticast() && (m.From.IsUnspecified() || m.From.IsGlobalUnicast() || m.From.IsLinkLocalUnicast())
}

// newNDPAdvertisement is an advertisement that own has addr. It goes from the node's own address to a machine that has asked, or
// to a group. It overrides earlier advertisements, because an address moves between nodes.
func newNDPAdvertisement(addr, from, to netip.Addr, own MAC) []byte {
	b := make([]byte, advertisementLen)
	b[0], b[5], b[6], b[7] = 6<<4, advertisementLen-ipv6HeaderLen, unix.IPPROTO_ICMPV6, 255
	copy(b[8:], from.AsSlice())
	copy(b[24:], to.AsSlice())
	b[40], b[44] = typeAdvertisement, flagOverride
	if !to.IsMulticast() {
		b[44] |= flagSolicited
	}
	copy(b[48:], addr.AsSlice())
	b[64], b[65] = optTargetLinkAddr, 1
	copy(b[66:], own[:])
	binary.BigEndian.PutUint16(b[42:], icmpv6Checksum(b))
	return b
}

// newNDPProbe asks who has addr, without claiming it.
func newNDPProbe(addr netip.Addr) []byte {
	b := make([]byte, solicitationLen)
	b[0], b[5], b[6], b[7] = 6<<4, solicitationLen-ipv6HeaderLen, unix.IPPROTO_ICMPV6, 255
	copy(b[24:], solicitedNodeGroup(addr).AsSlice())
	b[40] = typeSolicitation
	copy(b[48:], addr.AsSlice())
	binary.BigEndian.PutUint16(b[42:], icmpv6Checksum(b))
	return b
}

// icmpv6Checksum is the ICMPv6 checksum with its pseudo header (RFC 4443, 2.3). It is 0 for a packet that has the right one.
func icmpv6Checksum(b []byte) uint16 {
	sum := uint32(len(b)-ipv6HeaderLen) + unix.IPPROTO_ICMPV6
	for b = b[8:]; len(b) > 1; b = b[2:] {
		sum += uint32(binary.BigEndian.Uint16(b))
	}
	if len(b) > 0 {
		sum += uint32(b[0]) << 8
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

// solicitedNodeGroup is the solicited-node multicast group of an address, to which requests for it are sent (RFC 4291, 2.7.1).
func solicitedNodeGroup(a netip.Addr) netip.Addr {
	b := a.As16()
	return netip.AddrFrom16([16]byte{0: 0xff, 1: 0x02, 11: 1, 12: 0xff, 13: b[13], 14: b[14], 15: b[15]})
}

// multicastMAC is the Ethernet address of a multicast group (RFC 2464, 7).
func multicastMAC(group netip.Addr) MAC {
	b := group.As16()
	return MAC{0x33, 0x33, b[12], b[13], b[14], b[15]}
}
