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

// checkPeer returns an error if a new connection from peer must be refused. cameThroughService needs a system call, so
// it is called only if its result matters.
func (a *acceptor) checkPeer(peer netip.Addr, cameThroughService func() bool) error {
	s := a.server
	if a.gateway == nil && !s.sourceRangesAdmit(a.entryPoint.class, peer) {
		return errOutsideSourceRanges
	}

	// A Gateway, or a class with a dedicated address, has its source ranges enforced only at its Service. So refuse an
	// external client that bypasses the Service by connecting straight to the node.
	hasDedicatedAddress := a.gateway != nil || a.entryPoint.class != ""
	if hasDedicatedAddress && s.cfg.Pod == nil && !cameThroughService() && !s.isClusterAddr(peer) {
		return errBypassedService
	}
	return nil
}

// sourceRangesAdmit reports whether the loadBalancerSourceRanges of the proxy's Service allow peer. Like the dataplane,
// it checks the address of the connection, so that no header can grant access.
func (s *Server) sourceRangesAdmit(class string, peer netip.Addr) bool {
	service := model.ClassService(class)
	if s.cfg.Pod != nil {
		service = s.cfg.Pod.SourceRangesService
	}
	return s.latestSnapshot.Load().ProxyServiceAdmits(service, peer) || slices.Contains(s.cfg.Addrs, peer)
}

// isClusterAddr reports whether peer is a node or a pod. When such a client connects to a Service, the DNAT may happen
// on the client's node, so this node cannot tell that the Service was used.
func (s *Server) isClusterAddr(peer netip.Addr) bool {
	return s.latestSnapshot.Load().IsNodeOrPod(peer) || slices.Contains(s.cfg.Addrs, peer)
}

// isDNATed reports whether this node has translated the destination of a TCP connection, as it does for a Service.
func isDNATed(socket net.Conn) bool {
	sysConn, ok := socket.(syscall.Conn)
	if !ok {
		return false
	}
	rawConn, err := sysConn.SyscallConn()
	if err != nil {
		return false
	}

	local := wire.ToAddrPort(socket.LocalAddr())
	var original netip.AddrPort
	_ = rawConn.Control(func(fd uintptr) { // fails only if the socket is closed
		original = originalDestination(int(fd), local.Addr().Is6())
	})

	localWithoutZone := netip.AddrPortFrom(local.Addr().WithZone(""), local.Port())
	return original.IsValid() && original != localWithoutZone
}

// originalDestination returns the destination of a connection before DNAT, or the zero value if conntrack has no entry
// for it. Package unix has no getter for SO_ORIGINAL_DST. So this function borrows the getters of two unrelated
// options, whose result types are large enough for the socket address that the kernel writes.
func originalDestination(fd int, ipv6 bool) netip.AddrPort {
	if ipv6 {
		info, err := unix.GetsockoptIPv6MTUInfo(fd, unix.SOL_IPV6, unix.SO_ORIGINAL_DST)
		if err != nil {
			return netip.AddrPort{}
		}
		portBytes := binary.NativeEndian.AppendUint16(nil, info.Addr.Port) // in network byte order
		return netip.AddrPortFrom(netip.AddrFrom16(info.Addr.Addr), binary.BigEndian.Uint16(portBytes))
	}

	mreq, err := unix.GetsockoptIPv6Mreq(fd, unix.SOL_IP, unix.SO_ORIGINAL_DST)
	if err != nil {
		return netip.AddrPort{}
	}
	sockaddr := mreq.Multiaddr // a struct sockaddr_in: 2 bytes of family, 2 of port, 4 of address
	addr := netip.AddrFrom4([4]byte(sockaddr[4:8]))
	return netip.AddrPortFrom(addr, binary.BigEndian.Uint16(sockaddr[2:]))
}
