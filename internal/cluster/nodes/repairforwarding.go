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
		if err == nil && !b.isIPv6() { // only IPv4 forwarding can be turned off per interface
			found, err = h.repairLinkForwarding(b)
		}
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// reenableForwarding turns forwarding on again in one IP family, after the user has turned it off. Delete will restore
// the user's new values, passed in toRestore. From now on, the filter blocks routing between the host's other networks.
func (h *host) reenableForwarding(toRestore []sysctlChange) error {
	family := sysctlFamilyPrefix(toRestore[0].Name)
	// Carry over the saved values of the other IP family. Also carry over accept_ra values that are missing from
	// toRestore: those sysctls may still have minato's value, which Delete must undo.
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
	if b.hostNode != nil { // also check the node's own interface, because a VPN may hold the default route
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

// repairUplinkForwarding handles an interface whose IPv4 forwarding is off. If minato enabled forwarding on this host,
// it turns the interface's on again. Otherwise the user manages forwarding, so it only reports the problem.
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
		IsError:      true,
		BlockedPaths: PodsToOutside | LANToServices,
		Text: fmt.Sprintf(
			"forwarding is off for link %s, so pods get no answers from the outside; run: sysctl %s=1", name,
			linkForwardingSysctl(name).name),
	}}, nil
}
