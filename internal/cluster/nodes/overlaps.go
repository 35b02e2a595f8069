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
	found, err := overlaps(n.host.space, n.config, n.host.claims().extent.Load().added...)
	if err != nil || n.config.onHost() {
		return found, err
	}

	link, err := n.host.link(HostLinkName(n.config.Name))
	if link == nil {
		return found, err
	}

	for _, node := range n.config.Nodes {
		for _, a := range node.Addrs {
			if way, err := n.host.RouteGet(a.AsSlice()); err != nil || way[0].LinkIndex != link.Attrs().Index {
				return append(found, HostProblem{
					Broken:       true,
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

// overlaps returns a warning for each range that hides a network of the host, or a part of one.
func overlaps(host *space, c Config, added ...netip.Prefix) (found []HostProblem, err error) {
	uses, err := host.uses(c)
	for _, u := range uses {
		if slices.ContainsFunc(added, u.prefix.Overlaps) {
			found = append(found, HostProblem{Text: fmt.Sprintf("an added ServiceCIDR overlaps %s, and may hide the machines "+
				"there; see `kubectl get servicecidrs`, and replace it", u.user)})
			break
		}
	}

	for _, u := range uses {
		if c.onHost() && u.address && contains(c.Nodes[0].PodCIDRs, u.prefix.Addr()) {
			found = append(found, HostProblem{
				Broken: true,
				Text: fmt.Sprintf("pods get their addresses from the network of "+
					"%s, and hide the machines that have them; change that network, or choose another --pod-cidr after "+
					"`minato delete`, which deletes the cluster's data", u.user),
			})
		}
	}

	for _, f := range c.Families {
		for _, r := range f.ranges(c) {
			if i := slices.IndexFunc(uses, func(u use) bool { return u.prefix.Overlaps(r.Range) }); i >= 0 {
				found = append(found, HostProblem{Text: fmt.Sprintf("the cluster's range %s overlaps %s, and may hide the "+
					"machines there whose addresses are in this range; another %s needs `minato delete`, which deletes "+
					"the cluster's data", r.Range, uses[i].user, r.Flag)})
			}
		}
	}
	return found, err
}

// ranges returns the ranges that belong to the cluster, with their flags. The network of a Host node is the machine's.
func (f Family) ranges(c Config) []RangeError {
	if c.onHost() {
		f.NodeCIDR = netip.Prefix{}
	}
	return []RangeError{{Range: f.NodeCIDR, Flag: "--node-cidr"}, {Range: f.PodCIDR, Flag: "--pod-cidr"},
		{Range: f.ServiceCIDR, Flag: "--service-cidr"}}
}
