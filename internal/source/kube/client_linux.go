package kube

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// setTCPUserTimeout ends a connection whose data is not acknowledged for deadConnTimeout. The kernel sends no keep-alive
// probes meanwhile, and agents write to the API just when a control plane dies.
func setTCPUserTimeout(c syscall.RawConn) error {
	return c.Control(func(fd uintptr) { // without the option, the pings of HTTP/2 notice it after 45 s
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadConnTimeout.Milliseconds()))
	})
}
