//go:build linux

package bgp

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/loadbalancer/announce/bfd"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
)

const dialTimeout = 5 * time.Second

// peerPath describes how the node currently reaches a BGP peer: the addresses of both ends, and the next hops for
// routes.
type peerPath struct {
	local, remote netip.Addr
	device        string // the interface or VRF to bind sockets to; may be empty
	onLink        bool   // the peer is in one of the node's subnets
	// nextHop4 and nextHop6 are addresses of the interface that has the local address. Either may be zero.
	nextHop4, nextHop6 netip.Addr
	routerID           netip.Addr
}

// findPath determines the local address, the next hops and the router ID for a session. For an unnumbered session, it
// also discovers the peer's address.
func findPath(ctx context.Context, cfg *Config, settings *model.BGPSession) (path peerPath, err error) {
	path = peerPath{remote: settings.Addr, device: cmp.Or(settings.Interface, settings.VRF)}
	if settings.Interface != "" {
		path.remote, err = findRouter(ctx, cfg.Netns, settings.Interface)
		if err != nil {
			return path, err
		}
	}

	var addrs []netlink.Addr
	err = cfg.Netns.Do(func() (err error) {
		path.local, err = path.lookUpLocalAddr(ctx, settings)
		if err != nil {
			return err
		}
		addrs, err = listAddrs()
		return err
	})
	if errors.Is(err, unix.EADDRNOTAVAIL) && settings.Source.IsValid() {
		return path, fmt.Errorf("the node does not have the sourceAddress %s; select its node with nodeSelectors",
			settings.Source)
	}
	if err != nil {
		return path, fmt.Errorf("find a route to %s: %w", path.remote, unwrapSocketError(err))
	}

	path.selectNextHops(addrs, cfg.Addrs)
	path.routerID = cmp.Or(settings.RouterID, path.nextHop4, defaultRouterID(cfg))
	return path, nil
}

// lookUpLocalAddr returns the source address that the kernel uses to reach the peer, in the network namespace of the
// calling thread. It connects a UDP socket to find out, which sends no packet.
func (p peerPath) lookUpLocalAddr(ctx context.Context, settings *model.BGPSession) (netip.Addr, error) {
	dialer := net.Dialer{Control: bfd.SocketControl(p.device, p.remote.Is6(), nil)}
	if settings.Source.IsValid() {
		dialer.LocalAddr = net.UDPAddrFromAddrPort(netip.AddrPortFrom(settings.Source, 0))
	}

	conn, err := dialer.DialContext(ctx, "udp", netip.AddrPortFrom(p.remote, settings.Port).String())
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()

	local := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	return local.Addr().WithZone("").Unmap(), nil
}

// listAddrs returns the addresses of all interfaces in the network namespace of the calling thread.
func listAddrs() ([]netlink.Addr, error) {
	return netns.RetryDump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
}

// watchNextHops polls the node's addresses until ctx is canceled, and sends the path to updates whenever its next hops
// change. An interface may get its address of the other IP family late, for example from a router advertisement, and
// that address may change.
func (p peerPath) watchNextHops(ctx context.Context, cfg *Config, updates chan<- peerPath) {
	const (
		fastPollInterval = time.Second // used while a next hop is missing
		slowPollInterval = 10 * time.Second
	)

	for {
		interval := slowPollInterval
		if !p.nextHop4.IsValid() || !p.nextHop6.IsValid() {
			interval = fastPollInterval
		}
		if err := wake.Sleep(ctx, interval); err != nil {
			return
		}

		var addrs []netlink.Addr
		err := cfg.Netns.Do(func() (err error) {
			addrs, err = listAddrs()
			return err
		})
		if err != nil {
			continue
		}

		// Select the next hops from scratch, because selectNextHops would keep old ones.
		next := p
		next.nextHop4 = netip.Addr{}
		next.nextHop6 = netip.Addr{}
		next.selectNextHops(addrs, cfg.Addrs)
		if next == p {
			continue
		}

		select {
		case updates <- next:
			p = next
		case <-ctx.Done():
		}
	}
}

// defaultRouterID returns the router ID for a session on an interface without an IPv4 address. It is the node's IPv4
// address if it has one, and otherwise a hash of the node's name.
func defaultRouterID(cfg *Config) netip.Addr {
	if i := slices.IndexFunc(cfg.Addrs, netip.Addr.Is4); i >= 0 {
		return cfg.Addrs[i]
	}

	// Use the same hash as MetalLB, so that a migration keeps the router ID.
	var id [4]byte
	binary.LittleEndian.PutUint32(id[:], crc32.ChecksumIEEE([]byte(cfg.Node)))

	// Routers that predate RFC 6286 accept only a unicast address.
	if first := id[0]; first == 0 || first == 127 || first >= 224 {
		id[0] = 1 + first%126
	}
	return netip.AddrFrom4(id)
}

