//go:build linux

package kubeproxy

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

// cluster is a network of two nodes. Only node1 has a proxy, so all probes go to it.
//
//	client, here ── cni0 node1 eth0 ── lan (outside) ── eth0 node2 cni0 ── there
//	                           eth1 ───┘
type cluster struct {
	setting
	t                     *testing.T
	outside, node1, node2 netns.NS
	client, here, there   netns.NS // pods
	families              []family
	services              []*corev1.Service
	slices                []*discoveryv1.EndpointSlice
}

// family has the beginnings of the addresses of an IP family. A number completes them.
type family struct {
	name                              corev1.IPFamily
	lan, second, floating             string
	pods1, pods2                      string
	clusterIPs, balancers, external   string
	bits, clusterCIDR, nodeCIDR, rest string // rest: the route of outside to all addresses of Services
}

var (
	ipv4 = family{corev1.IPv4Protocol, "192.0.2.", "198.51.100.", "198.18.0.", "10.244.1.", "10.244.2.",
		"10.96.0.", "203.0.113.", "198.19.0.", "/24", "10.244.0.0/16", "10.244.1.0/24", "0.0.0.0/0"}
	ipv6 = family{corev1.IPv6Protocol, "2001:db8::", "2001:db8:1::", "2001:db8:2::", "fd00:244:1::", "fd00:244:2::",
		"fd00:96::", "2001:db8:3::", "2001:db8:4::", "/64", "fd00:244::/32", "fd00:244:1::/64", "::/0"}
)

const healthPort = 31999

// ip runs commands of the program ip in a namespace.
func (c *cluster) ip(ns netns.NS, lines ...string) {
	c.t.Helper()
	netnstest.Shell(c.t, ns, "ip -batch - <<END", strings.Join(lines, "\n"), "END")
}

func newCluster(t *testing.T, s setting) *cluster {
	c := &cluster{setting: s, t: t, families: []family{ipv4}}
	if s.dualStack {
		c.families = append(c.families, ipv6)
	}
	if f := &c.families[0]; s.ownPools {
		f.pods1, f.pods2, f.clusterCIDR = "100.64.1.", "100.64.2.", "100.64.0.0/10"
	}
	for name, ns := range map[string]*netns.NS{"outside": &c.outside, "node1": &c.node1, "node2": &c.node2,
		"client": &c.client, "here": &c.here, "there": &c.there} {
		*ns = netnstest.NewNamespace(t, name)
	}
	c.connect()
	for _, f := range c.families {
		c.address(f)
	}
	if s.prepare != nil {
		s.prepare(c)
	}
	for name, ns := range map[string]netns.NS{"client": c.client, "here": c.here, "there": c.there, "node1": c.node1,
		"node2": c.node2} {
		netnstest.ServeTCP(t, ns, name, ":8080")
	}
	netnstest.ServeUDP(t, c.there, "there", ":8080")
	netnstest.ServeTCP(t, c.node1, "health", fmt.Sprint(":", healthPort)) // the proxies only have to let packets in
	c.addServices()
	return c
}

func (c *cluster) connect() {
	index := 100 // with the same index at both ends, a link could take a second to come up
	veth := func(name string, to netns.NS, peer, bridge string) string {
		index++
		return fmt.Sprintf("link add %s up %s type veth peer name %s index %d netns %s", name, bridge, peer, index,
			filepath.Base(to.Path()))
	}
	for _, n := range []netns.NS{c.node1, c.node2} { // errors by ICMP must not be limited, or a refusal would be silent
		netnstest.Shell(c.t, n, "cd /proc/sys/net", "echo 1 | tee ipv4/ip_forward ipv6/conf/all/forwarding",
			"echo 0 | tee ipv4/icmp_ratemask ipv6/icmp/ratelimit ipv4/conf/*/rp_filter ipv4/conf/*/send_redirects",
			"echo > ipv6/icmp/ratemask")
	}
	const bridge = " up type bridge mcast_snooping 0"
	c.ip(c.outside, "link add lan"+bridge, veth("one", c.node1, "eth0", "master lan"),
		veth("two", c.node2, "eth0", "master lan"), veth("second", c.node1, "eth1", ""))
	c.ip(c.node1, "link set eth0 up", "link set eth1 up", "link add cni0"+bridge,
		veth("client", c.client, "eth0", "master cni0"), veth("here", c.here, "eth0", "master cni0"),
		"link set client type bridge_slave hairpin on", "link set here type bridge_slave hairpin on")
	c.ip(c.node2, "link set eth0 up", "link add cni0"+bridge, veth("there", c.there, "eth0", "master cni0"))
}

