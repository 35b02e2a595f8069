//go:build linux

package nodes

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
)

// node is a running node, with netlink sockets in its namespace.
type node struct {
	Node
	*nsHandle
	*sysctlWriter
	instance     string
	families     []Family
	mu           sync.Mutex   // held by Attach and Detach
	lastPodAddrs []netip.Addr // the most recently allocated pod address, per IP family
	ports        *hostPortTables
}

func newNode(n Node, s *nsHandle, p *sysctlWriter, c Config) *node {
	return &node{
		Node:         n,
		nsHandle:     s,
		sysctlWriter: p,
		instance:     c.Name,
		families:     c.Families,
		lastPodAddrs: make([]netip.Addr, len(c.Families)),
		ports:        &hostPortTables{nsHandle: s, tableName: hostPortTableName(c.Name), nodeAddrs: n.Addrs},
	}
}

// repair creates or repairs everything in a node's namespace except pods.
func (n *node) repair(ctx context.Context, l *lan, all []Node) error {
	link, err := l.connectPort(ctx, bridgePortName(n.Name), n.nsHandle, nodeUplink, n.Addrs[0], !n.Disconnected)
	if err != nil {
		return err
	}
	if err := n.setSysctls(n.ns, nodeSysctls(slices.ContainsFunc(n.families, Family.isIPv6))); err != nil {
		return err
	}
	if err := n.setAddresses(link, n.prefixes()); err != nil {
		return err
	}

	isStatic := func(r netlink.Route) bool { return !isPodRoute(r) }
	if err := n.setRoutes(n.staticRoutes(all, link.Attrs().Index), isStatic); err != nil {
		return err
	}
	if err := n.setEgressSNAT(all); err != nil {
		return err
	}
	return n.setSysctls(n.ns, conntrackSysctls) // last, because these sysctls exist only once a rule uses conntrack
}

// prefixes returns the node's addresses in CIDR form, with the prefix length of the nodes' subnet.
func (n *node) prefixes() (prefixes []netip.Prefix) {
	for i, f := range n.families {
		prefixes = append(prefixes, netip.PrefixFrom(n.Addrs[i], f.NodeCIDR.Bits()))
	}
	return prefixes
}

// staticRoutes returns the routes to the pods of other nodes and the default route through the host. Each of them sets
// the node's address as the source, because the kernel may choose another one if the node has several.
func (n *node) staticRoutes(nodes []Node, link int) (routes []netlink.Route) {
	for i, f := range n.families {
		src := n.Addrs[i].AsSlice()
		routes = append(routes,
			newOwnedRoute(f.PodCIDR, netlink.Route{Type: unix.RTN_UNREACHABLE}), // addresses that no pod has yet
			newOwnedRoute(netip.PrefixFrom(unspecifiedAddr(src), 0), netlink.Route{
				LinkIndex: link,
				Gw:        f.HostAddr.AsSlice(),
				Src:       src,
			}))
		for _, other := range nodes {
			if other.Name != n.Name {
				routes = append(routes,
					newOwnedRoute(other.PodCIDRs[i], netlink.Route{LinkIndex: link, Gw: other.Addrs[i].AsSlice(), Src: src}))
			}
		}
	}
	return routes
}

// setEgressSNAT masquerades connections that leave the cluster with the node's address. This includes connections to
// the host, which has no route to pods. Other pods and nodes see the pod's own address.
func (n *node) setEgressSNAT(nodes []Node) error {
	b := nfnl.NewBatch()
	for i, f := range n.families {
		pods := n.PodCIDRs[i]
		addr := n.Addrs[i]
		length := uint32(addr.BitLen() / 8)
		var addrs []nfnl.Element
		for _, other := range nodes {
			addrs = append(addrs, nfnl.Element{Key: other.Addrs[i].AsSlice()})
		}

		t := replaceTable(b, nfnl.Table{Family: f.nftFamily(), Name: EgressTable})
		t.addSet(nfnl.Set{Name: "nodes", KeyType: addrType(addr), KeyLen: length}, addrs...)
		// Accept packets to nodes unchanged. SNAT all other pod packets whose destination is outside the pod range.
		toNode := exprs{
			nfnl.Payload(nfnl.NetworkHeader, nfnl.DestinationOffset(addr), length, nfnl.R(0)),
			nfnl.Lookup("nodes", nfnl.R(0)), nfnl.ImmediateVerdict(nfnl.Verdict{Code: nfnl.Accept}),
		}

		outside := allOf(matchPrefix(nfnl.SourceOffset(addr), nfnl.Equal, pods),
			matchPrefix(nfnl.DestinationOffset(addr), nfnl.NotEqual, f.PodCIDR),
			exprs{nfnl.Immediate(nfnl.R(0), addr.AsSlice()), nfnl.SNAT(t.Family, nfnl.R(0))})
		t.setChain("postrouting", "nat", nfnl.Postrouting, egressPriority, toNode, outside)
		n.addAntiSpoofingChain(t)
	}
	return n.commit(b)
}

// unspecifiedAddr returns 0.0.0.0 or ::, whichever has the family of addr.
func unspecifiedAddr(addr []byte) netip.Addr {
	zero, _ := netip.AddrFromSlice(make([]byte, len(addr)))
	return zero
}

// isPodRoute reports whether one of our routes leads to a single pod.
func isPodRoute(r netlink.Route) bool {
	return r.Type == unix.RTN_UNICAST && r.Gw == nil && toPrefix(r.Dst).IsSingleIP()
}

// podLinks maps each pod address of one IP family to the index of the pod's veth. It reads the static neighbor entries,
// because those remain when routes or nftables tables are deleted.
func (n *node) podLinks(family int) (map[netip.Addr]int, error) {
	known, err := netns.RetryDump(func() ([]netlink.Neigh, error) {
		return n.NeighList(0, netlinkFamily(n.families[family].isIPv6()))
	})
	if err != nil {
		return nil, fmt.Errorf("list neighbours in %s: %w", n.ns, err)
	}
	links := map[netip.Addr]int{}
	for _, k := range known {
		if addr, _ := netip.AddrFromSlice(k.IP); k.State&netlink.NUD_PERMANENT != 0 && n.PodCIDRs[family].Contains(addr) {
			links[addr] = k.LinkIndex
		}
	}
	return links, nil
}

// repairPodRoutes restores the routes to pods. They have the node's address as their source, so the kernel deletes them
// whenever that address is removed.
func (n *node) repairPodRoutes() error {
	var wanted []netlink.Route
	for i := range n.families {
		links, err := n.podLinks(i)
		if err != nil {
			return err
		}
		for addr, index := range links {
			wanted = append(wanted,
				newOwnedRoute(singleIPPrefix(addr), netlink.Route{LinkIndex: index, Src: n.Addrs[i].AsSlice()}))
		}
	}
	return n.setRoutes(wanted, func(netlink.Route) bool { return false })
}