// selectNextHops chooses an IPv4 and an IPv6 next hop from the interface that has the connection's local address. It
// prefers that address itself, and then one of nodeAddrs. It also sets p.onLink.
func (p *peerPath) selectNextHops(addrs []netlink.Addr, nodeAddrs []netip.Addr) {
	const unusableFlags = unix.IFA_F_TEMPORARY | unix.IFA_F_TENTATIVE // for IPv4, IFA_F_TEMPORARY means secondary

	remote := net.IP(p.remote.AsSlice())
	localIndex := slices.IndexFunc(addrs, func(a netlink.Addr) bool { return toNetipAddr(a) == p.local })
	for _, a := range addrs {
		// The peer is on-link if it is in the subnet of any interface, or at the other end of a point-to-point link.
		if a.Contains(remote) || (a.Peer != nil && a.Peer.Contains(remote)) {
			p.onLink = true
		}

		onLocalInterface := localIndex >= 0 && a.LinkIndex == addrs[localIndex].LinkIndex
		addr := toNetipAddr(a)
		if !onLocalInterface || a.Flags&unusableFlags != 0 || !canBeNextHop(addr) {
			continue
		}

		// Use the first address of each IP family, unless a later one is in nodeAddrs.
		nextHop := &p.nextHop4
		if addr.Is6() {
			nextHop = &p.nextHop6
		}
		if !nextHop.IsValid() || slices.Contains(nodeAddrs, addr) {
			*nextHop = addr
		}
	}

	// For routes of the connection's own IP family, the next hop is the connection's local address.
	switch {
	case !p.local.Is6():
		p.nextHop4 = p.local // even if it is a loopback address
	case canBeNextHop(p.local):
		p.nextHop6 = p.local
	}
}

// canBeNextHop reports whether addr is neither a loopback address nor an IPv6 link-local address.
func canBeNextHop(addr netip.Addr) bool {
	return !addr.IsLoopback() && (addr.Is4() || !addr.IsLinkLocalUnicast())
}

func toNetipAddr(a netlink.Addr) netip.Addr {
	addr, _ := netip.AddrFromSlice(a.IP)
	return addr.Unmap()
}

// dial opens the TCP connection to the peer. It always uses TTL 255, even without ebgpMultiHop. MetalLB's native
// speaker also reaches distant peers without that setting, and routers with TTL security require 255.
func (p peerPath) dial(ctx context.Context, cfg *Config, settings *model.BGPSession) (conn net.Conn, err error) {
	setPassword := func(fd int) error { return setTCPMD5(fd, p.remote, settings.Password) }
	dialer := net.Dialer{
		Timeout:   dialTimeout,
		LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(p.local, 0)),
		Control:   bfd.SocketControl(p.device, p.remote.Is6(), setPassword),
	}
	dialer.SetMultipathTCP(false) // Multipath TCP does not support MD5 signatures

	dst := netip.AddrPortFrom(p.remote, settings.Port)
	err = cfg.Netns.Do(func() error {
		conn, err = dialer.DialContext(ctx, "tcp", dst.String())
		return err
	})

	switch {
	case err == nil:
		return conn, nil
	case os.IsTimeout(err) && settings.Password != "":
		return nil, fmt.Errorf("no answer from %s; the password may be wrong, or the peer is down or behind a firewall", dst)
	case os.IsTimeout(err):
		return nil, fmt.Errorf("no answer from %s; the peer may need a password, or is down or behind a firewall", dst)
	}
	return nil, fmt.Errorf("connect to %s: %w", dst, unwrapSocketError(err))
}

// setTCPMD5 enables TCP MD5 signatures (RFC 2385) on a socket. It does nothing if the password is empty.
func setTCPMD5(fd int, peer netip.Addr, password model.Password) error {
	if password == "" {
		return nil
	}

	signature := unix.TCPMD5Sig{Keylen: uint16(len(password))}
	copy(signature.Key[:], password)

	addrOffset := 2 // where the address starts in a sockaddr, counted from the end of the family field
	signature.Addr.Family = unix.AF_INET
	if peer.Is6() {
		addrOffset = 6
		signature.Addr.Family = unix.AF_INET6
	}
	copy(signature.Addr.Data[addrOffset:], peer.AsSlice())

	if err := unix.SetsockoptTCPMD5Sig(fd, unix.IPPROTO_TCP, unix.TCP_MD5SIG, &signature); err != nil {
		return fmt.Errorf("set the password, which needs a kernel with CONFIG_TCP_MD5SIG: %w", err)
	}
	return nil
}

// unwrapSocketError strips the addresses and the system call name from a socket error. The addresses include a random
// local port, which would make every failed attempt look like a new problem.
func unwrapSocketError(err error) error {
	if opErr, ok := errors.AsType[*net.OpError](err); ok {
		err = opErr.Err
	}
	if syscallErr, ok := err.(*os.SyscallError); ok {
		return syscallErr.Err
	}
	return err
}
