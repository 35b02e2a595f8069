package listen

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

var dnsAddr = netip.MustParseAddr("10.96.0.10")

var discard = slog.New(slog.DiscardHandler)

// onLo lists the addresses of lo.
func onLo(t *testing.T, ns netns.NS) string {
	t.Helper()
	return netnstest.Run(t, ns, "ip", "-brief", "address", "show", "lo")
}

// run opens sockets and sends back everything that they receive.
func run(t *testing.T, cfg Config) (stop func() error) {
	t.Helper()
	cfg.Port, cfg.Log, cfg.UDPSocketsPerAddr = 53, discard, max(cfg.UDPSocketsPerAddr, 1)
	s, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range s.UDP {
		go func() {
			b := make([]byte, 100)
			for {
				n, from, err := c.ReadFromUDPAddrPort(b)
				if err != nil {
					return
				}
				c.WriteToUDPAddrPort(b[:n], from)
			}
		}()
	}
	for _, l := range slices.Concat(s.TCP, s.Metrics) {
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go func() {
					defer c.Close()
					io.Copy(c, c)
				}()
			}
		}()
	}
	return s.Close
}

func TestAddressIsThereWhileTheServerRuns(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	before := onLo(t, ns)
	vip4, vip6 := dnsAddr, netip.MustParseAddr("fd00:10::a")
	stop := run(t, Config{Netns: ns, Addrs: []netip.Addr{vip4, vip6}, UDPSocketsPerAddr: 2})
	wantAnswers(t, ns, vip4)
	wantAnswers(t, ns, vip6)
	if err := stop(); err != nil {
		t.Error(err)
	}
	if after := onLo(t, ns); after != before {
		t.Errorf("lo had %s before and has %s now", before, after)
	}
}

func TestAnAddressThatWasThereStays(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	netnstest.Run(t, ns, "ip", "address", "add", "10.96.0.10/32", "dev", "lo")
	if err := run(t, Config{Netns: ns, Addrs: []netip.Addr{dnsAddr}})(); err != nil {
		t.Error(err)
	}
	if got := onLo(t, ns); !strings.Contains(got, "10.96.0.10/32") {
		t.Errorf("an address that was there before is gone: %s", got)
	}
}

func TestAnAddressLeftByACrashIsTakenOver(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	if _, err := addAddrs(ns, []netip.Addr{dnsAddr}); err != nil { // and nobody removes it
		t.Fatal(err)
	}
	if err := run(t, Config{Netns: ns, Addrs: []netip.Addr{dnsAddr}})(); err != nil {
		t.Error(err)
	}
	if got := onLo(t, ns); strings.Contains(got, "10.96.0.10") {
		t.Errorf("the address stayed: %s", got)
	}
}

// occupy has another program hold port 53, over one protocol or both.
func occupy(t *testing.T, ns netns.NS, at string, networks ...string) (free func()) {
	t.Helper()
	var held []io.Closer
	for _, network := range networks {
		var c io.Closer
		var err error
		if strings.HasPrefix(network, "udp") {
			c, err = ns.ListenPacket(t.Context(), network, at)
		} else {
			c, err = ns.Listen(t.Context(), network, at)
		}
		if err != nil {
			t.Fatal(err)
		}
		held = append(held, c)
	}
	return func() {
		for _, c := range held {
			c.Close()
		}
	}
}

// wantAnswers asks at port 53 of an address, from connected sockets: they take a reply from that port only. Just after
// an IPv6 address was added, one that is connected to it may reach nothing for good; the next one does.
func wantAnswers(t *testing.T, ns netns.NS, vip netip.Addr) {
	t.Helper()
	for _, network := range []string{"udp", "tcp"} {
		wantAnswer(t, ns, network, netip.AddrPortFrom(vip, 53))
	}
}

func wantAnswer(t *testing.T, ns netns.NS, network string, at netip.AddrPort) {
	t.Helper()
	poll.Until(t, fmt.Sprintf("an answer of %s over %s", at, network), func() bool {
		conn, err := ns.DialContext(t.Context(), network, at.String())
		if err != nil {
			return false
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(time.Second))
		if _, err := conn.Write([]byte("hello")); err != nil {
			return false
		}
		b := make([]byte, 5)
		_, err = io.ReadFull(conn, b)
		return err == nil && string(b) == "hello"
	})
}

// redirects counts the tables of redirects in a namespace.
func redirects(t *testing.T, ns netns.NS) (n int) {
	t.Helper()
	conn, err := nfnl.Open(ns)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for _, f := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		tables, err := conn.Tables(f)
		if err != nil {
			t.Fatal(err)
		}
		for _, table := range tables {
			if table.Name == RedirectTable {
				n++
			}
		}
	}
	return n
}