func (c *cluster) address(f family) {
	add := func(addr, link string) string {
		if f.name == corev1.IPv6Protocol {
			link += " nodad"
		}
		return "address add " + addr + f.bits + " dev " + link
	}
	via := func(to, next string) string { return "route add " + to + " via " + next }
	c.ip(c.outside, add(f.lan+"1", "lan"), add(f.second+"1", "second"), via(f.rest, f.lan+"11"))
	c.ip(c.node1, add(f.lan+"11", "eth0"), add(f.second+"11", "eth1"), add(f.pods1+"1", "cni0"),
		via(f.rest, f.lan+"1"), via(f.pods2+"0"+f.bits, f.lan+"12"))
	c.ip(c.node2, add(f.lan+"12", "eth0"), add(f.pods2+"1", "cni0"), via(f.rest, f.lan+"11"),
		via(f.pods1+"0"+f.bits, f.lan+"11"))
	for ns, at := range map[netns.NS][2]string{c.client: {f.pods1, "2"}, c.here: {f.pods1, "3"},
		c.there: {f.pods2, "3"}} {
		c.ip(ns, "link set eth0 up", add(at[0]+at[1], "eth0"), via(f.rest, at[0]+"1"))
	}
	if f.name == corev1.IPv6Protocol {
		for _, ns := range []netns.NS{c.outside, c.node1, c.node2, c.client, c.here, c.there} {
			netnstest.WaitForIPv6Addrs(c.t, ns)
		}
	}
}

// node returns the Node object of node1.
func (c *cluster) node() *corev1.Node {
	n := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1"}}
	for _, f := range c.families {
		n.Spec.PodCIDRs = append(n.Spec.PodCIDRs, f.nodeCIDR)
		n.Status.Addresses = append(n.Status.Addresses,
			corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: f.lan + "11"},
			corev1.NodeAddress{Type: corev1.NodeExternalIP, Address: f.second + "11"})
	}
	if c.nodeAddrs != nil {
		n.Status.Addresses = nil
		for _, a := range c.nodeAddrs {
			n.Status.Addresses = append(n.Status.Addresses, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: a})
		}
	}
	return n
}

// addServices adds a Service of each kind. Each has at most one endpoint, so that a probe has only one right result.
func (c *cluster) addServices() {
	for _, backend := range []string{"client", "here", "there", "node1", "node2", "none"} {
		c.addService(backend, backend)
		s := c.addService(backend+"-local", backend)
		s.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
		s.Spec.InternalTrafficPolicy = new(corev1.ServiceInternalTrafficPolicyLocal)
		if backend == "here" {
			s.Spec.HealthCheckNodePort = healthPort
		}
	}
	s := c.addService("sticky", "there")
	s.Spec.SessionAffinity = corev1.ServiceAffinityClientIP
	s.Spec.SessionAffinityConfig = &corev1.SessionAffinityConfig{
		ClientIP: &corev1.ClientIPConfig{TimeoutSeconds: new(int32(60))}}
	s = c.addService("ranges", "there")
	for _, f := range c.families {
		s.Spec.LoadBalancerSourceRanges = append(s.Spec.LoadBalancerSourceRanges, f.pods1+"0"+f.bits)
	}
	c.addService("udp", "there").Spec.Ports[0].Protocol = corev1.ProtocolUDP
}

