//go:build linux

package reset

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// probeSeqAck holds the eight bytes that every probe has as its sequence and acknowledgment numbers. The rules
// recognize probes by these numbers instead of a packet mark, because CNI plugins use the mark's bits.
const probeSeqAck = "minato-r"

// errBlockedByFirewall reports that netfilter has dropped a probe. Such a firewall also drops the reset.
var errBlockedByFirewall = errors.New(
	"the node's firewall drops the probes; accept untracked TCP packets in its OUTPUT chain")

// sendProbes sends one probe to the client and one to the backend of each connection. It records in b.clientProbeSent
// which probes to clients have left the node.
func (b *resetBatch) sendProbes(ns netns.NS) error {
	// Linux conntrack, on a router or on the backend's node, treats most ACKs with wrong numbers as invalid, but lets a
	// repeated SYN or SYN-ACK pass. Other firewalls may do the opposite. So the probes to clients alternate between
	// SYN-ACK and ACK.
	var clientFlags uint8 = nfnl.ACK
	if b.completedRounds%2 == 0 {
		clientFlags = nfnl.SYN | nfnl.ACK
	}

	return ns.Do(func() error {
		sockets := rawSockets{}
		defer sockets.closeAll()

		for _, c := range b.connections {
			// Probe the client, with the Service as the source. If the firewall drops the probe, continue with the others.
			err := sockets.sendProbe(c.Frontend, c.Client, clientFlags)
			if err != nil && !errors.Is(err, errBlockedByFirewall) {
				return err
			}
			if err == nil {
				b.clientProbeSent[c] = true
			}

			// Probe the backend, with the client as the source.
			err = sockets.sendProbe(c.TranslatedClient, c.Backend, nfnl.SYN)
			if err != nil && !errors.Is(err, errBlockedByFirewall) { // a blocked backend probe does not affect the client
				return err
			}
		}

		if len(b.clientProbeSent) < len(b.connections) {
			return errBlockedByFirewall
		}
		return nil
	})
}

// CheckProbePermissions returns an error if this process cannot open the raw socket that probes need.
func CheckProbePermissions(ns netns.NS) error {
	sockets := rawSockets{}
	defer sockets.closeAll()
	return ns.Do(func() error { return sockets.ensureOpen(unix.AF_INET) })
}

// rawSockets maps an address family to the file descriptor of a raw socket. Sockets are opened on demand.
type rawSockets map[int]int

func (s rawSockets) ensureOpen(family int) error {
	if _, open := s[family]; open {
		return nil
	}

	fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return fmt.Errorf("open a raw socket, which needs the capability NET_RAW: %w", err)
	}
	s[family] = fd
	return nil
}

func (s rawSockets) closeAll() {
	for _, fd := range s {
		unix.Close(fd)
	}
	clear(s)
}

// sendProbe sends one probe. It returns an error only if no socket can be opened, or errBlockedByFirewall if netfilter
// drops the probe. Other errors are ignored, because a dead peer is expected to be unreachable.
func (s rawSockets) sendProbe(from, to netip.AddrPort, flags uint8) error {
	family, addr := netns.Sockaddr(netip.AddrPortFrom(to.Addr(), 0))
	for range 2 {
		if err := s.ensureOpen(family); err != nil {
			return err
		}

		err := unix.Sendto(s[family], buildProbePacket(from, to, flags), 0, addr)
		if errors.Is(err, unix.EPERM) {
			return errBlockedByFirewall
		}
		if !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.ENOBUFS) {
			break
		}

		// Packets that wait for the ARP reply of a dead node have filled the send buffer. Retry with a new socket.
		s.closeAll()
	}
	return nil
}

// buildProbePacket returns a TCP probe, including its IP header. The kernel fills in the IPv4 header checksum.
func buildProbePacket(from, to netip.AddrPort, flags uint8) []byte {
	const (
		ipv4HeaderLen = 20
		tcpHeaderLen  = 20
		dataOffset    = tcpHeaderLen / 4 << 4 // header length in 32-bit words, stored in the upper four bits
		window        = 1024
		hopLimit      = 64
	)

	// Build the IP header without its addresses. 0x45 means IPv4 with a header of five words, and 0x60 means IPv6.
	ipHeader := []byte{0x45, 0, 0, ipv4HeaderLen + tcpHeaderLen, 0, 0, 0, 0, hopLimit, unix.IPPROTO_TCP, 0, 0}
	if to.Addr().Is6() {
		ipHeader = []byte{0x60, 0, 0, 0, 0, tcpHeaderLen, unix.IPPROTO_TCP, hopLimit}
	}
	addrs := slices.Concat(from.Addr().AsSlice(), to.Addr().AsSlice())

	// The TCP header, up to the checksum.
	ports := encodeBigEndian(from.Port(), to.Port())
	tcpHeader := slices.Concat(ports, []byte(probeSeqAck), []byte{dataOffset, flags}, encodeBigEndian(window))

	// The checksum also covers a pseudo-header with the addresses, the protocol and the length.
	sum := uint32(unix.IPPROTO_TCP + tcpHeaderLen)
	for word := range slices.Chunk(slices.Concat(addrs, tcpHeader), 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	checksum := ^uint16((sum-1)%0xffff + 1) // fold the carries into 16 bits, then invert

	const urgentPointer = 0
	return slices.Concat(ipHeader, addrs, tcpHeader, encodeBigEndian(checksum, urgentPointer))
}

func encodeBigEndian(words ...uint16) []byte {
	var b []byte
	for _, word := range words {
		b = binary.BigEndian.AppendUint16(b, word)
	}
	return b
}
