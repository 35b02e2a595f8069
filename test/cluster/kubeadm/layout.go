//go:build linux

package kubeadm

import (
	"fmt"
	"net/netip"
	"testing"

	"minato/test/kit/netnstest"
)

// Layout describes a cluster.
type Layout struct {
	LAN                  string // its first address is the router's, the ninth Outside's, the tenth Control's
	Nodes                []Host
	PodCIDR, ServiceCIDR string   // each node has a /24 of PodCIDR
	APIFlags             []string // more flags of kube-apiserver, as --name=value
	Rate                 int      // of new connections a second during a change; 0: the default

	Compact   bool   // the first node is also the control plane
	Addons    bool   // kubeadm installs its kube-proxy and CoreDNS
	ProxyMode string // of that kube-proxy; empty means iptables
	DualStack bool   // machines, pods and Services also have IPv6 addresses
	Routed    bool   // pods reach other nodes without VXLAN, as with flannel's host-gw
	OwnIPAM   bool   // as with Calico, each pod has a routed link, and an address outside its Node's podCIDR

	Version  string // of Kubernetes; empty: defaultVersion
	Flannel  bool   // the real one, only with IPv4. Without Addons, the test installs a proxy and calls StartFlannel
	Endpoint string // with Compact, all nodes are control planes, and keepalived gives them this address
}

// Host is a machine in the LAN.
type Host struct{ Name, Addr string }

// Default is the layout of most tests.
var Default = Layout{
	LAN:         "172.30.0.0/24",
	Nodes:       []Host{{"node1", "172.30.0.11"}, {"node2", "172.30.0.12"}, {"node3", "172.30.0.13"}},
	PodCIDR:     "10.244.0.0/16",
	ServiceCIDR: "10.96.0.0/16",
}

// The ranges that are the same in every layout.
const (
	secondLAN    = "172.31.0.0/24" // at eth1 of each machine
	lan6         = "fd00:30::/64"
	podCIDR6     = "fd00:244::/56"
	serviceCIDR6 = "fd00:96::/112"
)

// dns returns the address of the DNS Service.
func (l Layout) dns() string { return within(l.ServiceCIDR, 0, 10) }

// within returns an address in a range, by its last two bytes. The first of them counts from that of the range.
func within(cidr string, third, fourth byte) string {
	a := netip.MustParsePrefix(cidr).Addr().AsSlice()
	a[len(a)-2] += third
	a[len(a)-1] = fourth
	addr, _ := netip.AddrFromSlice(a)
	return addr.String()
}

// number is the last byte of all addresses of the machine.
func (m *Machine) number() byte { return netip.MustParseAddr(m.Addr).As4()[3] }

// addrIn returns the machine's address in secondLAN or lan6.
func (m *Machine) addrIn(cidr string) string { return within(cidr, 0, m.number()) }

// mac returns the hardware address of one of the machine's links. It stays the same after a reboot.
func (m *Machine) mac(link int) string { return fmt.Sprintf("02:00:00:00:%02x:%02x", link, m.number()) }

// startLAN makes the two networks of the machines. Their router leads to an internet that exists only in the test.
func (c *Cluster) startLAN(t testing.TB) {
	t.Helper()
	c.network = netnstest.New(t)
	script := fmt.Sprintf(`
ip link add lan0 address 02:00:00:00:00:01 up type bridge
ip link add lan1 address 02:00:00:00:01:01 up type bridge
ip address add %s/24 dev lan0
ip address add %s/24 dev lan1
sysctl -qw net.ipv4.ip_forward=1
nft 'add table ip router; add chain ip router nat { type nat hook postrouting priority 100; }'
nft add rule ip router nat oifname %s masquerade
`, within(c.layout.LAN, 0, 1), within(secondLAN, 0, 1), netnstest.HostUplink)
	if c.layout.DualStack {
		script += "ip address add " + within(lan6, 0, 1) + "/64 dev lan0"
	}
	netnstest.Shell(t, c.network.Host, script)
}

// plugIn connects a machine to both networks.
func (c *Cluster) plugIn(t testing.TB, m *Machine) {
	t.Helper()
	for i, addr := range []string{m.Addr, m.addrIn(secondLAN)} {
		link, port := fmt.Sprint("eth", i), m.port(i)
		netnstest.AddVethPair(t, m.NS, link, addr+"/24", c.network.Host, port, "")
		m.Run(t, "ip", "link", "set", link, "address", m.mac(i))
		netnstest.Run(t, c.network.Host, "ip", "link", "set", port, "master", fmt.Sprint("lan", i))
	}
	m.Run(t, "ip", "route", "add", "default", "via", within(c.layout.LAN, 0, 1))
	if c.layout.DualStack {
		m.Run(t, "ip", "address", "add", m.addrIn(lan6)+"/64", "dev", "eth0", "nodad")
		m.Run(t, "ip", "route", "add", "default", "via", within(lan6, 0, 1))
	}
}

// port returns the name of the router's end of one of the machine's links.
func (m *Machine) port(link int) string { return fmt.Sprintf("port%d-%d", m.number(), link) }