func (c *cluster) addService(name, backend string) *corev1.Service {
	n := 10 + len(c.services)
	s := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer,
			Ports: []corev1.ServicePort{{Protocol: corev1.ProtocolTCP, Port: 80, NodePort: int32(30000 + n)}}}}
	c.services = append(c.services, s)
	for _, f := range c.families {
		s.Spec.IPFamilies = append(s.Spec.IPFamilies, f.name)
		s.Spec.ClusterIPs = append(s.Spec.ClusterIPs, fmt.Sprint(f.clusterIPs, n))
		s.Spec.ExternalIPs = append(s.Spec.ExternalIPs, fmt.Sprint(f.external, n))
		s.Status.LoadBalancer.Ingress = append(s.Status.LoadBalancer.Ingress,
			corev1.LoadBalancerIngress{IP: fmt.Sprint(f.balancers, n)})
		at, exists := map[string][2]string{"client": {f.pods1 + "2", "node1"}, "here": {f.pods1 + "3", "node1"},
			"there": {f.pods2 + "3", "node2"}, "node1": {f.lan + "11", "node1"},
			"node2": {f.lan + "12", "node2"}}[backend]
		if !exists {
			continue
		}
		c.slices = append(c.slices, &discoveryv1.EndpointSlice{AddressType: discoveryv1.AddressType(f.name),
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name + "-" + strings.ToLower(string(f.name)),
				Labels: map[string]string{discoveryv1.LabelServiceName: name}},
			Ports: []discoveryv1.EndpointPort{{Name: new(""), Port: new(int32(8080)),
				Protocol: &s.Spec.Ports[0].Protocol}},
			Endpoints: []discoveryv1.Endpoint{{Addresses: []string{at[0]}, NodeName: &at[1]}}})
	}
	s.Spec.ClusterIP = s.Spec.ClusterIPs[0]
	return s
}

// probe is one row of the table.
type probe struct {
	name string
	from netns.NS
	to   netip.AddrPort
	udp  bool
}

// probes returns a probe from each origin to each address of each Service.
func (c *cluster) probes() (all []probe) {
	origins := map[string]netns.NS{"pod": c.client, "node": c.node1, "outside": c.outside, "other pod": c.there}
	for i, f := range c.families {
		add := func(from, to, addr string, port int32, udp bool) {
			all = append(all, probe{fmt.Sprintf("%s %s to %s", f.name, from, to), origins[from],
				netip.AddrPortFrom(netip.MustParseAddr(addr), uint16(port)), udp})
		}
		add("outside", "health check", f.lan+"11", healthPort, false)
		for _, s := range c.services {
			p := s.Spec.Ports[0]
			if p.Protocol == corev1.ProtocolUDP { // only probes that are answered in every setting
				add("pod", "udp ClusterIP", s.Spec.ClusterIPs[i], p.Port, true)
				add("outside", "udp load balancer", s.Status.LoadBalancer.Ingress[i].IP, p.Port, true)
				continue
			}
			for from := range origins {
				if from != "other pod" { // its own node would translate these
					add(from, s.Name+" ClusterIP", s.Spec.ClusterIPs[i], p.Port, false)
					add(from, s.Name+" load balancer", s.Status.LoadBalancer.Ingress[i].IP, p.Port, false)
					add(from, s.Name+" externalIP", s.Spec.ExternalIPs[i], p.Port, false)
				}
				for where, addr := range map[string]string{"": f.lan, " at the second link": f.second,
					" at the floating address": f.floating} {
					add(from, s.Name+" NodePort"+where, addr+"11", p.NodePort, false)
				}
			}
		}
	}
	return all
}

// float gives node1 one more address, as keepalived does.
func (c *cluster) float(verb string) {
	for _, f := range c.families {
		c.ip(c.node1, "address "+verb+" "+f.floating+"11"+map[bool]string{true: "/128 dev eth1 nodad preferred_lft 0",
			false: "/32 dev eth1"}[f.name == corev1.IPv6Protocol])
	}
	if c.dualStack {
		netnstest.WaitForIPv6Addrs(c.t, c.node1)
	}
}
