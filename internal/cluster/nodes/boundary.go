//go:build linux

package nodes

import (
	"net/netip"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/nfnl"
	"minato/internal/sys/xtables"
)

// boundary describes where the cluster meets the rest of the machine, in one IP family, and which packets may pass. The
// host's nftables table, its firewall rules and its routes are derived from it.
type boundary struct {
	Family
	hostLink          string   // the host's interface to the virtual nodes' bridge
	hostPorts         []uint16 // Config.HostPorts
	dnsZonePort       uint16   // Config.DNSZonePort
	lanAccess         bool     // Config.LANAccess
	nodePodCIDRs      []netip.Prefix
	firewalldCommands string // shell commands that let cluster traffic through firewalld
	addrs             *clusterAddrs
	hostNode          *hostNodeInfo // nil with virtual nodes
}

// hostNodeInfo describes a Host node: the machine itself is the only node, and pods attach to it directly.
type hostNodeInfo struct {
	localAddrs localAddrMatcher // the machine's addresses, updated by host.refreshLocalAddrs
	addr       netip.Addr
	podCIDR    netip.Prefix
	dnsAddrs   []netip.Addr // DataPath.Addrs
}

func newBoundaries(c Config) (boundaries []boundary) {
	addrs := newClusterAddrs(c)
	for i, f := range c.Families {
		b := boundary{
			Family:            f,
			hostLink:          HostLinkName(c.Name),
			hostPorts:         c.HostPorts,
			lanAccess:         c.LANAccess,
			dnsZonePort:       c.DNSZonePort,
			addrs:             addrs,
			firewalldCommands: firewalldOpenCommands(c),
		}

		for _, n := range c.Nodes {
			b.nodePodCIDRs = append(b.nodePodCIDRs, n.PodCIDRs[i])
		}

		if c.usesHostNode() {
			b.hostNode = &hostNodeInfo{addr: c.Nodes[0].Addrs[i], podCIDR: c.Nodes[0].PodCIDRs[i]}
			for _, a := range c.DataPath.Addrs {
				if a.Is6() == f.isIPv6() {
					b.hostNode.dnsAddrs = append(b.hostNode.dnsAddrs, a)
				}
			}
		}
		boundaries = append(boundaries, b)
	}
	return boundaries
}

// hostLinkAddr returns the host's address on the nodes' LAN, with the LAN's prefix length.
func (b boundary) hostLinkAddr() netip.Prefix { return netip.PrefixFrom(b.HostAddr, b.NodeCIDR.Bits()) }

// trafficMatch describes traffic that may pass. Empty fields match everything.
type trafficMatch struct {
	inLink, outLink string
	src, dst        netip.Prefix
	tcpPort         uint16
	udpPort         uint16 // ignored by acceptRule; only for suggested commands
	onlyEstablished bool
	// onlyDNAT restricts the match to DNATed connections, such as those to a Service or a hostPort.
	onlyDNAT bool
}

// forwardedTraffic returns the traffic that the host must forward: connections from the cluster and their replies, and
// with LANAccess also connections from other machines. With a Host node, it includes connections to Services.
func (b boundary) forwardedTraffic() []trafficMatch {
	if b.hostNode != nil {
		return []trafficMatch{{src: b.PodCIDR}, {dst: b.PodCIDR, onlyEstablished: true}, {onlyDNAT: true}}
	}
	return []trafficMatch{{inLink: b.hostLink}, {outLink: b.hostLink, onlyEstablished: !b.lanAccess}}
}

// inputTraffic returns the traffic that the host's input chain must accept: connections to Config.HostPorts. If the
// host is the node, this also includes DNS queries, and Service traffic to the Ingress proxy and hostNetwork pods.
func (b boundary) inputTraffic() (traffic []trafficMatch) {
	if b.hostNode != nil {
		for _, a := range b.hostNode.dnsAddrs {
			traffic = append(traffic, trafficMatch{src: b.PodCIDR, dst: singleIPPrefix(a)})
		}
		traffic = append(traffic, trafficMatch{dst: singleIPPrefix(b.hostNode.addr), onlyDNAT: true},
			trafficMatch{src: b.hostNode.podCIDR, onlyEstablished: true}) // replies to kubelet probes and the Ingress proxy
	}

	for _, port := range b.hostPorts {
		p := trafficMatch{inLink: b.hostLink, dst: singleIPPrefix(b.HostAddr), tcpPort: port}
		if b.hostNode != nil {
			p = trafficMatch{src: b.hostNode.podCIDR, tcpPort: port}
		} else if b.lanAccess {
			p.inLink = ""
		}
		traffic = append(traffic, p)
	}
	return traffic
}

