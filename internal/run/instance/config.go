package instance

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"minato/internal/model"
)

// Default settings. See Family.withDefaults for the default address ranges.
const (
	DefaultNodes               = 3
	DefaultClusterDomain       = "cluster.local"
	DefaultAPIPort             = 6443
	DefaultShutdownGracePeriod = time.Minute
)

// MaxNodes is the largest number of nodes. They share one Linux bridge, which has at most 1023 ports.
const MaxNodes = 1000

var validDomain = regexp.MustCompile(`^[^\s.,]{1,63}(\.[^\s.,]{1,63})*$`)

// Complete fills in missing settings and checks the others. It uses numNodes only if the Config has no nodes.
func (c Config) Complete(numNodes int) (Config, error) {
	if c.ClusterDomain == "" {
		c.ClusterDomain = DefaultClusterDomain
	}

	c.ClusterDomain = strings.Trim(c.ClusterDomain, ".")
	if !validDomain.MatchString(c.ClusterDomain) {
		return c, fmt.Errorf("invalid --cluster-domain %q; give a DNS name such as cluster.local", c.ClusterDomain)
	}
	if c.APIPort == 0 {
		c.APIPort = DefaultAPIPort
	}
	if len(c.Families) == 0 {
		c.Families = []Family{{}}
	}

	c.Families = mapFamilies(c, Family.withDefaults)
	if n := cmp.Or(len(c.Nodes), numNodes); n > MaxNodes {
		return c, fmt.Errorf("a cluster can have at most %d nodes, not %d", MaxNodes, n)
	}

	if len(c.Nodes) == 0 {
		for i := range numNodes {
			c.Nodes = append(c.Nodes, Node{Name: fmt.Sprintf("node%d", i+1)})
		}
	}

	if err := cmp.Or(c.ValidateTakeOver(), c.checkRanges(), c.checkZone()); err != nil {
		return c, err
	}
	if err := c.assignNodeAddrs(); err != nil {
		return c, err
	}
	return c, c.checkNodes()
}

// assignNodeAddrs gives every node one address of each family, in the order of the families. It keeps the addresses
// that a node already has, and fills the gaps with the lowest free ones.
func (c *Config) assignNodeAddrs() error {
	requested := make([][]netip.Addr, len(c.Nodes))
	for i := range c.Nodes {
		requested[i] = c.Nodes[i].Addrs
		c.Nodes[i].Addrs = nil
	}

	for _, f := range c.Families {
		var used []netip.Addr
		for _, addrs := range requested {
			used = append(used, addrs...)
		}

		nextAddr := f.firstNodeAddr()
		for i := range c.Nodes {
			// If the node requested an address of this family, assign it and remove it from requested.
			match := slices.IndexFunc(requested[i], func(a netip.Addr) bool { return a.Is6() == f.IPv6 })
			if match >= 0 {
				c.Nodes[i].Addrs = append(c.Nodes[i].Addrs, requested[i][match])
				requested[i] = slices.Delete(slices.Clone(requested[i]), match, match+1)
				continue
			}

			for slices.Contains(used, nextAddr) {
				nextAddr = nextAddr.Next()
			}
			used = append(used, nextAddr)
			c.Nodes[i].Addrs = append(c.Nodes[i].Addrs, nextAddr)
		}
	}

	// A requested address that was not assigned is either the node's second in one IP family, or in a disabled family.
	for i, n := range c.Nodes {
		if len(requested[i]) > 0 {
			return fmt.Errorf(
				"node %s cannot have the address %s; give it one address of each IP family of the instance (--ip-family)", n.Name,
				requested[i][0])
		}
	}
	return nil
}

func (c Config) checkRanges() error {
	if len(c.Nodes) == 0 {
		return fmt.Errorf("the cluster needs at least one node (--nodes 1)")
	}
	if c.HostIsNode && c.PublishPorts {
		return fmt.Errorf("--publish does not work with --host, whose node has this machine's ports 80 and 443 itself; " +
			"leave one of them out")
	}
	if c.HostIsNode && len(c.Nodes) > 1 {
		return fmt.Errorf("with --host, this machine is the only node; leave the others out")
	}

	for _, f := range c.Families {
		if err := f.checkRanges(len(c.Nodes), c.HostIsNode); err != nil {
			return err
		}
	}
	return nil
}