func TestAPortThatAnotherProgramHasIsRedirected(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	vip4, vip6 := dnsAddr, netip.MustParseAddr("fd00:10::a")
	for _, c := range []struct {
		at       string
		networks []string
		tables   int
	}{
		{"0.0.0.0:53", []string{"udp4"}, 1}, // the wildcard, as dnsmasq does
		{"0.0.0.0:53", []string{"tcp4"}, 1},
		{"[::]:53", []string{"udp", "tcp"}, 2},
	} {
		free := occupy(t, ns, c.at, c.networks...)
		stop := run(t, Config{Netns: ns, Addrs: []netip.Addr{vip4, vip6}, UDPSocketsPerAddr: 2})
		if got := redirects(t, ns); got != c.tables {
			t.Errorf("%s %v: tables of redirects in %d families, want %d", c.at, c.networks, got, c.tables)
		}
		wantAnswers(t, ns, vip4)
		wantAnswers(t, ns, vip6)
		if err := stop(); err != nil {
			t.Error(err)
		}
		if got := onLo(t, ns); redirects(t, ns) > 0 || strings.Contains(got, "10.96.0.10") {
			t.Errorf("%s: a redirect or the address stayed: %s", c.at, got)
		}
		free()
	}
}

func TestARedirectLeftByACrashGoesWhenThePortIsFree(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	if err := setRedirects(ns, []redirect{{dnsAddr, unix.IPPROTO_UDP, 53, 1}}); err != nil {
		t.Fatal(err)
	}
	stop := run(t, Config{Netns: ns, Addrs: []netip.Addr{dnsAddr}})
	wantAnswers(t, ns, dnsAddr)
	if n := redirects(t, ns); n > 0 {
		t.Error("the redirect is there")
	}
	if err := stop(); err != nil {
		t.Error(err)
	}
}

func TestATakenPortOfLoopbackIsSaidClearly(t *testing.T) {
	ns, at := netnstest.NewNamespace(t, "node"), netip.MustParseAddr("127.0.0.1")
	defer occupy(t, ns, "127.0.0.1:53", "udp")()
	_, err := Open(t.Context(), Config{Netns: ns, Addrs: []netip.Addr{at}, Port: 53, UDPSocketsPerAddr: 1, Log: discard})
	if !errors.Is(err, ErrPortInUse) || !strings.Contains(err.Error(), "127.0.0.1:53") {
		t.Errorf("got %v", err)
	}
}

// The agent of a node listens at the node's own address, to which Services translate.
func TestAnAddressOfTheNodeIsLeftAlone(t *testing.T) {
	ns, node := netnstest.NewNamespace(t, "node"), netip.MustParseAddr("172.30.0.11")
	netnstest.Run(t, ns, "ip", "link", "add", "eth0", "up", "type", "veth", "peer", "name", "peer")
	netnstest.Run(t, ns, "ip", "address", "add", "172.30.0.11/24", "dev", "eth0")
	before := netnstest.Run(t, ns, "ip", "-brief", "address")
	cfg := Config{Netns: ns, Addrs: []netip.Addr{node}, AddrsExist: true, Port: 10053, UDPSocketsPerAddr: 1, Log: discard}
	s, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if during := netnstest.Run(t, ns, "ip", "-brief", "address"); during != before {
		t.Errorf("the server has changed\n%s to\n%s", before, during)
	}
	if _, err := Open(t.Context(), cfg); !errors.Is(err, ErrPortInUse) {
		t.Errorf("a second server gets %v", err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	if after := netnstest.Run(t, ns, "ip", "-brief", "address"); after != before {
		t.Errorf("the server has changed\n%s to\n%s", before, after)
	}
}

func TestSharedPortsAreLeftToProgramsThatStartLater(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	vip4, vip6 := dnsAddr, netip.MustParseAddr("fd00:10::a")
	stop := run(t, Config{Netns: ns, Addrs: []netip.Addr{vip4, vip6}, UDPSocketsPerAddr: 2,
		SharedNetns: true, MetricsPort: 9153})
	defer occupy(t, ns, "[::]:53", "udp", "tcp")()
	defer occupy(t, ns, "[::]:9153", "tcp")()
	wantAnswers(t, ns, vip4)
	wantAnswers(t, ns, vip6)
	wantAnswer(t, ns, "tcp", netip.AddrPortFrom(vip4, 9153))
	if err := stop(); err != nil {
		t.Error(err)
	}
	if redirects(t, ns) > 0 {
		t.Error("a redirect stayed")
	}
}
