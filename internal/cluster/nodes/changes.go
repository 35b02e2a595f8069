//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/internal/sys/wake"
)

// changeSet is a bit mask of the parts of the host's network that may have changed.
type changeSet uint32

// The kernel sends no route event for IPv4 routes that vanish because their interface went down or lost its address.
// Code that depends on routes must therefore react to linksChanged and addressesChanged too.
const (
	linksChanged     changeSet = 1 << iota
	addressesChanged           // ignores link-local addresses
	routesChanged              // only those that host.isRelevantRoute accepts
	ipRulesChanged             // policy routing
	rulesetChanged             // nftables rules, including those of iptables-nft
	intervalElapsed            // the periodic tick; triggers only cheap checks
	allChanged       = intervalElapsed<<1 - 1
)

// changeWatcher collects the kernel's events about interfaces, addresses, routes and policy routing.
type changeWatcher struct {
	eventArrived   wake.Signal
	pendingChanges atomic.Uint32
	socket         *os.File
	readLoop       sync.WaitGroup
}

// watchChanges subscribes to netlink events in ns. It ignores other programs' routes unless isRelevant accepts their
// destination, so that a BGP daemon with a full routing table does not cause constant reconciles.
func watchChanges(ns netns.NS, isRelevant func(dst netip.Prefix) bool) (*changeWatcher, error) {
	socket, err := ns.SubscribeRouteEvents(unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR,
		unix.RTNLGRP_IPV6_IFADDR, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_RULE,
		unix.RTNLGRP_IPV6_RULE)
	if err != nil {
		return nil, fmt.Errorf("watch the network of this machine: %w", err)
	}

	c := &changeWatcher{eventArrived: wake.New(), socket: socket}
	c.readLoop.Go(func() {
		buf := make([]byte, 32<<10)
		for {
			n, err := c.socket.Read(buf)
			if errors.Is(err, os.ErrClosed) {
				return
			}

			changed := allChanged // assume that everything changed if events were lost or cannot be parsed
			if messages, parseErr := syscall.ParseNetlinkMessage(buf[:n]); err == nil && parseErr == nil {
				changed = 0
				for _, m := range messages {
					changed |= classifyEvent(m, isRelevant)
				}
			}

			if changed != 0 {
				c.pendingChanges.Or(uint32(changed))
				c.eventArrived.Notify()
			}
		}
	})
	return c, nil
}

// takePending returns the changes since the last call.
func (c *changeWatcher) takePending() changeSet { return changeSet(c.pendingChanges.Swap(0)) }

func (c *changeWatcher) close() {
	c.socket.Close()
	c.readLoop.Wait()
}

// classifyEvent returns the kind of change that a netlink message reports, or 0 if the change does not matter.
func classifyEvent(m syscall.NetlinkMessage, isRelevant func(netip.Prefix) bool) changeSet {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		return linksChanged
	case unix.RTM_NEWRULE, unix.RTM_DELRULE:
		return ipRulesChanged
	case unix.RTM_NEWADDR, unix.RTM_DELADDR: // struct ifaddrmsg: family, length, flags, scope
		if len(m.Data) >= unix.SizeofIfAddrmsg && m.Data[3] != unix.RT_SCOPE_LINK {
			return addressesChanged
		}
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE: // struct rtmsg: family, length, the protocol at offset 5, the type at 7
		if len(m.Data) < unix.SizeofRtMsg {
			break
		}
		dst, _ := netip.AddrFromSlice(nfnl.Attr(m.Data[unix.SizeofRtMsg:], unix.RTA_DST))
		// A route of type "local" makes its destination an address of this machine, so it counts as an address change.
		if m.Data[7] == unix.RTN_LOCAL && !(dst.Is6() && dst.IsLinkLocalUnicast()) {
			return addressesChanged
		}
		// A route matters if it is a default route (no destination), if minato added it, or if isRelevant accepts it.
		if !dst.IsValid() || m.Data[5] == byte(routeProtocol) || isRelevant(netip.PrefixFrom(dst, int(m.Data[1]))) {
			return routesChanged
		}
	}
	return 0
}

// isRelevantRoute reports whether another program's route can affect the cluster: it is part of a default route, or it
// overlaps one of the cluster's ranges.
func (h *host) isRelevantRoute(dst netip.Prefix) bool {
	return dst.Bits() <= 1 || slices.ContainsFunc(h.boundaries, func(b boundary) bool {
		return dst.Overlaps(b.NodeCIDR) || dst.Overlaps(b.PodCIDR) || slices.ContainsFunc(b.serviceRanges(), dst.Overlaps)
	})
}
