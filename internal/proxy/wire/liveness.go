package wire

import (
	"time"

	"golang.org/x/sys/unix"
)

// livenessCheck finds out during one Read whether the other machine is gone. Silence cannot tell, because each write of
// another stream prolongs it. gRPC servers punish frequent pings, and TCP_USER_TIMEOUT also ends a living peer whose
// window stays closed. So it asks the kernel whether retransmissions and keepalive probes get an ACK.
type livenessCheck struct {
	nextCheckAt time.Duration // the next check, since the Backend's epoch
	suspect     bool
}

// isPeerDead needs two checks to say yes, because an ACK may be on its way.
func (l *livenessCheck) isPeerDead(b *BackendConn, now time.Duration) bool {
	if now < l.nextCheckAt {
		return false
	}
	tcp := b.tcpInfo()
	remaining := b.AckTimeout - time.Duration(tcp.Last_ack_recv)*time.Millisecond
	// The probes of a closed window are up to two minutes apart, so one that is lost proves nothing.
	unanswered := tcp.Probes > 1 || (tcp.Retransmits > 0 && tcp.Last_data_sent < tcp.Last_ack_recv)
	wasSuspect := l.suspect
	l.suspect = remaining <= 0 && unanswered
	l.nextCheckAt = now + max(remaining, b.AckTimeout/30)
	return wasSuspect && l.suspect
}

// Stalled reports whether a segment and its first retransmission have got no ACK.
func (b *BackendConn) Stalled() bool { return b.tcpInfo().Retransmits > 1 }

func (b *BackendConn) tcpInfo() *unix.TCPInfo {
	tcp := new(unix.TCPInfo)
	_ = b.raw.Control(func(fd uintptr) { // an error shows in the next read
		if state, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			tcp = state
		}
	})
	return tcp
}
