package wire

import (
	"time"

	"golang.org/x/sys/unix"
)

// livenessCheck detects during one Read that the backend's host is gone, by asking the kernel whether retransmissions
// and keepalive probes are acknowledged.
//
// The alternatives do not work. Every write by another stream extends the read timeout, gRPC servers penalize frequent
// pings, and TCP_USER_TIMEOUT also drops a live peer whose window stays closed.
type livenessCheck struct {
	nextCheckAt     time.Duration // relative to BackendConn.createdAt
	lastCheckFailed bool          // the previous check failed
}

// isPeerDead runs the check if it is due. It returns true only after two failures in a row, because an ACK may be in
// flight.
func (l *livenessCheck) isPeerDead(b *BackendConn, now time.Duration) bool {
	if now < l.nextCheckAt {
		return false
	}

	// remaining is how much of AckTimeout is left since the last ACK. The Last_* fields are ages in milliseconds.
	tcp := b.tcpInfo()
	remaining := b.AckTimeout - time.Duration(tcp.Last_ack_recv)*time.Millisecond
	// The peer owes an ACK if data was retransmitted since its last ACK, or if probes went unanswered. One lost probe
	// proves nothing, because zero-window probes are up to two minutes apart.
	unanswered := tcp.Probes > 1 || (tcp.Retransmits > 0 && tcp.Last_data_sent < tcp.Last_ack_recv)

	wasSuspect := l.lastCheckFailed
	l.lastCheckFailed = remaining <= 0 && unanswered
	l.nextCheckAt = now + max(remaining, b.AckTimeout/30)
	return wasSuspect && l.lastCheckFailed
}

// Stalled reports whether a segment and its first retransmission both went unacknowledged.
func (b *BackendConn) Stalled() bool { return b.tcpInfo().Retransmits > 1 }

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