// checkNodes verifies that node names and addresses are valid and unique.
func (c Config) checkNodes() error {
	names := map[string]bool{}
	addrs := map[netip.Addr]string{}
	for _, a := range c.HostAddrs() {
		addrs[a] = "the host"
	}

	for _, n := range c.Nodes {
		if !isValidNodeName(n.Name) {
			return fmt.Errorf("invalid node name %q; use lower-case letters, digits, dashes and dots", n.Name)
		}
		if names[n.Name] {
			return fmt.Errorf("two nodes are named %s; choose another name for one", n.Name)
		}

		names[n.Name] = true
		for i, a := range n.Addrs {
			if network := c.Families[i].NodeCIDR; !network.Contains(a) {
				return fmt.Errorf("address %s of node %s is not in --node-cidr %s", a, n.Name, network)
			}
			if user, used := addrs[a]; used {
				return fmt.Errorf("address %s belongs to %s; choose another one for node %s", a, user, n.Name)
			}
			addrs[a] = "node " + n.Name
		}
	}
	return nil
}

func isValidNodeName(s string) bool {
	if s == "" || len(s) > 63 {
		return false
	}
	for _, label := range strings.Split(s, ".") {
		if !validName.MatchString(label) {
			return false
		}
	}
	return s != "lan" // "lan" is reserved for the network namespace of the bridge
}

// CheckLoadBalancerRanges verifies that the load balancer ranges lie in the node network and do not overlap. They must
// not contain the address of the host, a node or a router.
func (c Config) CheckLoadBalancerRanges(routers []netip.Addr) error {
	type addrOwner struct {
		addr netip.Addr
		name string
	}

	var owners []addrOwner
	for _, a := range c.HostAddrs() {
		owners = append(owners, addrOwner{addr: a, name: "this machine"})
	}
	for _, a := range routers {
		owners = append(owners, addrOwner{addr: a, name: "the router of the network"})
	}
	for _, n := range c.Nodes {
		for _, a := range n.Addrs {
			owners = append(owners, addrOwner{addr: a, name: "node " + n.Name})
		}
	}

	for i, r := range c.LoadBalancerRanges {
		inside := func(p netip.Prefix) bool { return p.Contains(r.First) && p.Contains(r.Last) }
		if networks := c.NodeCIDRs(); !slices.ContainsFunc(networks, inside) {
			return fmt.Errorf("--lb-range %s is not in the network of the nodes, %s, so no machine there would ask for it", r,
				strings.Join(model.Strings(networks), " and "))
		}
		for _, owner := range owners {
			if r.Contains(owner.addr) {
				return fmt.Errorf("--lb-range %s contains %s, the address of %s; choose a range without it",
					r, owner.addr, owner.name)
			}
		}
		if slices.ContainsFunc(c.LoadBalancerRanges[:i], r.Overlaps) {
			return fmt.Errorf("--lb-range %s overlaps another one", r)
		}
	}
	return nil
}

// ChangedImmutableFlag returns the flag of the first immutable setting that differs between c and want, or "" if none
// does. With --host, the node's addresses may differ, because they follow the machine's.
func (c Config) ChangedImmutableFlag(want Config) string {
	ipv6 := func(f Family) bool { return f.IPv6 }
	sameNode := func(a, b Node) bool {
		return a.Name == b.Name && (c.HostIsNode || slices.Equal(a.Addrs, b.Addrs))
	}

	switch {
	case !slices.Equal(mapFamilies(c, ipv6), mapFamilies(want, ipv6)):
		return "--ip-family"
	case c.HostIsNode != want.HostIsNode:
		return "--host"
	case !slices.EqualFunc(c.Nodes, want.Nodes, sameNode):
		return "--nodes/--node"
	case !c.HostIsNode && !slices.Equal(c.NodeCIDRs(), want.NodeCIDRs()):
		return "--node-cidr"
	case !slices.Equal(c.PodCIDRs(), want.PodCIDRs()):
		return "--pod-cidr"
	case !slices.Equal(c.ServiceCIDRs(), want.ServiceCIDRs()):
		return "--service-cidr"
	case c.ClusterDomain != want.ClusterDomain:
		return "--cluster-domain"
	}
	return ""
}
