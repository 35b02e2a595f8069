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

// probeSeqAck are the sequence and the acknowledgment number of every probe. The rules recognize a probe by them,
// because CNI plugins use the bits of the packet mark.
const probeSeqAck = "minato-r"

// errFirewall is the failure of a probe that netfilter has dropped. Such a firewall also drops the reset.
var errFirewall = errors.New("the node's firewall drops the probes; accept untracked TCP packets in its OUTPUT chain")

// sendProbes sends one probe to both ends of each connection, and records the clients whose probe has left.
//
// Linux's conntrack, on a router or on the backend's node, takes most ACKs with wrong numbers for invalid. But it lets
// a repeated SYN or SYN-ACK pass. Other firewalls may do the opposite, so clients get both kinds in turn.
func (b *resetBatch) sendProbes(ns netns.NS) error {
	toClient := []uint8{nfnl.SYN | nfnl.ACK, nfnl.ACK}[b.round%2]
	return ns.Do(func() error {
		sockets := rawSockets{}
		defer sockets.closeAll()

		for _, c := range b.connections {
			err := sockets.sendProbe(c.Frontend, c.Client, toClient)
			if err != nil && !errors.Is(err, errFirewall) {
				return err
			}
			if err == nil {
				b.probed[c] = true
			}

			err = sockets.sendProbe(c.TranslatedClient, c.Backend, nfnl.SYN)
			if err != nil && !errors.Is(err, errFirewall) { // the client does not depend on the backend's reset
				return err
			}
		}

		if len(b.probed) < len(b.connections) {
			return errFirewall
		}
		return nil
	})
}

// CheckProbePermissions returns an error if this process may not send probes.
func CheckProbePermissions(ns netns.NS) error {
	sockets := rawSockets{}
	defer sockets.closeAll()
	return ns.Do(func() error { return sockets.ensureOpen(unix.AF_INET) })
}

// rawSockets has a socket for each address family that was needed.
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

// sendProbe fails without a socket, or with errFirewall. It is normal that a dead peer cannot be reached.
func (s rawSockets) sendProbe(from, to netip.AddrPort, flags uint8) error {
	family, addr := netns.Sockaddr(netip.AddrPortFrom(to.Addr(), 0))
	for range 2 {
		if err := s.ensureOpen(family); err != nil {
			return err
		}
		err := unix.Sendto(s[family], buildProbePacket(from, to, flags), 0, addr)
		if errors.Is(err, unix.EPERM) {
			return errFirewall
		}
		if !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.ENOBUFS) {
			break
		}
		s.closeAll() // packets that wait for the ARP reply of a dead node have filled its buffer
	}
	return nil
}

// buildProbePacket returns a probe with its IP header. The kernel adds the checksum of IPv4.
func buildProbePacket(from, to netip.AddrPort, flags uint8) []byte {
	const length, window, hops = 20, 1024, 64
	addrs := slices.Concat(from.Addr().AsSlice(), to.Addr().AsSlice())
	tcp := slices.Concat(bigEndian(from.Port(), to.Port()), []byte(probeSeqAck), []byte{length / 4 << 4, flags},
		bigEndian(window))
	sum := uint32(unix.IPPROTO_TCP + length)
	for word := range slices.Chunk(slices.Concat(addrs, tcp), 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	ip := []byte{0x45, 0, 0, 20 + length, 0, 0, 0, 0, hops, unix.IPPROTO_TCP, 0, 0}
	if to.Addr().Is6() {
		ip = []byte{0x60, 0, 0, 0, 0, length, unix.IPPROTO_TCP, hops}
	}
	return slices.Concat(ip, addrs, tcp, bigEndian(^uint16((sum-1)%0xffff+1), 0))
}

func bigEndian(words ...uint16) (b []byte) {
	for _, w := range words {
		b = binary.BigEndian.AppendUint16(b, w)
	}
	return b
}
