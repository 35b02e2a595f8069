//go:build linux

package nodes

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// A VPN may add a policy rule that sends everything to a table of its own, before the main table is read. While there
// are such rules, the instance has rules before them:
//
//	to 172.30.0.0/24 lookup main suppress_prefixlength 23 suppress_ifgroup METRIC proto 77
//
// They use only routes within the range, so no other traffic bypasses the VPN. No link is in the group METRIC; it marks
// the rule as this instance's, so that Delete needs no record.

// mainPriority is the priority of the kernel's rule for the main table.
const mainPriority = 32766

// routed returns the ranges whose routes in the main table the instance needs.
func (b border) routed() []netip.Prefix {
	if b.onHost != nil {
		return append(b.serviceRanges(), b.PodCIDR)
	}
	return []netip.Prefix{b.NodeCIDR}
}

// repairPolicy keeps the instance's rules before those of other programs, and removes them if there are none.
func (h *host) repairPolicy() (err error) {
	for _, b := range h.borders {
		err = errors.Join(err, h.setPolicy(b.ipv6(), b.routed()))
	}
	return err
}

// removePolicy removes the instance's rules.
func (h *host) removePolicy() error {
	return errors.Join(h.setPolicy(false, nil), h.setPolicy(true, nil))
}

func (h *host) setPolicy(ipv6 bool, ranges []netip.Prefix) error {
	rules, err := netns.RetryDump(func() ([]netlink.Rule, error) { return h.RuleList(netlinkFamily(ipv6)) })
	if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP) { // a kernel without policy routing
		return nil
	}
	if err != nil {
		return fmt.Errorf("list policy rules in %s: %w", h.ns, err)
	}

	first := mainPriority
	for _, r := range rules {
		// No rule can come before one with priority 0.
		if r.Protocol != uint8(routeProtocol) && r.Priority > 0 && r.Table != unix.RT_TABLE_LOCAL {
			first = min(first, r.Priority)
		}
	}

	if first == mainPriority {
		ranges = nil
	}

	var kept []netip.Prefix
	for _, r := range rules {
		if r.Protocol != uint8(routeProtocol) || r.SuppressIfgroup != metric(h.instance) {
			continue
		}
		if dst := prefixOf(r.Dst); r.Priority < first && slices.Contains(ranges, dst) {
			kept = append(kept, dst)
		} else if err := h.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("delete %s in %s: %w", r, h.ns, err)
		}
	}

	for _, p := range ranges {
		if slices.Contains(kept, p) {
			continue
		}
		r := netlink.NewRule()
		r.Priority, r.Dst, r.Table, r.Protocol = first-1, ipNet(p), unix.RT_TABLE_MAIN, uint8(routeProtocol)
		r.SuppressPrefixlen, r.SuppressIfgroup = p.Bits()-1, metric(h.instance)
		if err := h.RuleAdd(r); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("add %s in %s: %w", r, h.ns, err)
		}
	}
	return nil
}
