//go:build linux

package heartbeat

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// enableICMPErrors makes the kernel queue ICMP errors, such as "port unreachable", for readClosedPortErrors.
func enableICMPErrors(conn *net.UDPConn) error {
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}

	level, option := unix.SOL_IP, unix.IP_RECVERR
	if conn.LocalAddr().(*net.UDPAddr).IP.To4() == nil {
		level, option = unix.SOL_IPV6, unix.IPV6_RECVERR
	}

	var setErr error
	controlErr := raw.Control(func(fd uintptr) { setErr = unix.SetsockoptInt(int(fd), level, option, 1) })
	return errors.Join(controlErr, setErr)
}

// readClosedPortErrors drains the socket's error queue. It returns the addresses of the nodes that have answered with
// ICMP "port unreachable" since the last call, which means that no agent is listening there.
func readClosedPortErrors(conn *net.UDPConn) (addrs []netip.Addr) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil
	}

	_ = raw.Control(func(fd uintptr) {
		buf := make([]byte, maxMessageLen)
		oob := make([]byte, 256)
		for {
			_, oobLen, _, dst, err := unix.Recvmsg(int(fd), buf, oob, unix.MSG_ERRQUEUE|unix.MSG_DONTWAIT)
			if err != nil {
				return // the queue is empty
			}
			if !isConnRefused(oob[:oobLen]) {
				continue
			}

			// For an entry in the error queue, the address is the destination of the packet that was refused.
			switch dst := dst.(type) {
			case *unix.SockaddrInet4:
				addrs = append(addrs, netip.AddrFrom4(dst.Addr))
			case *unix.SockaddrInet6:
				addrs = append(addrs, netip.AddrFrom16(dst.Addr))
			}
		}
	})
	return addrs
}

// isConnRefused reports whether the control message of an entry in a socket's error queue has the errno ECONNREFUSED.
func isConnRefused(oob []byte) bool {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil || len(messages) == 0 || len(messages[0].Data) < 4 {
		return false
	}
	errno := unix.Errno(binary.NativeEndian.Uint32(messages[0].Data))
	return errno == unix.ECONNREFUSED
}
