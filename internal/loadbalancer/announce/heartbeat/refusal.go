//go:build linux

package heartbeat

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// enableICMPErrors makes the kernel keep the answers "port unreachable" for refusals.
func enableICMPErrors(conn *net.UDPConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	level, option := unix.SOL_IP, unix.IP_RECVERR
	if conn.LocalAddr().(*net.UDPAddr).IP.To4() == nil {
		level, option = unix.SOL_IPV6, unix.IPV6_RECVERR
	}
	var set error
	err = raw.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), level, option, 1) })
	return errors.Join(err, set)
}

// readClosedPortErrors returns the nodes that have answered since the last call that no agent listens there.
func readClosedPortErrors(conn *net.UDPConn) (nodes []netip.Addr) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil
	}

	_ = raw.Control(func(fd uintptr) {
		for message, control := make([]byte, maxMessageLen), make([]byte, 256); ; {
			_, n, _, to, err := unix.Recvmsg(int(fd), message, control, unix.MSG_ERRQUEUE|unix.MSG_DONTWAIT)
			if err != nil {
				return // there are no more
			}

			all, err := unix.ParseSocketControlMessage(control[:n])
			if err != nil || len(all) == 0 || len(all[0].Data) < 4 ||
				unix.Errno(binary.NativeEndian.Uint32(all[0].Data)) != unix.ECONNREFUSED {
				continue
			}

			switch to := to.(type) {
			case *unix.SockaddrInet4:
				nodes = append(nodes, netip.AddrFrom4(to.Addr))
			case *unix.SockaddrInet6:
				nodes = append(nodes, netip.AddrFrom16(to.Addr))
			}
		}
	})
	return nodes
}
