//go:build linux

package kubeproxy

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// setting is a kind of cluster.
type setting struct {
	name      string
	dualStack bool
	ownPools  bool     // pods have addresses outside of their Node's podCIDR
	nodeAddrs []string // nil: the Node has the addresses of both links
	prepare   func(*cluster)

	mode          string // the settings of both proxies
	noClusterCIDR bool
	nodePorts     []string
	masqueradeAll bool

	// shows is a row that kube-proxy must have, so that the setting is what its name says.
	shows [2]string
}

var settings = []setting{
	{name: "plain", dualStack: true,
		shows: [2]string{"IPv6 outside to there NodePort at the floating address", "there sees 2001:db8::11"}},
	{name: "pods outside of the podCIDR", ownPools: true,
		shows: [2]string{"IPv4 pod to there-local load balancer", "there sees 100.64.1.2"}},
	{name: "no cluster CIDR", ownPools: true, mode: "ClusterCIDR", noClusterCIDR: true,
		shows: [2]string{"IPv4 outside to here ClusterIP", "here sees 192.0.2.1"}},
	{name: "NodeCIDR", mode: "NodeCIDR", shows: [2]string{"IPv4 other pod to node2-local NodePort", silence}},
	{name: "BridgeInterface", ownPools: true, mode: "BridgeInterface",
		shows: [2]string{"IPv4 pod to here ClusterIP", "here sees 100.64.1.2"}},
	{name: "InterfaceNamePrefix", ownPools: true, mode: "InterfaceNamePrefix",
		shows: [2]string{"IPv4 pod to there-local NodePort", "there sees 100.64.1.2"}},
	{name: "masquerade all", masqueradeAll: true,
		shows: [2]string{"IPv4 pod to here ClusterIP", "here sees 10.244.1.1"}},
	{name: "NodePorts at the primary address", nodePorts: []string{"primary"},
		shows: [2]string{"IPv4 outside to here NodePort at the second link", refusal}},
	{name: "NodePorts in a range", nodePorts: []string{"198.51.100.0/24"},
		shows: [2]string{"IPv4 outside to here NodePort", refusal}},
	{name: "VXLAN with rp_filter", prepare: vxlan,
		shows: [2]string{"IPv4 outside to there NodePort", "there sees 10.244.1.0"}},
	{name: "foreign sources are dropped", nodeAddrs: []string{"198.51.100.11"}, prepare: checkSources,
		shows: [2]string{"IPv4 outside to there NodePort at the second link", "there sees 192.0.2.11"}},
	{name: "Node without addresses", nodeAddrs: []string{},
		shows: [2]string{"IPv4 outside to there NodePort", "there sees 192.0.2.11"}},
	{name: "Node with an address that no link has", nodeAddrs: []string{"198.18.9.9"},
		shows: [2]string{"IPv4 outside to there NodePort", "there sees 192.0.2.11"}},
	policyDrop,
}

var policyDrop = setting{name: "policy DROP", prepare: dropByDefault,
	shows: [2]string{"IPv4 outside to node2 NodePort", "node2 sees 192.0.2.11"}}

// vxlan connects the pods as flannel does. It needs no ARP, whose requests rp_filter could drop.
func vxlan(c *cluster) {
	const add = "link add flannel.1 address 02:00:00:00:00:0%d up type vxlan id 1 dstport 8472 dev eth0 remote 192.0.2.1%d"
	for node, ns := range map[int]netns.NS{1: c.node1, 2: c.node2} {
		other := 3 - node
		c.ip(ns, fmt.Sprintf(add, node, other), fmt.Sprintf("address add 10.244.%d.0/32 dev flannel.1", node),
			fmt.Sprintf("neighbour add 10.244.%d.0 lladdr 02:00:00:00:00:0%[1]d dev flannel.1", other),
			fmt.Sprintf("route replace 10.244.%d.0/24 via 10.244.%[1]d.0 dev flannel.1 onlink", other))
	}
	netnstest.Shell(c.t, c.node2, "echo 1 > /proc/sys/net/ipv4/conf/flannel.1/rp_filter")
}

// checkSources lets node1 use only the address of its link to the LAN there, and those of its pods.
func checkSources(c *cluster) {
	netnstest.Shell(c.t, c.node2, "iptables -w -t raw -A PREROUTING -i eth0 -s 198.51.100.11 -j DROP")
}

// dropByDefault is a machine with Docker, flannel and a firewall.
func dropByDefault(c *cluster) {
	netnstest.Shell(c.t, c.node1, "iptables-restore -w <<END", "*filter", ":INPUT DROP", ":FORWARD DROP", "-A INPUT -i lo -j ACCEPT",
		"-A INPUT -m conntrack --ctstate ESTABLISHED,RELATED -j ACCEPT", "-A INPUT -p tcp --dport 8080 -j ACCEPT",
		"-A FORWARD -s 10.244.0.0/16 -j ACCEPT", "-A FORWARD -d 10.244.0.0/16 -j ACCEPT", "COMMIT", "END")
}

// The results of probes that no backend answers.
const silence, refusal = "no answer", "refused"

