//go:build linux

package nodes

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// RangeError says that a cluster CIDR is already in use on the host.
type RangeError struct {
	Range       netip.Prefix
	UsedBy      string
	Flag        string // the flag that sets Range, such as "--pod-cidr"
	RangesFixed bool   // see Config.RangesFixed
}

func (e *RangeError) Error() string {
	if e.RangesFixed {
		return fmt.Sprintf("range %s is already used by %s; take that link down first, because another %s needs "+
			"`minato delete`, which deletes the cluster's data", e.Range, e.UsedBy, e.Flag)
	}
	return fmt.Sprintf("range %s is already used by %s; choose another one with %s", e.Range, e.UsedBy, e.Flag)
}

// Is classifies the error as ErrRangeInUse.
func (e *RangeError) Is(target error) bool { return target == ErrRangeInUse }

// hostAddrUse is an address, a route or a gateway that the host uses for something other than the instance.
type hostAddrUse struct {
	prefix      netip.Prefix
	description string
	isAddress   bool       // false for a route
	gateway     netip.Addr // if set, the other fields are empty
}

// neededPrefixesIn returns the addresses in the cluster range r that the host must still be able to reach. If u's
// network lies inside r, that is the whole network. Otherwise it is only the host's own address or gateway.
func (u hostAddrUse) neededPrefixesIn(r netip.Prefix) []netip.Prefix {
	switch addr := u.prefix.Addr(); {
	case r.Contains(addr) && (u.prefix.Bits() > r.Bits() || (u.isAddress && u.prefix.Bits() == r.Bits())):
		return []netip.Prefix{u.prefix.Masked()}
	case r.Contains(addr) && u.isAddress:
		return []netip.Prefix{singleIPPrefix(addr)}
	case r.Contains(u.gateway):
		return []netip.Prefix{singleIPPrefix(u.gateway)}
	}
	return nil
}

// checkRanges returns an error if the host already uses one of the cluster's CIDRs. It ignores unreachable routes, so
// that two instances can have the same pod and Service CIDRs.
func checkRanges(host *nsHandle, c Config) error {
	uses, err := host.listHostAddrUses(c)
	if err != nil {
		return err
	}

	for i, f := range c.Families {
		if c.usesHostNode() {
			if addr := c.Nodes[0].Addrs[i]; !slices.ContainsFunc(uses, func(u hostAddrUse) bool {
				return u.prefix.Addr() == addr
			}) {
				return fmt.Errorf("this machine does not have the address %s; choose one of its addresses for node %s", addr,
					c.Nodes[0].Name)
			}
		}

		for _, wanted := range f.rangesWithFlags(c) {
			// For a new cluster, any overlap is an error. An existing cluster cannot change its CIDRs, so only a host address
			// inside the node CIDR is an error.
			refused := func(u hostAddrUse) bool {
				return u.prefix.Overlaps(wanted.Range) &&
					(!c.RangesFixed || (u.isAddress && wanted.Range == f.NodeCIDR && f.NodeCIDR.Contains(u.prefix.Addr())))
			}
			if i := slices.IndexFunc(uses, refused); i >= 0 {
				wanted.UsedBy = uses[i].description
				wanted.RangesFixed = c.RangesFixed
				return &wanted
			}
		}
	}
	return nil
}

// listHostAddrUses lists the host's addresses, gateways and routes from all tables. It leaves out default routes, and
// everything that belongs to the instance.
func (s *nsHandle) listHostAddrUses(c Config) (uses []hostAddrUse, err error) {
	links, err := s.listLinks()
	if err != nil {
		return nil, err
	}

	names := map[int]string{} // interface names by index, without minato's own interfaces
	for _, l := range links {
		if l.Attrs().Alias == ownerMark(c.Name) {
			continue
		}

		names[l.Attrs().Index] = l.Attrs().Name
		addrs, err := s.listAddrs(l)
		if err != nil {
			return nil, err
		}
		if l.Attrs().Index == loopbackIndex {
			addrs = slices.DeleteFunc(addrs, func(p netip.Prefix) bool { return slices.Contains(c.DataPath.Addrs, p.Addr()) })
		}

		for _, p := range addrs {
			uses = append(uses, hostAddrUse{
				prefix:      p,
				description: fmt.Sprintf("link %s (%s)", l.Attrs().Name, p),
				isAddress:   true,
			})
		}
	}

	routes, err := s.listRoutes(&netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	if err != nil {
		return nil, err
	}

	for _, r := range routes {
		if gateway, ok := netip.AddrFromSlice(r.Gw); ok && names[r.LinkIndex] != "" {
			uses = append(uses, hostAddrUse{gateway: gateway.Unmap()})
		}
	}

	_, routes = partitionDefaultRoutes(routes)
	for _, r := range routes {
		name, onForeignLink := names[r.LinkIndex]
		ours := (r.LinkIndex != 0 && !onForeignLink) || r.Protocol == routeProtocol
		dst := toPrefix(r.Dst)
		// Also ignore the route that the kernel adds for each of our IPv6 addresses on lo.
		ours = ours || (r.LinkIndex == loopbackIndex && dst.IsSingleIP() && slices.Contains(c.DataPath.Addrs, dst.Addr()))
		if !ours {
			uses = append(uses, hostAddrUse{prefix: dst, description: describeRoute(dst, r, name)})
		}
	}
	return uses, nil
}

func describeRoute(dst netip.Prefix, r netlink.Route, link string) string {
	var s strings.Builder
	fmt.Fprintf(&s, "the route to %s", dst)
	if r.Gw != nil {
		fmt.Fprintf(&s, " via %s", r.Gw)
	}
	if link != "" {
		fmt.Fprintf(&s, " on link %s", link)
	}
	return s.String()
}
