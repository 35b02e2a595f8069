//go:build linux

// Package directreturn has what the tests of direct server return and of the relay share.
//
//	clients.go  connects to a load balancer address, whose pods answer with their name and the client's address
//	lan.go      has nodes without an API, which get each snapshot when a test says so
//	cluster.go  has the steps for a real cluster
package directreturn

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
	"minato/test/kit/netnstest"
)

const (
	timeout = time.Minute
	large   = 1 << 20 // bytes of the page /large, and of an upload
)

// Client is a machine on the nodes' LAN, and a load balancer address.
type Client struct {
	netns.NS
	To     netip.AddrPort
	behind netns.NS // reaches the LAN through the Client, which has a smaller MTU for it
}

var clientAddrs = map[bool]string{false: "172.30.0.8", true: "fd00:172:30::8"}

// attach returns a namespace behind a router, which has the addresses that end in 1. Its own end in 2.
func attach(t testing.TB, router netns.NS, name, net4, net6 string) netns.NS {
	ns := netnstest.NewNamespace(t, name)
	netnstest.AddVethPair(t, router, name, net4+"1/24", ns, "eth0", net4+"2/24")
	netnstest.Shellf(t, router, "ip address add %s1/64 dev %s nodad", net6, name)
	netnstest.Shellf(t, ns, "ip address add %s2/64 dev eth0 nodad; ip route add default via %[1]s1; ip route add default via %s1",
		net6, net4)
	netnstest.WaitForIPv6Addrs(t, ns)
	netnstest.WaitForIPv6Addrs(t, router)
	return ns
}

func macOf(t testing.TB, ns netns.NS) string {
	return strings.Fields(netnstest.Shellf(t, ns, "ip -br link show eth0"))[2]
}

// ClientPort is the port of the bridge behind which the Client is.
const ClientPort = "dsr-client"

// NewClient connects a Client to the bridge of a LAN.
func NewClient(t testing.TB, lan netns.NS, bridge string) Client {
	c := Client{NS: netnstest.NewNamespace(t, "client")}
	netnstest.AddVethPair(t, c.NS, "eth0", clientAddrs[false]+"/24", lan, ClientPort, "")
	netnstest.Shellf(t, lan, "ip link set %s master %s", ClientPort, bridge)
	netnstest.Shell(t, c.NS, "ip address add "+clientAddrs[true]+"/64 dev eth0 nodad")

	netnstest.Shell(t, c.NS, "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1")
	c.behind = attach(t, c.NS, "behind", "192.0.2.", "2001:db8::")
	netnstest.Shellf(t, c.NS, `for to in 192.0.2.2 2001:db8::2; do ip route add $to dev behind mtu lock 1280; done
		nft 'add table inet router { chain out { type nat hook postrouting priority 100; iifname behind masquerade; }; }'`)
	return c
}

// Conn is a connection of HTTP.
type Conn struct {
	net.Conn
	Pod    string
	reader *bufio.Reader
}

// Dial opens a connection, and checks that its pod sees the client's address.
func (c Client) Dial(within time.Duration) (*Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	socket, err := c.DialContext(ctx, "tcp", c.To.String())
	if err != nil {
		return nil, err
	}
	conn := &Conn{Conn: socket, reader: bufio.NewReader(socket)}
	page, err := conn.Ask("/", 0)
	pod, seen, _ := strings.Cut(page, " ")
	if want := clientAddrs[c.To.Addr().Is6()]; err != nil || seen != want {
		socket.Close()
		return nil, cmp.Or(err, fmt.Errorf("pod %s sees the address %q, want %s", pod, seen, want))
	}
	conn.Pod = pod
	return conn, nil
}

// Ask sends a request with a body of some bytes, and returns the page.
func (c *Conn) Ask(path string, bytes int) (string, error) {
	// A dead node is NotReady after 50 s, and TCP may wait as long again before it repeats the request.
	_ = c.SetDeadline(time.Now().Add(2 * timeout)) // Write fails too then
	head := fmt.Appendf(nil, "GET %s HTTP/1.1\r\nHost: web\r\nContent-Length: %d\r\n\r\n", path, bytes)
	if _, err := c.Write(append(head, make([]byte, bytes)...)); err != nil {
		return "", err
	}
	res, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return "", err
	}
	page, err := io.ReadAll(res.Body)
	return string(page), err
}

