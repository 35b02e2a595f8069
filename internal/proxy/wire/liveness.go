package wire

import (
	"time"

	"golang.org/x/sys/unix"
)

// livenessCheck detects during a Read that the backend's host is gone. It asks the kernel whether retransmissions and
// keepalive probes are being acknowledged.
//
// The read timeout cannot detect this on a shared connection, because every new request extends it. Pings are no
// option, because gRPC servers penalize frequent ones. TCP_USER_TIMEOUT would also drop a live peer that has stopped
// reading.
type livenessCheck struct {
	nextCheckAt     time.Duration // as time since BackendConn.createdAt
	lastCheckFailed bool
}

// isPeerDead runs the check if it is due. It returns true only after two failures in a row, because an ACK may be in
// flight.
func (l *livenessCheck) isPeerDead(b *BackendConn, now time.Duration) bool {
	if now < l.nextCheckAt {
		return false
	}

	// Last_ack_recv and Last_data_sent are the milliseconds since those events.
	tcp := b.tcpInfo()
	remaining := b.AckTimeout - time.Duration(tcp.Last_ack_recv)*time.Millisecond
	// The peer is silent if it has not acknowledged a retransmission, or at least two probes. A single lost probe proves
	// nothing, because the next one may come two minutes later.
	unanswered := tcp.Probes > 1 || (tcp.Retransmits > 0 && tcp.Last_data_sent < tcp.Last_ack_recv)

	wasSuspect := l.lastCheckFailed
	l.lastCheckFailed = remaining <= 0 && unanswered
	l.nextCheckAt = now + max(remaining, b.AckTimeout/30)
	return wasSuspect && l.lastCheckFailed
}

// IsStalled reports whether a segment and its first retransmission both went unacknowledged.
func (b *BackendConn) IsStalled() bool { return b.tcpInfo().Retransmits > 1 }

// tcpInfo returns the socket's TCP_INFO, or zero values on error.
func (b *BackendConn) tcpInfo() *unix.TCPInfo {
	tcp := new(unix.TCPInfo)
	_ = b.raw.Control(func(fd uintptr) { // the next read reports any error
		if state, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			tcp = state
		}
	})
	return tcp
}
