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
	bpf.LoadAbsolute{Off: headerLen, Size: 1},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: advertisement, SkipTrue: 1},
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: solicitation, SkipTrue: 1},
	bpf.RetConstant{Val: maxPacket},
	bpf.RetConstant{Val: 0},
}

// maxPacket is more than any solicitation needs, with all options that exist.
const maxPacket = 512

// ndpLink is a link on which Neighbor Discovery is spoken (RFC 4861).
type ndpLink struct {
	*socket
	netns netns.NS
	own   netip.Addr // of the node

	mu      sync.Mutex
	joined  map[netip.Addr]bool // multicast groups of the addresses
	members []int               // sockets that have joined them; the kernel lets each join some thousand groups
	closed  bool
}

// Receive returns the next solicitation or advertisement.
func (l *ndpLink) Receive() (Message, error) {
	return l.receive(func(b []byte) (m Message, ok bool) {
		m, ok = parseNDP(b)
		return m, ok && (m.MAC != MAC{} || m.From.IsUnspecified())
	})
}

// Answer advertises the address to the sender of a request. A sender without an address gets the answer by multicast
// (RFC 4861, 7.2.4).
func (l *ndpLink) Answer(m Message) error {
	if m.From.IsUnspecified() {
		return l.Send(multicast(allNodes), advertise(m.Addr, l.own, allNodes, l.MAC))
	}
	return l.Send(m.MAC, advertise(m.Addr, l.own, m.From, l.MAC))
}

// Announce advertises the address to all machines, and probes for another one that has it (RFC 4862, 5.4). It joins the
// multicast group of the address first: otherwise neither the link nor a switch with MLD snooping would deliver
// requests.
func (l *ndpLink) Announce(a netip.Addr) error {
	if err := l.join(group(a)); err != nil {
		return err
	}
	return errors.Join(
		l.Send(multicast(allNodes), advertise(a, l.own, allNodes, l.MAC)),
		l.Probe(a))
}

// Probe sends a solicitation without a source address.
func (l *ndpLink) Probe(a netip.Addr) error { return l.Send(multicast(group(a)), probeNDP(a)) }

// join joins a multicast group once. The link leaves it when the sockets are closed: requests for an address that is no
// longer here do no harm.
func (l *ndpLink) join(group netip.Addr) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.closed {
		return os.ErrClosed
	}
	if l.joined[group] {
		return nil
	}

	err := error(unix.ENOMEM)
	if n := len(l.members); n > 0 {
		err = l.joinBy(l.members[n-1], group)
	}

	if errors.Is(err, unix.ENOMEM) { // the last socket is full
		err = l.netns.Do(func() error {
			fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			l.members = append(l.members, fd)
			return l.joinBy(fd, group)
		})
	}

	if err != nil {
		return fmt.Errorf("join multicast group %s: %w", group, err)
	}

	l.joined[group] = true
	return nil
}

func (l *ndpLink) joinBy(fd int, group netip.Addr) error {
	return unix.SetsockoptIPv6Mreq(fd, unix.IPPROTO_IPV6, unix.IPV6_JOIN_GROUP,
		&unix.IPv6Mreq{Multiaddr: group.As16(), Interface: uint32(l.Index)})
}

// Close ends Receive.
func (l *ndpLink) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	err := l.socket.Close()
	for _, fd := range l.members {
		err = errors.Join(err, unix.Close(fd))
	}
	return err
}

// The layout of Neighbor Discovery packets (RFC 8200, 3; RFC 4861, 4.3 and 4.4).
const (
	headerLen    = 40
	solicitLen   = headerLen + 24 // without options
	advertiseLen = solicitLen + 8 // with the option that has the link-layer address

	solicitation  = 135
	advertisement = 136

	sourceLinkAddress, targetLinkAddress = 1, 2 // options

	solicited, override = 1 << 6, 1 << 5 // flags of an advertisement
)

// allNodes is the multicast group of all machines on a link (RFC 4291, 2.7.1).
var allNodes = netip.MustParseAddr("ff02::1")

// parseNDP reads a solicitation or an advertisement; ok is false for packets that RFC 4861, 7.1.1 and 7.1.2, wants
// discarded.
func parseNDP(b []byte) (m Message, ok bool) {
	if len(b) < solicitLen || b[0]>>4 != 6 || b[6] != unix.IPPROTO_ICMPV6 || b[7] != 255 {
		return m, false
	}

	length := int(binary.BigEndian.Uint16(b[4:]))
	if length < solicitLen-headerLen || headerLen+length > len(b) {
		return m, false
	}

	b = b[:headerLen+length]
	advertised := b[40] == advertisement
	if (!advertised && b[40] != solicitation) || b[41] != 0 || checksum(b) != 0 {
		return m, false
	}

	m.From = netip.AddrFrom16([16]byte(b[8:24]))
	m.Addr = netip.AddrFrom16([16]byte(b[48:64]))
	for options := b[solicitLen:]; len(options) > 0; {
		if len(options) < 2 || options[1] == 0 || len(options) < 8*int(options[1]) {
			return m, false
		}
		if options[1] == 1 && ((options[0] == sourceLinkAddress && !advertised) || (options[0] == targetLinkAddress &&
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

// advertise is an advertisement that own has addr. It goes from the node's own address to a machine that has asked, or
// to a group. It overrides earlier advertisements, because an address moves between nodes.
func advertise(addr, from, to netip.Addr, own MAC) []byte {
	b := make([]byte, advertiseLen)
	b[0], b[5], b[6], b[7] = 6<<4, advertiseLen-headerLen, unix.IPPROTO_ICMPV6, 255
	copy(b[8:], from.AsSlice())
	copy(b[24:], to.AsSlice())
	b[40], b[44] = advertisement, override
	if !to.IsMulticast() {
		b[44] |= solicited
	}
	copy(b[48:], addr.AsSlice())
	b[64], b[65] = targetLinkAddress, 1
	copy(b[66:], own[:])
	binary.BigEndian.PutUint16(b[42:], checksum(b))
	return b
}

// probeNDP asks who has addr, without claiming it.
func probeNDP(addr netip.Addr) []byte {
	b := make([]byte, solicitLen)
	b[0], b[5], b[6], b[7] = 6<<4, solicitLen-headerLen, unix.IPPROTO_ICMPV6, 255
	copy(b[24:], group(addr).AsSlice())
	b[40] = solicitation
	copy(b[48:], addr.AsSlice())
	binary.BigEndian.PutUint16(b[42:], checksum(b))
	return b
}

// checksum is the ICMPv6 checksum with its pseudo header (RFC 4443, 2.3). It is 0 for a packet that has the right one.
func checksum(b []byte) uint16 {
	sum := uint32(len(b)-headerLen) + unix.IPPROTO_ICMPV6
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

// group is the solicited-node multicast group of an address, to which requests for it are sent (RFC 4291, 2.7.1).
func group(a netip.Addr) netip.Addr {
	b := a.As16()
	return netip.AddrFrom16([16]byte{0: 0xff, 1: 0x02, 11: 1, 12: 0xff, 13: b[13], 14: b[14], 15: b[15]})
}

// multicast is the Ethernet address of a multicast group (RFC 2464, 7).
func multicast(group netip.Addr) MAC {
	b := group.As16()
	return MAC{0x33, 0x33, b[12], b[13], b[14], b[15]}
}