// MustDial returns a connection that lasts until the end of the test.
func (c Client) MustDial(t testing.TB) *Conn {
	t.Helper()
	conn, err := c.Dial(timeout)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// Count returns how many of some connections each pod gets.
func (c Client) Count(t testing.TB, connections int) map[string]int {
	t.Helper()
	counts := map[string]int{}
	for range connections {
		conn := c.MustDial(t)
		counts[conn.Pod]++
		conn.Close()
	}
	return counts
}

// ExpectEven checks that each pod gets its share of 6,000 connections, within 15 %.
func (c Client) ExpectEven(t testing.TB, pods int) {
	t.Helper()
	const connections = 6000
	counts := c.Count(t, connections)
	t.Log(c.To, counts)
	for pod, n := range counts {
		if len(counts) != pods || math.Abs(float64(n*pods)/connections-1) > 0.15 {
			t.Errorf("%s has got %d connections, want %d", pod, n, connections/pods)
		}
	}
}

// Behind returns the machine behind the Client. Large replies reach it only if their pod gets "packet too big".
func (c Client) Behind() Client { return Client{NS: c.behind, To: c.To} }

// ExpectLarge downloads a large page.
func (c *Conn) ExpectLarge(t testing.TB) {
	t.Helper()
	if page, err := c.Ask("/large", 0); err != nil || len(page) != large {
		t.Fatalf("%d bytes from %s: %v", len(page), c.Pod, err)
	}
}

// Held is connections that send a request twice a second.
type Held struct {
	t    testing.TB
	ctx  context.Context
	stop context.CancelFunc
	all  sync.WaitGroup

	mu   sync.Mutex
	open map[string]int     // by pod
	lost map[string][]error // the same
}

// Hold returns a Held without connections.
func Hold(t testing.TB) *Held {
	h := &Held{t: t, open: map[string]int{}, lost: map[string][]error{}}
	h.ctx, h.stop = context.WithCancel(t.Context())
	t.Cleanup(h.all.Wait)
	return h
}

// Add opens connections in the background.
func (h *Held) Add(c Client, connections int) (opened *sync.WaitGroup) {
	const pause = 500 * time.Millisecond
	opened = new(sync.WaitGroup)
	opened.Add(connections)
	for i := range connections {
		h.all.Go(func() {
			time.Sleep(time.Duration(i) * time.Millisecond)
			conn, err := c.Dial(timeout)
			opened.Done()
			if err != nil {
				h.record("no pod", err)
				return
			}
			defer conn.Close()
			for last := false; err == nil && !last; {
				last = wake.Sleep(h.ctx, pause/2+rand.N(pause)) != nil
				_, err = conn.Ask("/", 0)
			}
			h.record(conn.Pod, err)
		})
	}
	return opened
}

func (h *Held) record(pod string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil {
		h.open[pod]++
	} else {
		h.lost[pod] = append(h.lost[pod], err)
	}
}

// End sends a last request on each connection. Only those to pods whose names start with dead may have failed, and
// not by a timeout; "" stands for none.
func (h *Held) End(event, dead string) {
	h.t.Helper()
	h.stop()
	h.all.Wait()
	open, reset := 0, 0
	for _, n := range h.open {
		open += n
	}
	for pod, errs := range h.lost {
		reset += len(errs)
		if dead == "" || !strings.HasPrefix(pod, dead) || errors.Is(errors.Join(errs...), os.ErrDeadlineExceeded) {
			h.t.Errorf("%s: %d connections to %s have failed, such as: %v", event, len(errs), pod, errs[0])
		}
	}
	h.t.Logf("%s: %d connections to %d pods go on, and %d have ended", event, open, len(h.open), reset)
	if open == 0 {
		h.t.Fail()
	}
}

// Throughput returns the Mbit/s of payload that 48 connections download or upload together.
func (c Client) Throughput(t testing.TB, upload bool) float64 {
	path, body := "/large", 0
	if upload {
		path, body = "/", large
	}
	var conns []*Conn
	for range 48 {
		conns = append(conns, c.MustDial(t))
	}
	var all sync.WaitGroup
	defer all.Wait()
	for _, conn := range conns {
		_ = conn.Conn.(*net.TCPConn).SetLinger(0) // the rest of an upload would slow down the next measurement
		defer conn.Close()
		all.Go(func() {
			var err error
			for err == nil {
				_, err = conn.Ask(path, body)
			}
			if !errors.Is(err, net.ErrClosed) {
				t.Error(err)
			}
		})
	}
	bytesAfter := func(pause time.Duration) (bytes uint64, at time.Time) {
		time.Sleep(pause)
		for _, conn := range conns {
			bytes += conn.delivered()
		}
		return bytes, time.Now()
	}
	first, start := bytesAfter(time.Second)
	last, end := bytesAfter(4 * time.Second)
	return float64(last-first) * 8 / 1e6 / end.Sub(start).Seconds()
}

// delivered returns the bytes that have arrived at either end; 0 if the connection is closed.
func (c *Conn) delivered() (bytes uint64) {
	raw, _ := c.Conn.(*net.TCPConn).SyscallConn()
	_ = raw.Control(func(fd uintptr) {
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			bytes = info.Bytes_acked + info.Bytes_received
		}
	})
	return bytes
}
