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

// border is where the cluster meets the rest of the machine, in one IP family. It says which packets may pass. The
// host's own table, its firewall and its routes follow it.
type border struct {
	Family
	link      string         // the host's link into the LAN
	hostPorts []uint16       // Config.HostPorts
	zonePort  uint16         // Config.DNSZonePort
	lanAccess bool           // Config.LANAccess
	nodePods  []netip.Prefix // the pod ranges of the nodes
	firewalld string         // the commands that open firewalld
	claims    *claims
	onHost    *hostNode
}

// hostNode is what a border needs to know of a Host node. There is no LAN then: the border is at the links of its pods.
type hostNode struct {
	addrs ownAddrs // of the machine, as of host.readAddrs
	addr  netip.Addr
	pods  netip.Prefix
	own   []netip.Addr // DataPath.Addrs
}

func newBorders(c Config) (all []border) {
	claims := newClaims(c)
	for i, f := range c.Families {
		b := border{
			Family:    f,
			link:      HostLinkName(c.Name),
			hostPorts: c.HostPorts,
			lanAccess: c.LANAccess,
			zonePort:  c.DNSZonePort,
			claims:    claims,
			firewalld: openFirewalld(c),
		}

		for _, n := range c.Nodes {
			b.nodePods = append(b.nodePods, n.PodCIDRs[i])
		}

		if c.onHost() {
			b.onHost = &hostNode{addr: c.Nodes[0].Addrs[i], pods: c.Nodes[0].PodCIDRs[i]}
			for _, a := range c.DataPath.Addrs {
				if a.Is6() == f.ipv6() {
					b.onHost.own = append(b.onHost.own, a)
				}
			}
		}
		all = append(all, b)
	}
	return all
}

// hostPrefix returns the address of the host's link into the LAN.
func (b border) hostPrefix() netip.Prefix { return netip.PrefixFrom(b.HostAddr, b.NodeCIDR.Bits()) }

// passage describes traffic that may pass. Empty fields match everything.
type passage struct {
	in, out  string
	src, dst netip.Prefix
	tcpPort  uint16
	udpPort  uint16 // only in commands for the user
	answers  bool   // only packets of connections that exist already
	// Only packets of connections whose destination was translated, as by a Service or a hostPort.
	translated bool
}

// forwarded returns the traffic that the host has to forward for the cluster: connections from the cluster and their
// answers, and with LANAccess also connections from other machines. With a Host node, it includes connections that a
// Service has translated, usually to pods.
func (b border) forwarded() []passage {
	if b.onHost != nil {
		return []passage{{src: b.PodCIDR}, {dst: b.PodCIDR, answers: true}, {translated: true}}
	}
	return []passage{{in: b.link}, {out: b.link, answers: !b.lanAccess}}
}

// received returns the traffic that the host itself has to accept: connections to HostPorts and, with a Host node, to
// the cluster's DNS and to Service backends on the node itself, which are the proxy of Ingresses and pods in the node's
// network.
func (b border) received() (all []passage) {
	if b.onHost != nil {
		for _, a := range b.onHost.own {
			all = append(all, passage{src: b.PodCIDR, dst: single(a)})
		}
		all = append(all, passage{dst: single(b.onHost.addr), translated: true},
			passage{src: b.onHost.pods, answers: true}) // to probes and to the proxy
	}

	for _, port := range b.hostPorts {
		p := passage{in: b.link, dst: single(b.HostAddr), tcpPort: port}
		if b.onHost != nil {
			p = passage{src: b.onHost.pods, tcpPort: port}
		} else if b.lanAccess {
			p.in = ""
		}
		all = append(all, p)
	}
	return all
}

// routes returns the routes that keep the packets of a Host node to pods and Services from leaving by the default
// route. With virtual nodes, guardUplink does this.
func (b border) routes(instance string) (all []netlink.Route) {
	if b.onHost == nil {
		return nil
	}

	pods := netlink.Route{Type: unix.RTN_UNREACHABLE, Priority: nodeMetric(instance)}
	for _, p := range without([]netip.Prefix{b.PodCIDR}, b.spared()) {
		all = append(all, route(p, pods))
	}

	// The kernel needs a route to a ClusterIP before it translates the destination. Packets that are not translated end on
	// lo, which drops them.
	services := netlink.Route{LinkIndex: loopbackIndex, Src: b.onHost.addr.AsSlice(), MTU: mtu, Priority: pods.Priority}
	for _, p := range without(b.serviceRanges(), b.spared()) {
		all = append(all, route(p, services))
	}
	return all
}

// exprs returns the passage as an accepting rule in one of iptables' own chains.
func (p passage) exprs() exprs {
	var x exprs
	if p.in != "" {
		x = append(x, throughLink(nfnl.MetaIIFName, nfnl.Equal, p.in)...)
	}
	if p.out != "" {
		x = append(x, throughLink(nfnl.MetaOIFName, nfnl.Equal, p.out)...)
	}
	if p.src.IsValid() {
		x = append(x, within(nfnl.SourceOffset(p.src.Addr()), nfnl.Equal, p.src)...)
	}
	if p.dst.IsValid() {
		x = append(x, within(nfnl.DestinationOffset(p.dst.Addr()), nfnl.Equal, p.dst)...)
	}

	if p.tcpPort != 0 {
		x = append(x, toTCPPort(p.tcpPort)...)
	}
	if p.answers {
		x = append(x, xtables.MatchState(xtables.StateEstablishedRelated).Expr())
	}
	if p.translated {
		x = append(x, xtables.MatchState(xtables.StateDNAT).Expr())
	}
	return append(x, accept()...)
}

// nft returns the passage as a rule in the syntax of nft, for the user's own tables.
func (p passage) nft() string {
	ip := "ip "
	if p.src.Addr().Is6() || p.dst.Addr().Is6() {
		ip = "ip6 "
	}

	var rule strings.Builder
	for _, part := range []struct {
		on   bool
		text string
	}{
		{p.in != "", "iifname " + p.in}, {p.out != "", "oifname " + p.out},
		{p.src.IsValid(), ip + "saddr " + p.src.String()}, {p.dst.IsValid(), ip + "daddr " + p.dst.String()},
		{p.tcpPort != 0, "tcp dport " + strconv.Itoa(int(p.tcpPort))},
		{p.udpPort != 0, "udp dport " + strconv.Itoa(int(p.udpPort))},
		{p.answers, "ct state established,related"}, {p.translated, "ct status dnat"},
	} {
		if part.on {
			rule.WriteString(part.text + " ")
		}
	}
	return rule.String() + "accept"
}

// iptables returns the passage as arguments of iptables.
func (p passage) iptables() string {
	return strings.NewReplacer("iifname", "-i", "oifname", "-o", "ip saddr", "-s", "ip daddr", "-d",
		"ip6 saddr", "-s", "ip6 daddr", "-d", "ct state established,related", "-m conntrack --ctstate RELATED,ESTABLISHED",
		"ct status dnat", "-m conntrack --ctstate DNAT", "tcp dport", "-p tcp --dport",
		"udp dport", "-p udp --dport", "accept", "-j ACCEPT").Replace(p.nft())
}
