package instance

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
)

// Family holds the address ranges of one IP family.
type Family struct {
	IPv6        bool         `json:"ipv6,omitempty"`
	NodeCIDR    netip.Prefix `json:"nodeCIDR"`    // the network of the nodes and the host
	PodCIDR     netip.Prefix `json:"podCIDR"`     // for the pods of all nodes
	ServiceCIDR netip.Prefix `json:"serviceCIDR"` // for ClusterIPs
}

// The default ranges. The IPv6 ranges are unique local addresses (RFC 4193) modeled on the IPv4 ones.
var (
	defaultIPv4Ranges = Family{
		NodeCIDR:    netip.MustParsePrefix("172.30.0.0/24"),
		PodCIDR:     netip.MustParsePrefix("10.244.0.0/16"),
		ServiceCIDR: netip.MustParsePrefix("10.96.0.0/12"),
	}
	defaultIPv6Ranges = Family{
		IPv6:        true,
		NodeCIDR:    netip.MustParsePrefix("fd00:172:30::/64"),
		PodCIDR:     netip.MustParsePrefix("fd00:10:244::/56"),
		ServiceCIDR: netip.MustParsePrefix("fd00:10:96::/112"),
	}
)

// prefixLimits holds the prefix lengths that constrain the ranges of an IP family.
type prefixLimits struct{ maxNodeCIDRBits, maxPodCIDRBits, maxServiceCIDRBits, nodePodCIDRBits int }

func (f Family) prefixLimits() prefixLimits {
	if f.IPv6 {
		return prefixLimits{maxNodeCIDRBits: 116, maxPodCIDRBits: 64, maxServiceCIDRBits: 125, nodePodCIDRBits: 64}
	}
	return prefixLimits{maxNodeCIDRBits: 28, maxPodCIDRBits: 24, maxServiceCIDRBits: 29, nodePodCIDRBits: 24}
}

func (f Family) displayName() string {
	if f.IPv6 {
		return "IPv6"
	}
	return "IPv4"
}

// ParseFamilies parses "ipv4", "ipv6" or "dual" into families without ranges. The first family is the default for
// Services.
func ParseFamilies(s string) ([]Family, error) {
	switch s {
	case "ipv4":
		return []Family{{}}, nil
	case "ipv6":
		return []Family{{IPv6: true}}, nil
	case "dual":
		return []Family{{}, {IPv6: true}}, nil
	}
	return nil, errors.New("must be ipv4, ipv6 or dual")
}

// SetRanges applies a flag such as --pod-cidr: it stores each given range in the Family of the same IP version. field
// returns the Family field to set. A family for which no range is given keeps its old one.
func SetRanges(families []Family, flag string, given []netip.Prefix, field func(*Family) *netip.Prefix) error {
	isFamilySet := map[bool]bool{}
	for _, p := range given {
		i := slices.IndexFunc(families, func(f Family) bool { return f.IPv6 == p.Addr().Is6() })
		switch {
		case i < 0:
			return fmt.Errorf(
				"--%s %s is of an IP family that the instance does not have; add --ip-family dual, or leave the range out", flag, p)
		case isFamilySet[families[i].IPv6]:
			return fmt.Errorf("--%s %s is the second range of its IP family; give one of each family", flag, p)
		}
		isFamilySet[families[i].IPv6] = true
		*field(&families[i]) = p
	}
	return nil
}

func (f Family) withDefaults() Family {
	defaults := defaultIPv4Ranges
	if f.IPv6 {
		defaults = defaultIPv6Ranges
	}
	f.NodeCIDR = prefixOrDefault(f.NodeCIDR, defaults.NodeCIDR)
	f.PodCIDR = prefixOrDefault(f.PodCIDR, defaults.PodCIDR)
	f.ServiceCIDR = prefixOrDefault(f.ServiceCIDR, defaults.ServiceCIDR)
	return f
}

// prefixOrDefault returns p, or fallback if p is invalid, with the host bits cleared.
func prefixOrDefault(p, fallback netip.Prefix) netip.Prefix {
	if !p.IsValid() {
		p = fallback
	}
	return p.Masked()
}

// checkRanges verifies that the ranges are large enough and do not overlap. If hostIsNode is set, the node network may
// have any size, because it already exists.
func (f Family) checkRanges(nodeCount int, hostIsNode bool) error {
	limits := f.prefixLimits()
	if hostIsNode {
		limits.maxNodeCIDRBits = f.NodeCIDR.Addr().BitLen()
	}

	ranges := []struct {
		flag   string
		prefix netip.Prefix
		max    int
	}{
		{flag: "--node-cidr", prefix: f.NodeCIDR, max: limits.maxNodeCIDRBits},
		{flag: "--pod-cidr", prefix: f.PodCIDR, max: limits.maxPodCIDRBits},
		{flag: "--service-cidr", prefix: f.ServiceCIDR, max: limits.maxServiceCIDRBits},
	}

	for i, r := range ranges {
		if r.prefix.Addr().Is6() != f.IPv6 || r.prefix.Bits() > r.max {
			return fmt.Errorf("%s %s does not fit; it has to be an %s range of /%d or larger",
				r.flag, r.prefix, f.displayName(), r.max)
		}
		for _, other := range ranges[:i] {
			if r.prefix.Overlaps(other.prefix) {
				return fmt.Errorf("%s %s overlaps %s %s; choose ranges that do not overlap", other.flag,
					other.prefix, r.flag, r.prefix)
			}
		}
	}

	// capacity is the number of per-node subnets in PodCIDR, up to 2^16. If there are several, the first is not used.
	capacity := 1 << min(limits.nodePodCIDRBits-f.PodCIDR.Bits(), 16)
	if (nodeCount >= capacity && f.PodCIDR.Bits() < limits.nodePodCIDRBits) || nodeCount > capacity {
		return fmt.Errorf("--pod-cidr %s has no /%d for each of %d nodes; choose a larger range", f.PodCIDR,
			limits.nodePodCIDRBits, nodeCount)
	}
	return nil
}

