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

// peerPath is how a node reaches a peer at the moment.
type peerPath struct {
	local, remote      netip.Addr
	device             string     // to which sockets are bound; may be empty
	onLink             bool       // the peer is in a network of the node
	nextHop4, nextHop6 netip.Addr // of the link with the local address; each may be invalid
	routerID           netip.Addr
}

// findPath asks the kernel for the addresses of a session.
func findPath(ctx context.Context, cfg *Config, s *model.BGPSession) (p peerPath, err error) {
	p = peerPath{remote: s.Addr, device: cmp.Or(s.Interface, s.VRF)}
	if s.Interface != "" {
		if p.remote, err = findRouter(ctx, cfg.Netns, s.Interface); err != nil {
			return p, err
		}
	}

	var addrs []netlink.Addr
	err = cfg.Netns.Do(func() error {
		dialer := net.Dialer{Control: bfd.SocketControl(p.device, p.remote.Is6(), nil)}
		if s.Source.IsValid() {
			dialer.LocalAddr = net.UDPAddrFromAddrPort(netip.AddrPortFrom(s.Source, 0))
		}
		probe, err := dialer.DialContext(ctx, "udp", netip.AddrPortFrom(p.remote, s.Port).String()) // sends nothing
		if err != nil {
			return err
		}
		defer probe.Close()
		p.local = probe.LocalAddr().(*net.UDPAddr).AddrPort().Addr().WithZone("").Unmap()
		addrs, err = listAddrs()
		return err
	})
	if errors.Is(err, unix.EADDRNOTAVAIL) && s.Source.IsValid() {
		return p, fmt.Errorf("the node does not have the sourceAddress %s; select its node with nodeSelectors", s.Source)
	}

	if err != nil {
		return p, fmt.Errorf("find a route to %s: %w", p.remote, unwrapSocketError(err))
	}

	p.selectNextHops(addrs, cfg.Addrs)
	p.routerID = cmp.Or(s.RouterID, p.nextHop4, defaultRouterID(cfg))
	return p, nil
}

func listAddrs() ([]netlink.Addr, error) {
	return netns.RetryDump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
}

// watchNextHops sends the path again whenever its next hops have changed, until ctx ends. A link may get its address of
// the other IP family late, as from a router advertisement, or get another one.
func (p peerPath) watchNextHops(ctx context.Context, cfg *Config, changed chan<- peerPath) {
	const missing, complete = time.Second, 10 * time.Second
	for {
		pause := complete
		if !p.nextHop4.IsValid() || !p.nextHop6.IsValid() {
			pause = missing
		}
		if wake.Sleep(ctx, pause) != nil {
			return
		}

		var addrs []netlink.Addr
		if cfg.Netns.Do(func() (err error) { addrs, err = listAddrs(); return err }) != nil {
			continue
		}

		next := p
		next.nextHop4, next.nextHop6 = netip.Addr{}, netip.Addr{}
		next.selectNextHops(addrs, cfg.Addrs)
		if next == p {
			continue
		}

		select {
		case changed <- next:
			p = next
		case <-ctx.Done():
		}
	}
}

// defaultRouterID is for a link without IPv4. Routers from before RFC 6286 accept only a unicast address.
func defaultRouterID(cfg *Config) netip.Addr {
	if i := slices.IndexFunc(cfg.Addrs, netip.Addr.Is4); i >= 0 {
		return cfg.Addrs[i]
	}
	var hashed [4]byte // MetalLB's choice, so that the router ID stays
	binary.LittleEndian.PutUint32(hashed[:], crc32.ChecksumIEEE([]byte(cfg.Node)))
	if first := hashed[0]; first == 0 || first == 127 || first >= 224 {
		hashed[0] = 1 + first%126
	}
	return netip.AddrFrom4(hashed)
}

// selectNextHops finds the next hops. Of several addresses on the link, those in own come first.
func (p *peerPath) selectNextHops(all []netlink.Addr, own []netip.Addr) {
	addrOf := func(a netlink.Addr) netip.Addr {
		addr, _ := netip.AddrFromSlice(a.IP)
		return addr.Unmap()
	}

	use := func(addr netip.Addr, preferred bool) {
		hop := &p.nextHop4
		if addr.Is6() {
			hop = &p.nextHop6
		}
		if !addr.IsLoopback() && (addr.Is4() || !addr.IsLinkLocalUnicast()) && (preferred || !hop.IsValid()) {
			*hop = addr
		}
	}

	link := slices.IndexFunc(all, func(a netlink.Addr) bool { return addrOf(a) == p.local })
	for _, a := range all {
		remote := net.IP(p.remote.AsSlice())
		p.onLink = p.onLink || a.Contains(remote) || (a.Peer != nil && a.Peer.Contains(remote))
		const unfit = unix.IFA_F_TEMPORARY | unix.IFA_F_TENTATIVE // for IPv4, the first means secondary
		if link >= 0 && a.LinkIndex == all[link].LinkIndex && a.Flags&unfit == 0 {
			use(addrOf(a), slices.Contains(own, addrOf(a)))
		}
	}

	use(p.local, true)
	if p.local.Is4() {
		p.nextHop4 = p.local // also at the loopback
	}
}

// dial connects to the peer. The TTL is 255 whatever the settings are: MetalLB's native speaker also reaches distant
// peers without ebgpMultiHop, and routers with TTL security accept nothing else.
func (p peerPath) dial(ctx context.Context, cfg *Config, s *model.BGPSession) (conn net.Conn, err error) {
	to := netip.AddrPortFrom(p.remote, s.Port)
	dialer := net.Dialer{
		Timeout:   dialTimeout,
		LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(p.local, 0)),
		Control:   bfd.SocketControl(p.device, p.remote.Is6(), func(fd int) error { return setTCPMD5(fd, p.remote, s.Password) }),
	}

	dialer.SetMultipathTCP(false) // it has no signatures
	err = cfg.Netns.Do(func() error {
		conn, err = dialer.DialContext(ctx, "tcp", to.String())
		return err
	})

	switch {
	case err == nil:
		return conn, nil
	case os.IsTimeout(err) && s.Password != "":
		return nil, fmt.Errorf("no answer from %s; the password may be wrong, or the peer is down or behind a firewall", to)
	case os.IsTimeout(err):
		return nil, fmt.Errorf("no answer from %s; the peer may need a password, or is down or behind a firewall", to)
	}
	return nil, fmt.Errorf("connect to %s: %w", to, unwrapSocketError(err))
}

// setTCPMD5 has the kernel sign and check the segments of a connection (RFC 2385).
func setTCPMD5(fd int, peer netip.Addr, password model.Password) error {
	if password == "" {
		return nil
	}

	signature := unix.TCPMD5Sig{Keylen: uint16(len(password))}
	copy(signature.Key[:], password)
	offset := 2 // of the address in a sockaddr, after the family
	signature.Addr.Family = unix.AF_INET
	if peer.Is6() {
		signature.Addr.Family = unix.AF_INET6
		offset = 6
	}

	copy(signature.Addr.Data[offset:], peer.AsSlice())
	if err := unix.SetsockoptTCPMD5Sig(fd, unix.IPPROTO_TCP, unix.TCP_MD5SIG, &signature); err != nil {
		return fmt.Errorf("set the password, which needs a kernel with CONFIG_TCP_MD5SIG: %w", err)
	}
	return nil
}

// unwrapSocketError removes the addresses from the error of a socket. With its random port, every attempt would have a new reason.
func unwrapSocketError(err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		err = op.Err
	}
	if call, ok := err.(*os.SyscallError); ok {
		return call.Err
	}
	return err
}