// hostNodeRoutes returns catch-all routes for the pod and Service ranges, so that packets to unused addresses in them
// do not leak out through the default route. Only a Host node needs these routes.
func (b boundary) hostNodeRoutes(instance string) (routes []netlink.Route) {
	if b.hostNode == nil {
		return nil
	}

	pods := netlink.Route{Type: unix.RTN_UNREACHABLE, Priority: hostNodeRouteMetric(instance)}
	for _, p := range subtractPrefixes([]netip.Prefix{b.PodCIDR}, b.hostOwnedRanges()) {
		routes = append(routes, newOwnedRoute(p, pods))
	}

	// The kernel looks up a route before DNAT, so ClusterIPs need one. It points to lo, where packets without DNAT are
	// dropped.
	services := netlink.Route{LinkIndex: loopbackIndex, Src: b.hostNode.addr.AsSlice(), MTU: mtu, Priority: pods.Priority}
	for _, p := range subtractPrefixes(b.serviceRanges(), b.hostOwnedRanges()) {
		routes = append(routes, newOwnedRoute(p, services))
	}
	return routes
}

// acceptRule returns a rule that accepts the traffic, in a form that iptables can list.
func (p trafficMatch) acceptRule() exprs {
	var x exprs
	if p.inLink != "" {
		x = append(x, matchLink(nfnl.MetaIIFName, nfnl.Equal, p.inLink)...)
	}
	if p.outLink != "" {
		x = append(x, matchLink(nfnl.MetaOIFName, nfnl.Equal, p.outLink)...)
	}
	if p.src.IsValid() {
		x = append(x, matchPrefix(nfnl.SourceOffset(p.src.Addr()), nfnl.Equal, p.src)...)
	}
	if p.dst.IsValid() {
		x = append(x, matchPrefix(nfnl.DestinationOffset(p.dst.Addr()), nfnl.Equal, p.dst)...)
	}

	if p.tcpPort != 0 {
		x = append(x, matchTCPPort(p.tcpPort)...)
	}
	if p.onlyEstablished {
		x = append(x, xtables.MatchState(xtables.StateEstablishedRelated).Expr())
	}
	if p.onlyDNAT {
		x = append(x, xtables.MatchState(xtables.StateDNAT).Expr())
	}
	return append(x, accept()...)
}

// nftSyntax returns a rule that accepts the traffic, in the syntax of nft.
func (p trafficMatch) nftSyntax() string {
	ip := "ip "
	if p.src.Addr().Is6() || p.dst.Addr().Is6() {
		ip = "ip6 "
	}

	var rule strings.Builder
	add := func(applies bool, text string) {
		if applies {
			rule.WriteString(text + " ")
		}
	}
	add(p.inLink != "", "iifname "+p.inLink)
	add(p.outLink != "", "oifname "+p.outLink)
	add(p.src.IsValid(), ip+"saddr "+p.src.String())
	add(p.dst.IsValid(), ip+"daddr "+p.dst.String())
	add(p.tcpPort != 0, "tcp dport "+strconv.Itoa(int(p.tcpPort)))
	add(p.udpPort != 0, "udp dport "+strconv.Itoa(int(p.udpPort)))
	add(p.onlyEstablished, "ct state established,related")
	add(p.onlyDNAT, "ct status dnat")
	return rule.String() + "accept"
}

// iptablesSyntax returns a rule that accepts the traffic, as arguments of iptables.
func (p trafficMatch) iptablesSyntax() string {
	return strings.NewReplacer(
		"iifname", "-i",
		"oifname", "-o",
		"ip saddr", "-s",
		"ip daddr", "-d",
		"ip6 saddr", "-s",
		"ip6 daddr", "-d",
		"ct state established,related", "-m conntrack --ctstate RELATED,ESTABLISHED",
		"ct status dnat", "-m conntrack --ctstate DNAT",
		"tcp dport", "-p tcp --dport",
		"udp dport", "-p udp --dport",
		"accept", "-j ACCEPT",
	).Replace(p.nftSyntax())
}
