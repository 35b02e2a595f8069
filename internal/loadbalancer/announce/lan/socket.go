//go:build linux

package lan

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// ErrNoLink means that the node has no link for a purpose, for example because the link is still being created.
var ErrNoLink = errors.New("the node has no usable link")

// MAC is an Ethernet address.
type MAC [6]byte

// Broadcast is the address of all machines on an Ethernet link.
var Broadcast = MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// socket sends and receives the packets of one protocol on one link of a network namespace, without their Ethernet
// headers. It is safe for concurrent use.
type socket struct {
	MAC   MAC // of the link
	Index int // of the link, in its namespace

	file     *os.File
	protocol uint16
}

// Open opens the link of a namespace that has the address own. It speaks ARP there, or NDP if own is an IPv6 address. A
// filter in the kernel lets nothing else through to the process. The error wraps ErrNoLink if there is no such link.
func Open(ns netns.NS, own netip.Addr) (Transport, error) {
	link, err := findLinkByAddr(ns, own)
	if err != nil {
		return nil, err
	}
	return openTransport(ns, link, own)
}

// findLinkByAddr finds the link that has an address.
func findLinkByAddr(ns netns.NS, addr netip.Addr) (Link, error) {
	links, err := listLinks(ns, []netip.Addr{addr}, nil)
	if i := slices.IndexFunc(links, func(l Link) bool { return l.HasAddr(addr) && !l.Down }); i >= 0 {
		return links[i], nil
	}
	return Link{}, fmt.Errorf("open the LAN of %s in %s: %w", addr, ns, cmp.Or(err, ErrNoLink))
}

// openTransport opens a link for the IP family of from, which is the source address of its advertisements.
func openTransport(ns netns.NS, link Link, from netip.Addr) (Transport, error) {
	if from.Is6() {
		s, err := openSocket(ns, link, unix.ETH_P_IPV6, ndpFilter)
		if err != nil {
			return nil, err
		}
		return &ndpLink{socket: s, netns: ns, sourceAddr: from, joinedGroups: map[netip.Addr]bool{}}, nil
	}
	s, err := openSocket(ns, link, unix.ETH_P_ARP, arpFilter)
	if err != nil {
		return nil, err
	}
	return arpLink{s}, nil
}

// openSocket opens a socket on a link. protocol is an EtherType, and filter decides which packets the process receives.
func openSocket(ns netns.NS, link Link, protocol uint16, filter []bpf.Instruction) (*socket, error) {
	s := &socket{Index: link.Index, MAC: link.MAC, protocol: toNetworkOrder(protocol)}
	err := ns.Do(func() error {
		fd, err := openPacketSocket(link, s.protocol, filter)
		if err == nil {
			s.file = os.NewFile(uintptr(fd), "lan:"+link.Name)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open the LAN in %s: %w", ns, err)
	}
	return s, nil
}

// InterfaceByAddr finds the link that has an address, in the namespace of the calling thread.
func InterfaceByAddr(addr netip.Addr) (*net.Interface, error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, err
	}

	for _, l := range links {
		addrs, err := l.Addrs()
		if err != nil {
			return nil, err
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr() == addr && l.Flags&net.FlagLoopback == 0 {
				return &l, nil
			}
		}
	}
	return nil, fmt.Errorf("%w with the address %s", ErrNoLink, addr)
}

// openPacketSocket opens a socket that has its filter before it receives anything.
func openPacketSocket(link Link, protocol uint16, filter []bpf.Instruction) (_ int, err error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("open a packet socket: %w", err)
	}
	defer func() {
		if err != nil {
			unix.Close(fd)
		}
	}()

	if err := attachFilter(fd, filter); err != nil {
		return 0, err
	}

	if isWireless(link) {
		promiscuous := unix.PacketMreq{Ifindex: int32(link.Index), Type: unix.PACKET_MR_PROMISC}
		if err := unix.SetsockoptPacketMreq(fd, unix.SOL_PACKET, unix.PACKET_ADD_MEMBERSHIP, &promiscuous); err != nil {
			return 0, fmt.Errorf("make a wireless link promiscuous: %w", err)
		}
	}

	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: protocol, Ifindex: link.Index}); err != nil {
		return 0, fmt.Errorf("bind to link %s: %w", link.Name, err)
	}
	return fd, nil
}

func attachFilter(fd int, filter []bpf.Instruction) error {
	raw, err := bpf.Assemble(filter)
	if err != nil {
		return fmt.Errorf("assemble the filter: %w", err)
	}
	program := make([]unix.SockFilter, len(raw))
	for i, r := range raw {
		program[i] = unix.SockFilter{Code: r.Op, Jt: r.Jt, Jf: r.Jf, K: r.K}
	}
	fprog := &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, fprog); err != nil {
		return fmt.Errorf("attach the filter: %w", err)
	}
	return nil
}

// isWireless reports whether a link is wireless. On some machines, such as Raspberry Pis, such links lose broadcasts
// unless they are promiscuous (metallb#284, raspberrypi/linux#2677).
func isWireless(link Link) bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	ifr, err := unix.NewIfreq(link.Name)
	const siocGIWName = 0x8B01 // include/uapi/linux/wireless.h: only wireless links answer it
	return err == nil && unix.IoctlIfreq(fd, siocGIWName, ifr) == nil
}

func toNetworkOrder(v uint16) uint16 { return v<<8 | v>>8 }

// Receive reads the next packet, cut to the length of buf. After Close its error wraps os.ErrClosed.
func (s *socket) Receive(buf []byte) (n int, err error) {
	if n, err = s.file.Read(buf); err != nil {
		return 0, fmt.Errorf("receive on the LAN: %w", err)
	}
	return n, nil
}

// receiveMessage reads packets until parse accepts one that another machine has sent: access points send broadcasts back.
func (s *socket) receiveMessage(parse func(packet []byte) (Message, bool)) (Message, error) {
	var buf [maxPacketLen]byte
	for {
		n, err := s.Receive(buf[:])
		if err != nil {
			return Message{}, err
		}
		if m, ok := parse(buf[:n]); ok && m.MAC != s.MAC {
			return m, nil
		}
	}
}

// SetReadDeadline limits the time of Receive, as that of os.File does for Read.
func (s *socket) SetReadDeadline(t time.Time) error { return s.file.SetReadDeadline(t) }

// Send sends a packet to a machine on the link, or to a group of them.
func (s *socket) Send(to MAC, packet []byte) error {
	raw, err := s.file.SyscallConn()
	if err != nil {
		return err
	}

	addr := &unix.SockaddrLinklayer{Protocol: s.protocol, Ifindex: s.Index, Halen: uint8(len(to))}
	copy(addr.Addr[:], to[:])
	var failed error
	err = raw.Write(func(fd uintptr) bool {
		failed = unix.Sendto(int(fd), packet, 0, addr)
		return failed != unix.EAGAIN && failed != unix.EINTR
	})
	if err = errors.Join(err, failed); err != nil {
		return fmt.Errorf("send on the LAN: %w", err)
	}
	return nil
}

// Close ends Receive.
func (s *socket) Close() error { return s.file.Close() }
