package netns

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// SubscribeRouteEvents opens a socket that receives the messages of rtnetlink's multicast groups, such as
// unix.RTNLGRP_LINK.
func (n NS) SubscribeRouteEvents(groups ...int) (*os.File, error) {
	address := &unix.SockaddrNetlink{Family: unix.AF_NETLINK}
	for _, g := range groups {
		address.Groups |= 1 << (g - 1) // group n is bit n-1
	}

	fd, err := openInNamespace(n, func() (int, error) {
		return unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	})
	if err != nil {
		return nil, err
	}
	if err := unix.Bind(fd, address); err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), "netlink"), nil
}

// eventDebounceDelay is how long to collect link events before handling them together. Every new pod adds an interface,
// which causes many events.
const eventDebounceDelay = 200 * time.Millisecond

// WatchLinks calls read at once, and again whenever an interface or an address changes. groups lists further rtnetlink
// groups to watch. It returns the first error of read, or nil when ctx is canceled.
func (n NS) WatchLinks(ctx context.Context, read func() error, groups ...int) error {
	groups = append(groups, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR)
	events, err := n.SubscribeRouteEvents(groups...)
	if err != nil {
		return fmt.Errorf("watch the links in %s: %w", n, err)
	}
	defer events.Close()
	defer context.AfterFunc(ctx, func() { events.Close() })()

	for ctx.Err() == nil {
		if err := read(); err != nil {
			return err
		}
		awaitEvents(events)
	}
	return nil
}

// awaitEvents waits for an event, and then discards further events for eventDebounceDelay. It returns early if the
// socket is closed. Lost events (ENOBUFS) do not matter, because their content is not used.
func awaitEvents(events *os.File) {
	var buf [1]byte
	_ = events.SetReadDeadline(time.Time{})
	_, err := events.Read(buf[:])
	_ = events.SetReadDeadline(time.Now().Add(eventDebounceDelay))
	for err == nil || errors.Is(err, unix.ENOBUFS) {
		_, err = events.Read(buf[:])
	}
}
