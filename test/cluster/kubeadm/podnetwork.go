//go:build linux

package kubeadm

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

// vxlanLink stands for flannel.1 in Machine.mac.
const vxlanLink = 0xff

// podFamily is the pod network of one IP family.
type podFamily struct {
	cidr, everywhere string
	iptables         string
	nodeAddr         func(*Machine) string
}

func (c *Cluster) podFamilies() []podFamily {
	all := []podFamily{{c.layout.PodCIDR, "0.0.0.0/0", "iptables", func(m *Machine) string { return m.Addr }}}
	if c.layout.DualStack {
		all = append(all, podFamily{podCIDR6, "::/0", "ip6tables", func(m *Machine) string { return m.addrIn(lan6) }})
	}
	return all
}

// assignPodRanges finds out which addresses the pods of a node get.
func (c *Cluster) assignPodRanges(t testing.TB, m *Machine) {
	t.Helper()
	c.Outside.Eventually(t, c.kubectl("wait", "node/"+m.Name, "--for=jsonpath={.spec.podCIDR}", "--timeout=1m")...)
	for cidr := range strings.FieldsSeq(c.Kubectl(t, "get", "node", m.Name, "--output=jsonpath={.spec.podCIDRs[*]}")) {
		block := netip.MustParsePrefix(cidr)
		if c.layout.OwnIPAM {
			a := block.Addr().AsSlice()
			a[block.Bits()/8-1] += 100 // no Node has this podCIDR
			addr, _ := netip.AddrFromSlice(a)
			block = netip.PrefixFrom(addr, block.Bits())
		}
		m.pods = append(m.pods, block)
	}
}

// startPodNetwork makes the links, routes and rules that flannel's daemon would make on a node.
func (c *Cluster) startPodNetwork(t testing.TB, m *Machine) {
	t.Helper()
	var script strings.Builder
	add := func(format string, args ...any) { fmt.Fprintf(&script, format+"\n", args...) }
	if !c.layout.Routed {
		add("ip link add flannel.1 address %s mtu 1450 up type vxlan id 1 local %s dev eth0 dstport 8472 nolearning",
			m.mac(vxlanLink), m.Addr)
	}
	for i, f := range c.podFamilies() {
		if !c.layout.Routed {
			add("ip address add %s dev flannel.1", m.pods[i].Addr())
		}
		for _, other := range c.members() {
			switch gateway := other.pods[i].Addr(); {
			case other == m:
			case c.layout.Routed:
				add("ip route add %s via %s", other.pods[i], f.nodeAddr(other))
			default:
				add("bridge fdb replace %s dev flannel.1 dst %s", other.mac(vxlanLink), other.Addr)
				add("ip neigh add %s lladdr %s dev flannel.1", gateway, other.mac(vxlanLink))
				add("ip route add %s via %s dev flannel.1 onlink", other.pods[i], gateway)
			}
		}
		add("%s -w -A FORWARD -s %s -j ACCEPT", f.iptables, f.cidr)
		add("%s -w -A FORWARD -d %s -j ACCEPT", f.iptables, f.cidr)
		add("%s -w -t nat -A POSTROUTING -s %s ! -d %[2]s -j MASQUERADE", f.iptables, f.cidr)
		for _, other := range c.members() {
			if other != m && !c.layout.OwnIPAM { // Calico has no such rule
				add("%s -w -t nat -A POSTROUTING ! -s %s -d %s -j MASQUERADE", f.iptables, f.cidr, other.pods[i])
			}
		}
	}
	m.Run(t, "sh", "-ec", script.String())
	c.configureCNI(t, m)
}

func (c *Cluster) configureCNI(t testing.TB, m *Machine) {
	t.Helper()
	type subnet struct {
		Subnet netip.Prefix `json:"subnet"`
	}
	type route struct {
		Dst string `json:"dst"`
	}
	ipam := struct {
		Type   string     `json:"type"`
		Ranges [][]subnet `json:"ranges"`
		Routes []route    `json:"routes"`
	}{Type: "host-local"}
	for i, f := range c.podFamilies() {
		ipam.Ranges = append(ipam.Ranges, []subnet{{m.pods[i]}})
		ipam.Routes = append(ipam.Routes, route{f.everywhere})
	}
	text, err := json.Marshal(ipam)
	if err != nil {
		t.Fatal(err)
	}
	link := `"type": "bridge", "isGateway": true, "hairpinMode": true`
	if c.layout.OwnIPAM {
		link = `"type": "ptp"`
	}
	m.WriteFile(t, "/etc/cni/net.d/10-pods.conflist", fmt.Sprintf(`{"name": "pods", "cniVersion": "1.0.0", "plugins": [
  {%s, "mtu": 1450, "ipam": %s},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}`, link, text))
}