// HostAddr returns the host's address, which is the first address in the node network.
func (f Family) HostAddr() netip.Addr { return f.NodeCIDR.Addr().Next() }

// firstNodeAddr returns the address of node1: .11, or ::11.
func (f Family) firstNodeAddr() netip.Addr {
	if f.IPv6 {
		return offsetAddr(f.NodeCIDR.Addr(), 0x11, 0)
	}
	return offsetAddr(f.NodeCIDR.Addr(), 11, 0)
}

// NodePodCIDR returns the pod range of the i-th node, counted from 0. For 10.244.0.0/16, node 0 gets 10.244.1.0/24. If
// PodCIDR has room for only one node, that node gets all of it.
func (f Family) NodePodCIDR(i int) netip.Prefix {
	bits := f.prefixLimits().nodePodCIDRBits
	if f.PodCIDR.Bits() == bits {
		return f.PodCIDR
	}
	return netip.PrefixFrom(offsetAddr(f.PodCIDR.Addr(), i+1, f.PodCIDR.Addr().BitLen()-bits), bits)
}

// DNSAddr returns the ClusterIP of Service kube-system/kube-dns: the tenth address of the Service range, as in
// 10.96.0.10. If the range has only eight addresses, it returns the sixth.
func (f Family) DNSAddr() netip.Addr {
	if tenth := offsetAddr(f.ServiceCIDR.Addr(), 10, 0); f.ServiceCIDR.Contains(tenth) {
		return tenth
	}
	return offsetAddr(f.ServiceCIDR.Addr(), 6, 0)
}

// LoadBalancerRange returns the default addresses for LoadBalancer Services: .200 to .250, or ::200 to ::250. If the
// node network is too small for these, it returns the last quarter of the network.
func (f Family) LoadBalancerRange() (first, last netip.Addr) {
	from, to := 200, 250
	if f.IPv6 {
		from, to = 0x200, 0x250
	}
	hostBits := f.NodeCIDR.Addr().BitLen() - f.NodeCIDR.Bits()
	if hostBits < 16 && to >= 1<<hostBits {
		size := 1 << hostBits
		from, to = size*3/4, size-2
	}
	return offsetAddr(f.NodeCIDR.Addr(), from, 0), offsetAddr(f.NodeCIDR.Addr(), to, 0)
}

// offsetAddr returns the address a + (n << shift). shift must be a multiple of 8.
func offsetAddr(a netip.Addr, n, shift int) netip.Addr {
	b := a.AsSlice()
	for i := len(b) - 1 - shift/8; i >= 0 && n > 0; i-- {
		n += int(b[i])
		b[i] = byte(n)
		n >>= 8
	}
	sum, _ := netip.AddrFromSlice(b)
	return sum
}

// mapFamilies calls fn for every family and returns the results in the same order.
func mapFamilies[T any](c Config, fn func(Family) T) (results []T) {
	for _, f := range c.Families {
		results = append(results, fn(f))
	}
	return results
}

// NodeCIDRs returns the node network of each IP family.
func (c Config) NodeCIDRs() []netip.Prefix {
	return mapFamilies(c, func(f Family) netip.Prefix { return f.NodeCIDR })
}

// DNSClients returns the ranges from which the cluster's DNS accepts queries. With --host, the node network is the LAN,
// whose other machines must not learn the cluster's names.
func (c Config) DNSClients() []netip.Prefix {
	clients := append(c.PodCIDRs(), c.ServiceCIDRs()...)
	if !c.HostIsNode {
		return append(clients, c.NodeCIDRs()...)
	}

	for _, addr := range c.Nodes[0].Addrs {
		clients = append(clients, netip.PrefixFrom(addr, addr.BitLen()))
	}
	return clients
}

// PodCIDRs returns the pod range of each IP family.
func (c Config) PodCIDRs() []netip.Prefix {
	return mapFamilies(c, func(f Family) netip.Prefix { return f.PodCIDR })
}

// ServiceCIDRs returns the Service range of each IP family.
func (c Config) ServiceCIDRs() []netip.Prefix {
	return mapFamilies(c, func(f Family) netip.Prefix { return f.ServiceCIDR })
}

// HostAddrs returns the host's addresses on the node network. There are none if the host itself is the node.
func (c Config) HostAddrs() []netip.Addr {
	if c.HostIsNode {
		return nil
	}
	return mapFamilies(c, Family.HostAddr)
}

// DNSAddrs returns the addresses of Service kube-system/kube-dns.
func (c Config) DNSAddrs() []netip.Addr { return mapFamilies(c, Family.DNSAddr) }

// NodePodCIDRs returns the pod ranges of the i-th node.
func (c Config) NodePodCIDRs(i int) []netip.Prefix {
	return mapFamilies(c, func(f Family) netip.Prefix { return f.NodePodCIDR(c.podRangeIndex(i) - 1) })
}

// HasIPv6 reports whether one of the families is IPv6.
func (c Config) HasIPv6() bool {
	return slices.ContainsFunc(c.Families, func(f Family) bool { return f.IPv6 })
}