// refusedSooner reports whether minato may refuse a probe to which kube-proxy's iptables mode gives no answer.
func refusedSooner(name string, kubeProxy map[string]string) bool {
	// A node's connections to external addresses without endpoints go to the network. The nftables mode refuses them.
	unserved := strings.Contains(name, " node to none") && !strings.Contains(name, "NodePort") &&
		!strings.Contains(name, "ClusterIP")
	// A NodePort with policy Local and without local endpoints drops packets also at addresses that serve no NodePorts.
	served := regexp.MustCompile(`\w+-local NodePort`).ReplaceAllString(name, "here NodePort")
	return kubeProxy[name] == silence && (unserved || kubeProxy[served] == refusal)
}

// Each probe has the same result with kube-proxy alone, with minato beside it, and with minato alone.
func TestMinatoInThePlaceOfKubeProxy(t *testing.T) {
	var all sync.WaitGroup // they mostly wait, so more of them can run than t.Parallel would allow
	for _, s := range settings {
		all.Go(func() { t.Run(s.name, func(t *testing.T) { compare(newCluster(t, s)) }) })
	}
	all.Wait()
	t.Run(policyDrop.name+" in iptables-legacy", func(t *testing.T) {
		legacy, err := exec.LookPath("xtables-legacy-multi")
		dir := t.TempDir()
		for _, name := range []string{"iptables", "iptables-save", "iptables-restore"} {
			err = errors.Join(err, os.Symlink(legacy, filepath.Join(dir, name)))
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
		compare(newCluster(t, policyDrop))
	})
}

func compare(c *cluster) {
	t, probes := c.t, c.probes()
	c.float("add")
	c.startKubeProxy()
	want := c.run(probes)
	if got := want[c.shows[0]]; got != c.shows[1] {
		t.Fatalf("with kube-proxy, %s: %s, want %s", c.shows[0], got, c.shows[1])
	}
	check := func(phase string) {
		for name, got := range c.run(probes) {
			if got != want[name] && (got != refusal || !refusedSooner(name, want)) {
				t.Errorf("%s, %s: %s; with kube-proxy: %s", phase, name, got, want[name])
			}
		}
	}
	c.float("del")
	agent := c.startAgent()
	c.float("add")
	check("minato beside kube-proxy")
	c.removeKubeProxy()
	check("minato alone")

	agent.Stop(os.Kill)
	netnstest.Run(t, c.node1, agent.Path, "--cleanup")
	left := netnstest.Shell(t, c.node1, "nft list tables; iptables-save")
	if strings.Contains(strings.ToLower(left), "minato") {
		t.Errorf("--cleanup has left:\n%s", left)
	}
}

// handshakeTime lets a client repeat its SYN once. A handshake needs only the kernel, so a busy test cannot miss it.
const handshakeTime = 2500 * time.Millisecond

// run sends all probes at once, and returns their results by name.
func (c *cluster) run(probes []probe) map[string]string {
	if err := c.node1.Do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }); err != nil {
		c.t.Fatal(err)
	}
	results, sockets := map[string]string{}, map[string]*os.File{}
	for _, p := range probes {
		if p.udp {
			a, err := netnstest.Echo(p.from, "udp", p.to.String())
			results[p.name] = fmt.Sprint(a.Name, " sees ", a.Peer, " ", err)
			continue
		}
		if err := p.from.Do(func() (err error) { sockets[p.name], err = connect(p); return err }); err != nil {
			c.t.Fatalf("%s: %v", p.name, err)
		}
	}
	deadline := time.Now().Add(handshakeTime)
	for name, s := range sockets {
		results[name] = result(s, deadline)
		s.Close()
	}
	return results
}

// connect starts a connection, and does not wait for it.
func connect(p probe) (*os.File, error) {
	family, to := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Addr: p.to.Addr().As16(), Port: int(p.to.Port())})
	if p.to.Addr().Is4() {
		family, to = unix.AF_INET, &unix.SockaddrInet4{Addr: p.to.Addr().As4(), Port: int(p.to.Port())}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.Connect(fd, to); err != nil && err != unix.EINPROGRESS {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), p.name), nil
}

// result waits for the handshake until the deadline, and then for the backend's answer.
func result(s *os.File, deadline time.Time) string {
	raw, err := s.SyscallConn()
	if err != nil {
		return err.Error()
	}
	var done, failure int
	raw.Control(func(fd uintptr) {
		for err = unix.EINTR; err == unix.EINTR; {
			done, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}},
				int(max(0, time.Until(deadline).Milliseconds())))
		}
		failure, _ = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_ERROR)
	})
	if err == nil && done == 0 {
		return silence
	} else if unix.Errno(failure) == unix.ECONNREFUSED {
		return refusal
	} else if failure != 0 {
		return unix.Errno(failure).Error()
	}
	s.SetDeadline(time.Now().Add(poll.Timeout))
	answer, err := io.ReadAll(s)
	if err != nil {
		return err.Error()
	}
	name, peer, _ := strings.Cut(string(answer), " ")
	source, _, _ := net.SplitHostPort(peer)
	return name + " sees " + source
}
