//go:build linux

package heartbeat

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// enableICMPErrors makes the kernel queue ICMP errors, such as "port unreachable", for readICMPErrors.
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

// icmpError is an ICMP error about a packet to an agent.
type icmpError struct {
	addr netip.Addr
	kind icmpKind
}

type icmpKind uint8

const (
	portClosed      icmpKind = iota + 1 // the node is up, but no agent listens there
	hostUnreachable                     // the node does not answer ARP or NDP
)

// readICMPErrors drains the socket's error queue, and returns the errors that say something about a node.
func readICMPErrors(conn *net.UDPConn) (errs []icmpError) {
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
			kind := parseICMPKind(oob[:oobLen])
			if kind == 0 {
				continue
			}

			// For an entry in the error queue, the address is the destination of the packet that was refused.
			switch dst := dst.(type) {
			case *unix.SockaddrInet4:
				errs = append(errs, icmpError{addr: netip.AddrFrom4(dst.Addr), kind: kind})
			case *unix.SockaddrInet6:
				errs = append(errs, icmpError{addr: netip.AddrFrom16(dst.Addr), kind: kind})
			}
		}
	})
	return errs
}

// parseICMPKind reads the control message of an entry in a socket's error queue. It returns 0 for other errors, such as
// a firewall's "administratively prohibited".
func parseICMPKind(oob []byte) icmpKind {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil || len(messages) == 0 {
		return 0
	}

	var e unix.SockExtendedErr
	if _, err := binary.Decode(messages[0].Data, binary.NativeEndian, &e); err != nil {
		return 0
	}

	const hostUnreachableV4, addressUnreachableV6 = 1, 3 // codes of "destination unreachable"
	switch errno := unix.Errno(e.Errno); {
	case errno == unix.ECONNREFUSED:
		return portClosed
	case errno != unix.EHOSTUNREACH:
		return 0
	case e.Origin == unix.SO_EE_ORIGIN_ICMP && e.Type == 3 && e.Code == hostUnreachableV4,
		e.Origin == unix.SO_EE_ORIGIN_ICMP6 && e.Type == 1 && e.Code == addressUnreachableV6:
		return hostUnreachable
	}
	return 0
}
