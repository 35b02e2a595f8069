//go:build linux

package nodes

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// keep runs Keep until the returned function is called.
func keep(t *testing.T, n *Network) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var keeping sync.WaitGroup
	keeping.Go(func() {
		if err := n.Run(ctx, func([]HostProblem) {}); err != nil {
			t.Error(err)
		}
	})
	stop = func() { cancel(); keeping.Wait() }
	t.Cleanup(stop)
	return stop
}

func TestKeepRepairsTheWayOut(t *testing.T) {
	for what, change := range map[string]string{
		"policy":                   "iptables -P FORWARD DROP; iptables -P INPUT DROP; iptables -P OUTPUT DROP",
		"restore":                  `printf '*filter\n:FORWARD DROP [0:0]\nCOMMIT\n' | iptables-restore`,
		"Docker, flush":            "iptables -N DOCKER-USER; iptables -P FORWARD DROP; iptables -F",
		"own table":                "nft flush table ip TABLE",
		"ip_forward":               "sysctl net.ipv4.ip_forward=0",
		"uplink":                   "sysctl net.ipv4.conf.wan0.forwarding=0",
		"uplink, beside 192.0.2.1": "ip address add 192.0.2.1/32 dev lo; sysctl net.ipv4.conf.wan0.forwarding=0",
		"link":                     "ip link delete LINK",
		"route to the link":        "ip route flush dev LINK",
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			w := netnstest.New(t)
			c := config(t, w, 1)
			n := up(t, c)
			p := attach(t, n, "node1")
			keep(t, n)
			netnstest.Run(t, w.Host, "sh", "-ec",
				strings.NewReplacer("TABLE", TableName(c.Name), "LINK", HostLinkName(c.Name)).Replace(change))
			s := netnstest.ServeTCP(t, w.Internet, "s", netnstest.RemoteAddr+":0")
			poll.Until(t, "the way out", func() bool {
				a, err := netnstest.EchoWithShortTimeout(p.NS, "tcp", s.Addr.String())
				return err == nil && a.Peer.String() == netnstest.HostAddr
			})
			netnstest.MustEcho(t, p.NS, "tcp", netnstest.ServeTCP(t, w.Host, "api", "172.30.0.1:6443").Addr.String())
		})
	}
}

func TestTheRoutesToTheNodesComeBackAsTheKernelMadeThem(t *testing.T) {
	w := netnstest.New(t)
	c := dual(t, w, config(t, w, 1))
	n := up(t, c)
	ip := func(verb string) string {
		return netnstest.Run(t, w.Host, "sh", "-ec",
			`ip route $0 dev $1 exact 172.30.0.0/24; ip -6 route $0 dev $1 exact fd00:172:30::/64`,
			verb, HostLinkName(c.Name))
	}
	want := ip("show")
	ip("flush")
	for range 2 {
		n.reconcile(t.Context(), routesChanged)
		if got := ip("show"); got != want || strings.Count(got, "\n") != 2 || len(n.HostProblems()) > 0 {
			t.Fatalf("the routes are\n%swant\n%sfindings: %v", got, want, n.HostProblems())
		}
	}
}

func TestRightRulesAreLeftAlone(t *testing.T) {
	w := netnstest.New(t)
	netnstest.Run(t, w.Host, "sh", "-ec", "iptables -P FORWARD DROP; iptables -P INPUT DROP")
	n := up(t, config(t, w, 1))
	n.reconcile(t.Context(), allChanged)
	netnstest.Run(t, w.Host, "sh", "-c", "iptables-save -t filter | iptables-restore")
	before, _ := n.host.nft.Generation()
	n.reconcile(t.Context(), allChanged)
	if after, err := n.host.nft.Generation(); err != nil || after != before {
		t.Errorf("generation %d after %d: %v", after, before, err)
	}
}

func TestForwardingThatTheUserTurnedOffIsOffAfterDelete(t *testing.T) {
	w := netnstest.New(t)
	netnstest.Run(t, w.Host, "sysctl", "net.ipv4.ip_forward=1")
	c := config(t, w, 1)
	n := up(t, c)
	netnstest.Run(t, w.Host, "sysctl", "net.ipv4.ip_forward=0")
	n.reconcile(t.Context(), allChanged)
	during := netnstest.Run(t, w.Host, "sysctl", "-n", "net.ipv4.ip_forward")
	deleteNow(t, c)
	if after := netnstest.Run(t, w.Host, "sysctl", "-n", "net.ipv4.ip_forward"); during+after != "1\n0\n" {
		t.Errorf("ip_forward is %q, and after Delete %q", during, after)
	}
}

func TestSegmentsFitAnUplinkThatShrinks(t *testing.T) {
	for what, configure := range map[string]func(*testing.T, *netnstest.Topology) Config{
		"nodes": func(t *testing.T, w *netnstest.Topology) Config { return config(t, w, 1) }, "host": hostConfig} {
		t.Run(what, func(t *testing.T) {
			w := netnstest.New(t)
			p := attach(t, up(t, configure(t, w)), "node1")
			netnstest.Run(t, w.Host, "ip", "link", "set", netnstest.HostUplink, "mtu", "1400")
			at := netip.MustParseAddrPort(netnstest.RemoteAddr + ":80").String()
			l, err := w.Internet.Listen(t.Context(), "tcp", at)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			client, err := p.DialContext(t.Context(), "tcp", at)
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			server, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			defer server.Close()
			for _, c := range []net.Conn{client, server} {
				raw, _ := c.(*net.TCPConn).SyscallConn()
				var size int
				raw.Control(func(fd uintptr) { size, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG) })
				if err != nil || size > 1360 || size < 1340 {
					t.Errorf("%s sends segments of %d bytes: %v", c.LocalAddr(), size, err)
				}
			}
		})
	}
}

func TestAChainThatIsNotOursIsNamedUntilItsCureIsRun(t *testing.T) {
	for hook, way := range map[string]TrafficPath{"forward": PodsToOutside, "input": PodsToHost} {
		t.Run(hook, func(t *testing.T) {
			t.Parallel()
			w := netnstest.New(t)
			n := up(t, config(t, w, 1))
			netnstest.ServeTCP(t, w.Host, "api", "172.30.0.1:6443")
			keep(t, n)
			netnstest.Run(t, w.Host, "nft", "add table inet mine; add chain inet mine wall { type filter hook "+hook+
				" priority 0; policy drop; ct state established,related accept; iifname eth9 accept; }")
			poll.Until(t, "a finding", func() bool { return len(n.HostProblems()) > 0 })
			f := n.HostProblems()[0]
			if !f.IsError || f.BlockedPaths&way == 0 || !strings.Contains(f.Text, "chain wall of the nftables table inet mine") {
				t.Fatalf("got %+v", f)
			}
			_, cure, _ := strings.Cut(f.Text, "run: ")
			netnstest.Run(t, w.Host, "sh", "-ec", cure)
			poll.Until(t, "no finding", func() bool { return len(n.HostProblems()) == 0 })
		})
	}
}

func TestAddressesThatTheUserAddsToTheLinkStay(t *testing.T) {
	w := netnstest.New(t)
	c := config(t, w, 1)
	n := up(t, c)
	netnstest.Run(t, w.Host, "ip", "address", "add", "172.30.0.100/32", "dev", HostLinkName(c.Name))
	n.reconcile(t.Context(), allChanged)
	if have := netnstest.Run(t, w.Host, "ip", "address"); !strings.Contains(have, "172.30.0.100/32") {
		t.Errorf("the address is gone:\n%s", have)
	}
}
