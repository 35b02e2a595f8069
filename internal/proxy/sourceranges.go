package proxy

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/proxy/wire"
)

var (
	errOutsideSourceRanges = errors.New("the client is outside loadBalancerSourceRanges")
	errBypassedService     = errors.New("the client has not come through the Service of the Gateway or the class")
)

// checkPeer says why a new connection is refused; nil if it is not. A Gateway or a class has its own address, and its
// Service has the ranges. So clients from outside must not get past that Service by the address of a node.
func (a *acceptor) checkPeer(peer netip.Addr, translated func() bool) error {
	s := a.server
	ownAddress := a.gateway != nil || a.entry.class != ""
	switch {
	case a.gateway == nil && !s.sourceRangesAdmit(a.entry.class, peer):
		return errOutsideSourceRanges
	case ownAddress && s.cfg.Pod == nil && !translated() && !s.isClusterAddr(peer):
		return errBypassedService
	}
	return nil
}

// sourceRangesAdmit reports whether the source ranges of the Service in front let a peer in. It judges the peer of the
// connection, as the dataplane does at the load balancer address, so no header can get a client in.
func (s *Server) sourceRangesAdmit(class string, peer netip.Addr) bool {
	service := model.ClassService(class)
	if s.cfg.Pod != nil {
		service = s.cfg.Pod.SourceRangesService
	}
	return s.latestSnapshot.Load().ProxyServiceAdmits(service, peer) || slices.Contains(s.cfg.Addrs, peer)
}

// isClusterAddr reports whether a peer is a node or a pod. Another node may have translated their connections.
func (s *Server) isClusterAddr(peer netip.Addr) bool {
	return s.latestSnapshot.Load().IsNodeOrPod(peer) || slices.Contains(s.cfg.Addrs, peer)
}

// isDNATed reports whether this node has changed the destination of a connection, as it does for a Service.
func isDNATed(socket net.Conn) bool {
	c, ok := socket.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return false
	}
	local := wire.ToAddrPort(socket.LocalAddr())
	var original netip.AddrPort
	_ = raw.Control(func(fd uintptr) { original = originalDestination(int(fd), local.Addr().Is6()) }) // or it is closed
	return original.IsValid() && original != netip.AddrPortFrom(local.Addr().WithZone(""), local.Port())
}

// originalDestination asks conntrack, and returns the zero value if that does not know the connection. Package unix has
// no function for SO_ORIGINAL_DST, so it uses two whose results begin with room for a socket address.
func originalDestination(fd int, ipv6 bool) netip.AddrPort {
	if ipv6 {
		got, err := unix.GetsockoptIPv6MTUInfo(fd, unix.SOL_IPV6, unix.SO_ORIGINAL_DST)
		if err != nil {
			return netip.AddrPort{}
		}
		port := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, got.Addr.Port))
		return netip.AddrPortFrom(netip.AddrFrom16(got.Addr.Addr), port)
	}
	got, err := unix.GetsockoptIPv6Mreq(fd, unix.SOL_IP, unix.SO_ORIGINAL_DST)
	if err != nil {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(got.Multiaddr[4:8])), binary.BigEndian.Uint16(got.Multiaddr[2:]))
}
