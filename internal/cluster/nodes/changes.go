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

// changeSet is a set of the parts of the host that may have changed.
type changeSet uint32

// The parts. When a link goes down or loses an address, the kernel deletes IPv4 routes without an event. So a step that
// reads routes has to run after changes of links and addresses too.
const (
	linksChanged     changeSet = 1 << iota
	addressesChanged           // but for link-local ones
	routesChanged              // only those for which host.isRelevantRoute is true
	ipRulesChanged             // the rules of `ip rule`
	rulesetChanged             // of nftables, and so of iptables-nft
	ticked                     // reconcileInterval has passed; only for steps that cost next to nothing
	allChanged       = ticked<<1 - 1
)

// changeWatcher collects the events of the kernel about links, addresses, routes and policy rules.
type changeWatcher struct {
	arrived wake.Signal
	pending atomic.Uint32
	socket  *os.File
	reading sync.WaitGroup
}

// watchChanges starts to collect events. Those of other programs' routes count only if concerns returns true, so that
// a routing daemon with a full table does not keep the steps busy.
func watchChanges(ns netns.NS, isRelevant func(dst netip.Prefix) bool) (*changeWatcher, error) {
	socket, err := ns.SubscribeRouteEvents(unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR,
		unix.RTNLGRP_IPV6_IFADDR, unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV4_RULE,
		unix.RTNLGRP_IPV6_RULE)
	if err != nil {
		return nil, fmt.Errorf("watch the network of this machine: %w", err)
	}

	c := &changeWatcher{arrived: wake.New(), socket: socket}
	c.reading.Go(func() {
		buf := make([]byte, 32<<10)
		for {
			n, err := c.socket.Read(buf)
			if errors.Is(err, os.ErrClosed) {
				return
			}

			changed := allChanged // unless the events can be read; the kernel reports lost ones by an error
			if messages, failed := syscall.ParseNetlinkMessage(buf[:n]); err == nil && failed == nil {
				changed = 0
				for _, m := range messages {
					changed |= classifyEvent(m, isRelevant)
				}
			}

			if changed != 0 {
				c.pending.Or(uint32(changed))
				c.arrived.Notify()
			}
		}
	})
	return c, nil
}

// takePending returns the changes since the last call.
func (c *changeWatcher) takePending() changeSet { return changeSet(c.pending.Swap(0)) }

func (c *changeWatcher) close() {
	c.socket.Close()
	c.reading.Wait()
}

// classifyEvent returns the change that an event stands for, or 0 if it does not matter.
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
		if m.Data[7] == unix.RTN_LOCAL && !(dst.Is6() && dst.IsLinkLocalUnicast()) { // see ownAddrs
			return addressesChanged
		}
		if !dst.IsValid() || m.Data[5] == byte(routeProtocol) || isRelevant(netip.PrefixFrom(dst, int(m.Data[1]))) {
			return routesChanged
		}
	}
	return 0
}

// isRelevantRoute reports whether a route of another program matters to the steps: it is a part of a default route, or it
// overlaps a range of the instance.
func (h *host) isRelevantRoute(dst netip.Prefix) bool {
	return dst.Bits() <= 1 || slices.ContainsFunc(h.boundaries, func(b boundary) bool {
		return dst.Overlaps(b.NodeCIDR) || dst.Overlaps(b.PodCIDR) || slices.ContainsFunc(b.serviceRanges(), dst.Overlaps)
	})
}
