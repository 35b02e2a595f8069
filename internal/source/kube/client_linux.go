package kube

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// setTCPUserTimeout makes the kernel close a connection whose data stays unacknowledged for deadConnTimeout. Keep-alive
// is not enough, because its probes are not sent while data is unacknowledged. That case is common, because agents
// write to the API exactly when a control plane node dies.
func setTCPUserTimeout(c syscall.RawConn) error {
	return c.Control(func(fd uintptr) {
		// If this fails, HTTP/2 pings still detect a dead connection after 45 s.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadConnTimeout.Milliseconds()))
	})
}
