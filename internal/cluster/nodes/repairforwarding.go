//go:build linux

package nodes

import (
	"context"
	"fmt"
	"path"
	"slices"

	"github.com/vishvananda/netlink"
)

// repairForwarding turns forwarding on again after another program has turned it off, as `sysctl --system` may.
func (h *host) repairForwarding(context.Context) (found []HostProblem, err error) {
	for _, b := range h.boundaries {
		var current []sysctlChange
		err := h.ns.Do(func() (err error) {
			current, err = snapshotForwardingSysctls(b.isIPv6(), b.hostLink)
			return err
		})
		// snapshotForwardingSysctls returns sysctls only if forwarding is off.
		if err == nil && len(current) > 0 {
			err = h.reenableForwarding(current)
		}
		if err == nil && !b.isIPv6() { // IPv6 has no such switch for each link
			found, err = h.repairLinkForwarding(b)
		}
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// reenableForwarding turns one family's forwarding on again. toRestore holds the current sysctls, which replace the
// recorded ones because they are the user's latest choice. The filter then keeps the host's other networks apart, even
// if the host was a router before.
func (h *host) reenableForwarding(toRestore []sysctlChange) error {
	family := sysctlFamilyPrefix(toRestore[0].Name)
	// Keep the records of the other family. Also keep those of accept_ra, unless it was observed again: it may still have
	// minato's value.
	for _, old := range h.originalSysctls {
		renewed := slices.ContainsFunc(toRestore, func(s sysctlChange) bool { return s.Name == old.Name })
		if sysctlFamilyPrefix(old.Name) != family || (path.Base(old.Name) == "accept_ra" && !renewed) {
			toRestore = append(toRestore, old)
		}
	}

	if err := h.journal.record(func() { h.journal.Sysctls = toRestore }); err != nil {
		return err
	}

	h.originalSysctls = toRestore
	if err := h.setTables(h.originalSysctls, h.uplinks); err != nil {
		return err
	}

	h.log.Info("turning forwarding on again", "parameter", toRestore[0].Name)
	return h.setSysctls(h.ns, forwardingSysctls(h.boundaries, h.originalSysctls))
}

// repairLinkForwarding turns on IPv4 forwarding for the host's link to the nodes, and checks it on the links that lead
// outside.
func (h *host) repairLinkForwarding(b boundary) ([]HostProblem, error) {
	if b.hostNode == nil {
		if err := h.setSysctls(h.ns, []sysctl{linkForwardingSysctl(b.hostLink)}); err != nil {
			return nil, err
		}
	}

	links := []netlink.Link{h.uplink(false)}
	if b.hostNode != nil { // with a VPN, the LAN is at another link than the default route
		lan, err := h.linkByAddr(b.hostNode.addr)
		if err != nil {
			return nil, err
		}
		links = append(links, lan)
	}

	for _, link := range links {
		if link == nil { // the machine is offline
			continue
		}
		if found, err := h.repairUplinkForwarding(link.Attrs().Name); err != nil || found != nil {
			return found, err
		}
	}
	return nil, nil
}

func linkForwardingSysctl(link string) sysctl {
	return sysctl{"net/ipv4/conf/" + link + "/forwarding", "1", true}
}

// repairUplinkForwarding turns on a link's IPv4 forwarding if minato has enabled forwarding on this host. Otherwise the
// sysctl is the user's, and it only reports a problem if forwarding is off.
func (h *host) repairUplinkForwarding(name string) (found []HostProblem, err error) {
	if slices.ContainsFunc(h.originalSysctls, func(s sysctlChange) bool { return s.Name == ipv4ForwardingSysctl }) {
		return nil, h.setSysctls(h.ns, []sysctl{linkForwardingSysctl(name)})
	}

	var value string
	err = h.ns.Do(func() (err error) {
		value, err = readSysctl(linkForwardingSysctl(name).name)
		return err
	})
	if err != nil || value != "0" {
		return nil, err
	}

	return []HostProblem{{
		Broken:       true,
		BlockedPaths: PodsToOutside | LANToServices,
		Text: fmt.Sprintf(
			"forwarding is off for link %s, so pods get no answers from the outside; run: sysctl %s=1", name,
			linkForwardingSysctl(name).name),
	}}, nil
}
