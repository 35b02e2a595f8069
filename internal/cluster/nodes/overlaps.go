//go:build linux

package nodes

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
)

// FindOverlaps returns findings about the networks of the host that overlap a range of the instance.
func (n *Network) FindOverlaps(context.Context) ([]HostProblem, error) {
	found, err := findOverlaps(n.host.nsHandle, n.config, n.host.clusterAddrs().layout.Load().addedServiceRanges...)
	if err != nil || n.config.usesHostNode() {
		return found, err
	}

	link, err := n.host.findLink(HostLinkName(n.config.Name))
	if link == nil {
		return found, err
	}

	// The host must route every node's address through its link to the nodes' LAN.
	for _, node := range n.config.Nodes {
		for _, a := range node.Addrs {
			if routes, err := n.host.RouteGet(a.AsSlice()); err != nil || routes[0].LinkIndex != link.Attrs().Index {
				return append(found, HostProblem{
					IsError:      true,
					BlockedPaths: HostToNodes | PodsToHost | PodsToOutside,
					Text: fmt.Sprintf(
						"a route or policy rule keeps packets for node %s away from link %s; find it with "+
							"`ip route get fibmatch %s` and `ip rule`, and remove it", node.Name, link.Attrs().Name, a),
				}), nil
			}
		}
	}
	return found, nil
}

// findOverlaps returns a problem for each cluster CIDR that overlaps a network of the host, and so may make machines
// there unreachable. added lists the ranges of additional ServiceCIDRs.
func findOverlaps(host *nsHandle, c Config, added ...netip.Prefix) (found []HostProblem, err error) {
	uses, err := host.listHostAddrUses(c)
	for _, u := range uses {
		if slices.ContainsFunc(added, u.prefix.Overlaps) {
			found = append(found, HostProblem{Text: fmt.Sprintf("an added ServiceCIDR overlaps %s, and may hide the machines "+
				"there; see `kubectl get servicecidrs`, and replace it", u.description)})
			break
		}
	}

	// If a Host node's pod CIDR contains one of the machine's own addresses, report an error, not just a warning.
	for _, u := range uses {
		if c.usesHostNode() && u.isAddress && prefixesContain(c.Nodes[0].PodCIDRs, u.prefix.Addr()) {
			found = append(found, HostProblem{
				IsError: true,
				Text: fmt.Sprintf("pods get their addresses from the network of "+
					"%s, and hide the machines that have them; change that network, or choose another --pod-cidr after "+
					"`minato delete`, which deletes the cluster's data", u.description),
			})
		}
	}

	for _, f := range c.Families {
		for _, r := range f.rangesWithFlags(c) {
			if i := slices.IndexFunc(uses, func(u hostAddrUse) bool { return u.prefix.Overlaps(r.Range) }); i >= 0 {
				found = append(found, HostProblem{Text: fmt.Sprintf("the cluster's range %s overlaps %s, and may hide the "+
					"machines there whose addresses are in this range; another %s needs `minato delete`, which deletes "+
					"the cluster's data", r.Range, uses[i].description, r.Flag)})
			}
		}
	}
	return found, err
}

// rangesWithFlags returns the node, pod and Service CIDRs, each with the flag that sets it. If the host is the node,
// the node CIDR is left empty, because it is the machine's own subnet and so no conflict.
func (f Family) rangesWithFlags(c Config) []RangeError {
	if c.usesHostNode() {
		f.NodeCIDR = netip.Prefix{}
	}
	return []RangeError{{Range: f.NodeCIDR, Flag: "--node-cidr"}, {Range: f.PodCIDR, Flag: "--pod-cidr"},
		{Range: f.ServiceCIDR, Flag: "--service-cidr"}}
}
