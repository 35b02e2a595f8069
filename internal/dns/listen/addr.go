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

// addrLabel is the label of IPv4 addresses that a server has added, by which the next one knows them after a crash. IPv6 has
// none.
const addrLabel = "lo:minato-dns"

// addAddrs adds the addresses to lo of the namespace, so that packets to them never leave the node. It skips loopback
// addresses and those that somebody else has added, and returns the others.
func addAddrs(ns netns.NS, addrs []netip.Addr) (added []netip.Addr, err error) {
	err = ns.Do(func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return fmt.Errorf("find lo: %w", err)
		}

		for _, a := range addrs {
			if a.IsLoopback() {
				continue
			}
			err := netlink.AddrAdd(lo, loopbackAddr(a))
			if err != nil && !errors.Is(err, unix.EEXIST) {
				return fmt.Errorf("add the DNS address %s to lo: %w", a, err)
			}
			if err == nil || hasLabeledAddr(lo, a) {
				added = append(added, a)
			}
		}
		return nil
	})
	return added, err
}

// removeAddrs removes the addresses from lo. An address that is gone already is no error.
func removeAddrs(ns netns.NS, addrs []netip.Addr) error {
	if len(addrs) == 0 {
		return nil
	}

	return ns.Do(func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return fmt.Errorf("find lo: %w", err)
		}
		for _, a := range addrs {
			if err := netlink.AddrDel(lo, loopbackAddr(a)); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
				return fmt.Errorf("remove the DNS address %s from lo: %w", a, err)
			}
		}
		return nil
	})
}

// hasLabeledAddr reports whether lo has the address with our label.
func hasLabeledAddr(lo netlink.Link, a netip.Addr) bool {
	addrs, err := netlink.AddrList(lo, netlink.FAMILY_V4)
	return err == nil && slices.ContainsFunc(addrs, func(existing netlink.Addr) bool {
		return existing.Label == addrLabel && existing.IP.Equal(a.AsSlice())
	})
}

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
