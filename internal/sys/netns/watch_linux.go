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
		address.Groups |= 1 << (g - 1)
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

// eventDebounceDelay lets the kernel's events about a new link come together. They are many, and every pod brings a link.
const eventDebounceDelay = 200 * time.Millisecond

// WatchLinks calls read at once, and after every change of a link or an address, and every message of the further
// groups. It returns when read fails, or nil when ctx ends.
func (n NS) WatchLinks(ctx context.Context, read func() error, groups ...int) error {
	events, err := n.SubscribeRouteEvents(append(groups, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR,
		unix.RTNLGRP_IPV6_IFADDR)...)
	if err != nil {
		return fmt.Errorf("watch the links in %s: %w", n, err)
	}
	defer events.Close()
	defer context.AfterFunc(ctx, func() { events.Close() })()
	for ; ctx.Err() == nil; awaitEvents(events) {
		if err := read(); err != nil {
			return err
		}
	}
	return nil
}

// awaitEvents returns eventDebounceDelay after the next event, or when the socket is closed. The content of events does not
// matter, and neither does the error that says that some were lost.
func awaitEvents(events *os.File) {
	var buf [1]byte
	_ = events.SetReadDeadline(time.Time{})
	_, err := events.Read(buf[:])
	_ = events.SetReadDeadline(time.Now().Add(eventDebounceDelay))
	for err == nil || errors.Is(err, unix.ENOBUFS) {
		_, err = events.Read(buf[:])
	}
}
