package listen

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// addrLabel marks the IPv4 addresses that the DNS server has added, so that the next process can recognize them after a
// crash. IPv6 addresses cannot have labels.
const addrLabel = "lo:minato-dns"

// addAddrs adds addresses to the loopback interface of a network namespace, so that packets to them never leave the
// node. It returns the addresses that the server owns, which excludes loopback addresses and those added by others.
func addAddrs(ns netns.NS, addrs []netip.Addr) (added []netip.Addr, err error) {
	err = ns.Do(func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return fmt.Errorf("find lo: %w", err)
		}

		for _, addr := range addrs {
			if addr.IsLoopback() {
				continue
			}

			err := netlink.AddrAdd(lo, loopbackAddr(addr))
			if err != nil && !errors.Is(err, unix.EEXIST) {
				return fmt.Errorf("add the DNS address %s to lo: %w", addr, err)
			}
			// If the address was already on lo, treat it as ours only if it has addrLabel, which an earlier minato process set.
			if err == nil || hasLabeledAddr(lo, addr) {
				added = append(added, addr)
			}
		}
		return nil
	})
	return added, err
}

// removeAddrs removes addresses from the loopback interface. It ignores those that are already gone.
func removeAddrs(ns netns.NS, addrs []netip.Addr) error {
	if len(addrs) == 0 {
		return nil
	}

	return ns.Do(func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return fmt.Errorf("find lo: %w", err)
		}

		for _, addr := range addrs {
			err := netlink.AddrDel(lo, loopbackAddr(addr))
			if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
				return fmt.Errorf("remove the DNS address %s from lo: %w", addr, err)
			}
		}
		return nil
	})
}

// hasLabeledAddr reports whether lo has the address, marked with addrLabel.
func hasLabeledAddr(lo netlink.Link, a netip.Addr) bool {
	addrs, err := netlink.AddrList(lo, netlink.FAMILY_V4)
	return err == nil && slices.ContainsFunc(addrs, func(existing netlink.Addr) bool {
		return existing.Label == addrLabel && existing.IP.Equal(a.AsSlice())
	})
}

// loopbackAddr returns a as a /32 or /128 address that can be assigned to the loopback interface.
func loopbackAddr(a netip.Addr) *netlink.Addr {
	addr := &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}}
	if a.Is4() {
		addr.Label = addrLabel
		addr.Scope = unix.RT_SCOPE_HOST
	} else {
		addr.Flags = unix.IFA_F_NODAD
	}
	return addr
}
