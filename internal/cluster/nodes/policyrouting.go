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

// A VPN may add an `ip rule` that sends all traffic to its own routing table. To keep the cluster reachable, minato
// then adds a rule with higher precedence for each cluster range:
//
//	to 172.30.0.0/24 lookup main suppress_prefixlength 23 suppress_ifgroup METRIC proto 77
//
// suppress_prefixlength ignores wider routes, so no other traffic bypasses the VPN. suppress_ifgroup has no effect on
// routing: it only tags the rule with the instance's route metric, so that Delete can find it.

// mainTablePriority is the priority of the kernel's rule for the main table.
const mainTablePriority = 32766

// routedRanges returns the cluster ranges that the host must look up in its main routing table.
func (b boundary) routedRanges() []netip.Prefix {
	if b.hostNode != nil {
		return append(b.serviceRanges(), b.PodCIDR)
	}
	return []netip.Prefix{b.NodeCIDR}
}

// repairIPRules keeps the instance's policy routing rules ahead of other programs' rules. If no other program has such
// rules, it removes the instance's too.
func (h *host) repairIPRules() (err error) {
	for _, b := range h.boundaries {
		err = errors.Join(err, h.setIPRules(b.isIPv6(), b.routedRanges()))
	}
	return err
}

func (h *host) removeIPRules() error {
	return errors.Join(h.setIPRules(false, nil), h.setIPRules(true, nil))
}

// listIPRules returns the policy routing rules of an IP family. ok is false if the kernel has no policy routing.
func (h *nsHandle) listIPRules(ipv6 bool) (rules []netlink.Rule, ok bool, err error) {
	rules, err = netns.RetryDump(func() ([]netlink.Rule, error) { return h.RuleList(netlinkFamily(ipv6)) })
	if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("list policy rules in %s: %w", h.ns, err)
	}
	return rules, true, nil
}

// setIPRules gives each range a policy rule that looks up the main table before any other program's rule applies. It
// deletes the instance's other rules.
func (h *host) setIPRules(ipv6 bool, ranges []netip.Prefix) error {
	rules, ok, err := h.listIPRules(ipv6)
	if !ok {
		return err
	}

	// Find the earliest rule of another program; lower priority numbers are evaluated first. Ignore rules with priority 0,
	// because ours cannot be placed before them.
	firstForeign := mainTablePriority
	for _, r := range rules {
		if r.Protocol != uint8(routeProtocol) && r.Priority > 0 && r.Table != unix.RT_TABLE_LOCAL {
			firstForeign = min(firstForeign, r.Priority)
		}
	}

	// No other rule comes before the main table, so ours are not needed.
	if firstForeign == mainTablePriority {
		ranges = nil
	}

	// Keep our rules that are still wanted and come before firstForeign, and delete the rest of ours.
	var kept []netip.Prefix
	for _, r := range rules {
		if r.Protocol != uint8(routeProtocol) || r.SuppressIfgroup != routeMetric(h.instance) {
			continue
		}
		if dst := toPrefix(r.Dst); r.Priority < firstForeign && slices.Contains(ranges, dst) {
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
		r.Priority = firstForeign - 1
		r.Dst = toIPNet(p)
		r.Table = unix.RT_TABLE_MAIN
		r.Protocol = uint8(routeProtocol)
		r.SuppressPrefixlen = p.Bits() - 1 // ignore routes wider than the range, such as the default route
		r.SuppressIfgroup = routeMetric(h.instance)
		if err := h.RuleAdd(r); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("add %s in %s: %w", r, h.ns, err)
		}
	}
	return nil
}
