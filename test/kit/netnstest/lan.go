//go:build linux

package netnstest

import (
	"net/netip"
	"testing"

	"minato/internal/sys/netns"
)

// Bridge is the name of the bridge of a LAN.
const Bridge = "lan"

// LAN is a switch in a namespace of its own. That namespace is a machine on the LAN too, if a test gives Bridge an
// address. Each port is named after the machine behind it.
type LAN struct {
	netns.NS
	t testing.TB
}

// NewLAN returns a LAN without machines.
func NewLAN(t testing.TB) LAN {
	t.Helper()
	l := LAN{NewNamespace(t, "lan"), t}
	// Without an address of its own, a bridge would change it when ports come and go.
	Shellf(t, l.NS, "ip link add %s address 02:00:00:00:00:00 up type bridge mcast_snooping 0", Bridge)
	return l
}

// AddMachine returns a new machine with the interface eth0. Addresses include their prefix length.
func (l LAN) AddMachine(name string, addrs ...string) netns.NS {
	l.t.Helper()
	machine := NewNamespace(l.t, name)
	l.Connect(name, machine, "eth0", addrs...)
	return machine
}

// AddNode is like AddMachine, for a machine that forwards packets and sends no ICMP redirects.
func (l LAN) AddNode(name string, addrs ...string) netns.NS {
	l.t.Helper()
	node := l.AddMachine(name, addrs...)
	Shell(l.t, node, "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1",
		"sysctl -qw net.ipv4.conf.{all,eth0}.send_redirects=0")
	return node
}

// Connect gives an existing machine a new interface on the LAN.
func (l LAN) Connect(name string, machine netns.NS, link string, addrs ...string) {
	l.t.Helper()
	AddVethPair(l.t, machine, link, "", l.NS, name, "")
	l.Plug(name)

	for _, addr := range addrs {
		addAddr(l.t, machine, link, netip.MustParsePrefix(addr))
	}
}

// Unplug cuts a machine off from the LAN. Its interface keeps its carrier, so the machine does not notice.
func (l LAN) Unplug(name string) {
	l.t.Helper()
	Run(l.t, l.NS, "ip", "link", "set", name, "nomaster")
}

// Plug undoes Unplug.
func (l LAN) Plug(name string) {
	l.t.Helper()
	Run(l.t, l.NS, "ip", "link", "set", name, "master", Bridge)
}

// AddPod returns a pod behind a point-to-point link of a node, as minato's CNI plugin creates it. The node's end of the
// link has the pod's name, and the address of its gateway.
func AddPod(t testing.TB, node netns.NS, name, addr, gateway string) netns.NS {
	t.Helper()
	pod := NewNamespace(t, name)
	AddVethPair(t, node, name, "", pod, "eth0", "")
	AddPodAddr(t, node, pod, name, addr, gateway)
	return pod
}

// AddPodAddr gives a pod an address of the other IP family.
func AddPodAddr(t testing.TB, node, pod netns.NS, name, addr, gateway string) {
	t.Helper()
	addAddr(t, node, name, hostPrefix(gateway))
	addAddr(t, pod, "eth0", hostPrefix(addr))

	Run(t, node, "ip", "route", "add", addr, "dev", name)
	Run(t, pod, "ip", "route", "add", gateway, "dev", "eth0")
	Run(t, pod, "ip", "route", "add", "default", "via", gateway, "dev", "eth0")
}

func hostPrefix(text string) netip.Prefix {
	addr := netip.MustParseAddr(text)
	return netip.PrefixFrom(addr, addr.BitLen())
}

// addAddr returns when the address is usable.
func addAddr(t testing.TB, ns netns.NS, link string, addr netip.Prefix) {
	t.Helper()
	if addr.Addr().Is4() {
		Run(t, ns, "ip", "address", "add", addr.String(), "dev", link)
		return
	}

	Run(t, ns, "ip", "address", "add", addr.String(), "dev", link, "nodad")
	WaitForIPv6Addrs(t, ns)
}
