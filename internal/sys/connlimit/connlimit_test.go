package connlimit

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"golang.org/x/sys/unix"
)

// wait limits how long a test waits for anything.
const wait = time.Minute

func TestOneClientMayUseHalfOfALimit(t *testing.T) {
	var log bytes.Buffer
	// a limit of 20 connections
	g := NewWithCapacity(160, 1<<40, slog.New(slog.NewTextHandler(&log, nil))).groupByName("api/127.0.0.1:6443")
	one, two, three := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("192.0.2.3")
	enter := func(client netip.Addr) (n int) {
		for range 100 {
			if g.admit(client) {
				n++
			}
		}
		return n
	}
	if a, b, c := enter(one), enter(two), enter(three); a != 10 || b != 10 || c != 0 {
		t.Errorf("clients have %d, %d and %d connections, want 10, 10 and 0", a, b, c)
	}
	if n := strings.Count(log.String(), "too many connections"); n != 1 {
		t.Errorf("%d lines are in the log for 280 refused connections\n%s", n, log.String())
	}
	g.release(one)
	if n := enter(three); n != 1 {
		t.Errorf("when one connection has ended, another client gets %d", n)
	}
	for range 9 {
		g.release(one)
	}
	for range 10 {
		g.release(two)
	}
	g.release(three)
	if g.openConns != 0 || len(g.connsByClient) != 0 {
		t.Errorf("%d connections of %d clients are left", g.openConns, len(g.connsByClient))
	}
}

func TestGroupsLeaveAReserve(t *testing.T) {
	for _, files := range []int{1024, 1 << 20} {
		l, used := NewWithCapacity(files, 1<<40, slog.New(slog.DiscardHandler)), 0
		for _, name := range []string{"ingress", "api", "localhost", "dns", "tcp", "health", "control", "cni",
			"image mirror"} {
			used += l.groupByName(name+"/x").maxConns * max(groupFileShares[name].files, 1)
		}
		if used > files*8/10 {
			t.Errorf("listeners may use %d of %d files", used, files)
		}
	}
}

func TestAClientIsAnIPv4AddressOrAnIPv6Network(t *testing.T) {
	for addr, want := range map[string]string{
		"192.0.2.1:80": "192.0.2.1", "[::ffff:192.0.2.1]:80": "192.0.2.1", "[2001:db8:1:2:3::4]:80": "2001:db8:1:2::",
		"[fe80::1%eth0]:80": "fe80::",
	} {
		if got := clientKeyOfAddr(net.TCPAddrFromAddrPort(netip.MustParseAddrPort(addr))).String(); got != want {
			t.Errorf("%s counts as %s, want %s", addr, got, want)
		}
	}
	if clientKeyOfAddr(&net.UnixAddr{Name: "x", Net: "unix"}).IsValid() {
		t.Error("a unix socket has an address")
	}
}

// When one of the connections ends, there is room for another.
func TestConnectionsBeyondTheLimitAreClosedAtOnce(t *testing.T) {
	limits := NewWithCapacity(1024, 1<<40, slog.New(slog.DiscardHandler)) // a limit of 8 connections, 4 for each client
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := limits.Listener("health/x", inner)
	defer l.Close()
	accepted := make(chan net.Conn, 100)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			accepted <- c
		}
	}()
	dial := func() net.Conn {
		c, err := net.Dial("tcp", inner.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	var servers []net.Conn
	for range 4 {
		dial()
		servers = append(servers, <-accepted)
	}
	c, err := net.Dial("tcp", inner.Addr().String())
	if err == nil {
		defer c.Close()
		c.SetReadDeadline(time.Now().Add(wait))
		_, err = c.Read(make([]byte, 1))
	}
	if !errors.Is(err, unix.ECONNRESET) { // the dial may already fail, if the reset is quicker
		t.Errorf("the fifth connection ends with %v, want a reset", err)
	}
	if len(accepted) > 0 {
		t.Error("the fifth connection was accepted")
	}
	servers[0].Close()
	servers[0].Close() // a second Close must not make room again
	dial()
	select {
	case c := <-accepted:
		defer c.Close()
	case <-time.After(wait):
		t.Error("there is no room after a connection has ended")
	}
	r := prometheus.NewRegistry()
	r.MustRegister(limits)
	want := `# HELP minato_listener_connections Open connections of clients, by group of listeners.
# TYPE minato_listener_connections gauge
minato_listener_connections{listener="health"} 4
# HELP minato_listener_connections_limit Connections that a group of listeners may have.
# TYPE minato_listener_connections_limit gauge
minato_listener_connections_limit{listener="health"} 8
# HELP minato_listener_refused_total Connections closed at once, because the group or the client had too many.
# TYPE minato_listener_refused_total counter
minato_listener_refused_total{listener="health"} 1
`
	if err := testutil.GatherAndCompare(r, strings.NewReader(want)); err != nil {
		t.Error(err)
	}
}

func TestHandshakesOfQUICGetAnEighthOfTheConnections(t *testing.T) {
	b := NewWithCapacity(256, 1<<30, slog.New(slog.DiscardHandler)).Budget // 64 connections
	connect := func(n int) *QUICSlot { return b.AdmitQUIC(netip.AddrFrom4([4]byte{192, 0, 2, byte(n)}), func() {}) }
	var all []*QUICSlot
	for h := connect(0); h != nil; h = connect(len(all)) {
		all = append(all, h)
	}
	if len(all) != 8 {
		t.Fatalf("%d handshakes run at once", len(all))
	}
	all[0].FinishHandshake(time.Now())
	all[0].Release()
	all[1].Release()
	if connect(1) == nil || connect(2) == nil || connect(3) != nil {
		t.Error("two handshakes have ended, and must make room for two")
	}
}

func TestOneClientGetsFewConnectionsOfQUIC(t *testing.T) {
	for memory, want := range map[int64]int{192 << 20: 4, 1152 << 20: 12, 64 << 30: 64} {
		b, got := NewWithCapacity(4096, memory, slog.New(slog.DiscardHandler)).Budget, 0
		for b.AdmitQUIC(netip.MustParseAddr("192.0.2.1"), func() {}) != nil {
			got++
		}
		if other := b.AdmitQUIC(netip.MustParseAddr("192.0.2.2"), func() {}); got != want || other == nil {
			t.Errorf("with %d MB, one client gets %d, want %d; another one gets %v", memory>>20, got, want, other)
		}
	}
}
