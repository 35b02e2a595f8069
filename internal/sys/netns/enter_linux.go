package netns

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// Do runs fn in the namespace, on a locked thread. Goroutines that fn starts run outside the namespace. If the thread
// cannot return to its own namespace, it stays locked and is never reused.
func (n NS) Do(fn func() error) error {
	if n.path == "" {
		return fn()
	}

	target, err := unix.Open(n.path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open network namespace", Path: n.path, Err: err}
	}
	defer unix.Close(target)

	runtime.LockOSThread()
	origin, err := unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("open own network namespace: %w", err)
	}
	defer unix.Close(origin)

	if err := unix.Setns(target, unix.CLONE_NEWNET); err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("enter network namespace %s: %w", n.path, err)
	}
	defer func() {
		if unix.Setns(origin, unix.CLONE_NEWNET) == nil {
			runtime.UnlockOSThread()
		}
	}()

	return fn()
}

// DoInNewNamespace is like Do, in a new anonymous namespace. The thread returns to its own namespace afterwards,
// because it may be the main thread, whose namespace /proc/self reports for the whole process.
func DoInNewNamespace(fn func() error) error {
	return FromPath("/proc/thread-self/ns/net").Do(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("unshare network namespace: %w", err)
		}
		return fn()
	})
}

// ListenPacketShared is like ListenPacket, but sets SO_REUSEPORT, so that several sockets can share the port.
func (n NS) ListenPacketShared(ctx context.Context, network, address string) (net.PacketConn, error) {
	shared := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		cerr := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
		return errors.Join(err, cerr)
	}}
	return openInNamespace(n, func() (net.PacketConn, error) { return shared.ListenPacket(ctx, network, address) })
}

// HasIPv6 reports whether the kernel has IPv6. It may be built without, or booted with ipv6.disable=1.
func HasIPv6() bool {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		unix.Close(fd)
	}
	return err != unix.EAFNOSUPPORT
}
