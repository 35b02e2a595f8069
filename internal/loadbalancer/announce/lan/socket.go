//go:build linux

package lan

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// ErrNoLink means that the node has no suitable interface, for example because it is still being created.
var ErrNoLink = errors.New("the node has no usable link")

// MAC is an Ethernet address.
type MAC [6]byte

// Broadcast is the Ethernet broadcast address.
var Broadcast = MAC{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

// socket is a packet socket for one protocol on one interface. It sends and receives packets without their Ethernet
// headers. It is safe for concurrent use.
type socket struct {
	MAC   MAC // the interface's MAC address
	Index int // the interface's index in its network namespace

	file     *os.File
	protocol uint16 // the EtherType, in network byte order
}

// Open returns a Transport on the interface that has nodeAddr. It uses ARP, or NDP if nodeAddr is an IPv6 address. A
// kernel filter keeps all other packets from reaching the process. If no interface has the address, the error wraps
// ErrNoLink.
func Open(ns netns.NS, nodeAddr netip.Addr) (Transport, error) {
	link, err := findLinkByAddr(ns, nodeAddr)
	if err != nil {
		return nil, err
	}
	return openTransport(ns, link, nodeAddr)
}

// findLinkByAddr returns the interface that has addr and is not down.
func findLinkByAddr(ns netns.NS, addr netip.Addr) (Link, error) {
	links, err := listLinks(ns, []netip.Addr{addr}, nil)
	for _, link := range links {
		if link.HasAddr(addr) && !link.Down {
			return link, nil
		}
	}
	return Link{}, fmt.Errorf("open the LAN of %s in %s: %w", addr, ns, cmp.Or(err, ErrNoLink))
}

// openTransport opens an ARP or NDP Transport on an interface, depending on the IP family of source. NDP uses source as
// the source address of its advertisements.
func openTransport(ns netns.NS, link Link, source netip.Addr) (Transport, error) {
	if source.Is6() {
		sock, err := openSocket(ns, link, unix.ETH_P_IPV6, ndpFilter)
		if err != nil {
			return nil, err
		}
		return &ndpLink{socket: sock, netns: ns, sourceAddr: source, joinedGroups: map[netip.Addr]bool{}}, nil
	}

	sock, err := openSocket(ns, link, unix.ETH_P_ARP, arpFilter)
	if err != nil {
		return nil, err
	}
	return arpLink{socket: sock}, nil
}

// openSocket opens a packet socket on an interface in the network namespace. filter selects the packets that it
// receives.
func openSocket(ns netns.NS, link Link, etherType uint16, filter []bpf.Instruction) (*socket, error) {
	s := &socket{Index: link.Index, MAC: link.MAC, protocol: toNetworkOrder(etherType)}
	err := ns.Do(func() error {
		fd, err := openPacketSocket(link, s.protocol, filter)
		if err != nil {
			return err
		}
		s.file = os.NewFile(uintptr(fd), "lan:"+link.Name)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("open the LAN in %s: %w", ns, err)
	}
	return s, nil
}

// InterfaceByAddr returns the non-loopback interface that has addr, in the network namespace of the calling thread.
func InterfaceByAddr(addr netip.Addr) (*net.Interface, error) {
	ifaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}

	for _, iface := range ifaces {
		ifaceAddrs, err := iface.Addrs()
		if err != nil {
			return nil, err
		}

		isLoopback := iface.Flags&net.FlagLoopback != 0
		for _, ifaceAddr := range ifaceAddrs {
			prefix, err := netip.ParsePrefix(ifaceAddr.String())
			if err == nil && prefix.Addr() == addr && !isLoopback {
				return &iface, nil
			}
		}
	}
	return nil, fmt.Errorf("%w with the address %s", ErrNoLink, addr)
}

// openPacketSocket opens an AF_PACKET socket and returns its file descriptor. It attaches the filter before binding the
// socket, so that no unfiltered packet is received.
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

	// On some machines, such as Raspberry Pis, wireless interfaces lose broadcasts unless they are in promiscuous mode
	// (metallb#284, raspberrypi/linux#2677).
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

// attachFilter assembles a BPF program and attaches it to the socket.
func attachFilter(fd int, filter []bpf.Instruction) error {
	instructions, err := bpf.Assemble(filter)
	if err != nil {
		return fmt.Errorf("assemble the filter: %w", err)
	}

	program := make([]unix.SockFilter, len(instructions))
	for i, ins := range instructions {
		program[i] = unix.SockFilter{Code: ins.Op, Jt: ins.Jt, Jf: ins.Jf, K: ins.K}
	}

	fprog := &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, fprog); err != nil {
		return fmt.Errorf("attach the filter: %w", err)
	}
	return nil
}

// isWireless reports whether an interface is wireless, by trying an ioctl that only wireless interfaces support.
func isWireless(link Link) bool {
	const siocGIWName = 0x8B01 // SIOCGIWNAME in include/uapi/linux/wireless.h

	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)

	request, err := unix.NewIfreq(link.Name)
	if err != nil {
		return false
	}
	return unix.IoctlIfreq(fd, siocGIWName, request) == nil
}

func toNetworkOrder(v uint16) uint16 { return v<<8 | v>>8 }

// Receive reads the next packet into buf, truncating it if necessary. After Close, the error wraps os.ErrClosed.
func (s *socket) Receive(buf []byte) (int, error) {
	n, err := s.file.Read(buf)
	if err != nil {
		return 0, fmt.Errorf("receive on the LAN: %w", err)
	}
	return n, nil
}

// receiveMessage reads packets until parse accepts one. It skips this interface's own packets, because wireless access
// points send broadcasts back to their sender.
func (s *socket) receiveMessage(parse func(packet []byte) (Message, bool)) (Message, error) {
	var buf [maxPacketLen]byte
	for {
		n, err := s.Receive(buf[:])
		if err != nil {
			return Message{}, err
		}
		if msg, ok := parse(buf[:n]); ok && msg.MAC != s.MAC {
			return msg, nil
		}
	}
}

// SetReadDeadline sets the deadline for Receive; see os.File.SetReadDeadline.
func (s *socket) SetReadDeadline(t time.Time) error { return s.file.SetReadDeadline(t) }

// Send sends a packet to a unicast, multicast or broadcast MAC address.
func (s *socket) Send(to MAC, packet []byte) error {
	rawConn, err := s.file.SyscallConn()
	if err != nil {
		return err
	}

	addr := &unix.SockaddrLinklayer{Protocol: s.protocol, Ifindex: s.Index, Halen: uint8(len(to))}
	copy(addr.Addr[:], to[:])

	var sendErr error
	writeErr := rawConn.Write(func(fd uintptr) bool {
		sendErr = unix.Sendto(int(fd), packet, 0, addr)
		// Returning false makes Write wait until the socket is writable, and call this function again.
		return sendErr != unix.EAGAIN && sendErr != unix.EINTR
	})
	if err := errors.Join(writeErr, sendErr); err != nil {
		return fmt.Errorf("send on the LAN: %w", err)
	}
	return nil
}

// Close closes the socket, which unblocks Receive.
func (s *socket) Close() error { return s.file.Close() }
