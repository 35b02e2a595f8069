//go:build linux

package nfnl

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// Multicast groups of linux/netfilter/nfnetlink_compat.h.
const (
	groupConntrackNew     = 1
	groupConntrackDestroy = 3
)

// WatchFlows calls began and ended for flows of all protocols and families in the namespace, until ctx ends; then it
// returns nil. Flows that began earlier may end unnoticed, because the kernel reports the end only of flows that began
// while someone was watching. If events are lost, WatchFlows calls missed.
func WatchFlows(ctx context.Context, ns netns.NS, began, ended func(Flow), missed func()) error {
	var f *os.File
	err := ns.Do(func() (err error) {
		f, err = openEventSocket()
		return err
	})
	if err != nil {
		return err
	}
	defer f.Close()

	stop := context.AfterFunc(ctx, func() { _ = f.SetReadDeadline(time.Unix(1, 0)) }) // interrupts the read
	defer stop()

	buf := make([]byte, dumpBufferSize)
	for {
		n, err := f.Read(buf)
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, unix.ENOBUFS): // the socket's buffer has overflowed
			missed()
			continue
		case err != nil:
			return wrapError(err, "watch flows")
		}

		for m := range decodeMessages(buf[:n]) {
			switch {
			case Attr(m.Body, ctaZone) != nil: // ignore flows outside the default conntrack zone
			case m.Op == ctNew:
				began(decodeFlow(m.Family, m.Body))
			case m.Op == ctDelete:
				ended(decodeFlow(m.Family, m.Body))
			}
		}
	}
}

func openEventSocket() (*os.File, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}

	err = setSocketBufferSize(fd, unix.SO_RCVBUFFORCE, unix.SO_RCVBUF, receiveBufferSize)
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrNetlink{
			Family: unix.AF_NETLINK,
			Groups: 1<<(groupConntrackNew-1) | 1<<(groupConntrackDestroy-1), // group n is bit n-1
		})
	}
	if err != nil {
		unix.Close(fd)
		return nil, wrapError(err, "watch flows")
	}
	return os.NewFile(uintptr(fd), "netlink"), nil
}
