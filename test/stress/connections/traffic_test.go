//go:build linux

package connections

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

const (
	busyPause = 500 * time.Millisecond // between the requests of most clients
	idlePause = 12 * time.Second       // between those of every fourth TCP client
	// dialTimeout is long enough for one repeated SYN.
	dialTimeout = 2500 * time.Millisecond
)

// traffic is the clients of a world.
type traffic struct {
	routes  []*route
	conns   []*conn
	opened  int
	running sync.WaitGroup // all goroutines of the world
	tally   map[string]int // what has become of the connections
}

// route is a way to a Service: from the LAN to its load balancer IP, or from a node to its ClusterIP.
type route struct {
	service *service
	from    *node // nil: the LAN
	paused  bool  // nothing is promised for it now, so it has no clients
}

func (r *route) to() netip.AddrPort {
	if r.from == nil {
		return netip.AddrPortFrom(r.service.vip(), r.service.port)
	}
	return netip.AddrPortFrom(r.service.clusterIP, r.service.port)
}

func (r *route) String() string {
	from := "the LAN"
	if r.from != nil {
		from = r.from.name
	}
	return fmt.Sprintf("from %s to %s at %s", from, r.service, r.to())
}

// conn is a TCP connection, or a UDP client that keeps its port.
type conn struct {
	*route
	network string
	port    int // of the client
	opened  time.Time
	expires time.Time // when the client closes it; zero: never
	close   context.CancelFunc

	overdue time.Time // when it was first seen to outlive its deadline

	mu     sync.Mutex
	socket net.Conn // nil until it is connected
	state  connState
}

// connState is what a client has seen.
type connState struct {
	answers    []answer // the first one, and each from another pod than the one before
	lastAnswer time.Time
	ended      time.Time
	err        error
}

type answer struct {
	at     time.Time
	pod    string
	source netip.Addr // of the client, as the pod sees it
}

func (c *conn) current() connState {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state
}

func (c *conn) String() string {
	s := c.current()
	text := fmt.Sprintf("%s port %d %s, opened at %s", c.network, c.port, c.route, clock(c.opened))
	for _, a := range s.answers {
		text += fmt.Sprintf(", answered from %s by %s, which sees %s", clock(a.at), a.pod, a.source)
	}
	if len(s.answers) > 0 {
		text += ", last at " + clock(s.lastAnswer)
	}
	if s.err != nil {
		text += fmt.Sprintf(", ended at %s: %v", clock(s.ended), s.err)
	}
	return text
}

// createRoutes gives each Service clients on the LAN, and on one of the nodes.
func (w *world) createRoutes() {
	w.tally = map[string]int{}
	for _, s := range w.services {
		w.routes = append(w.routes, &route{service: s}, &route{service: s, from: w.nodes[w.random.IntN(nodeCount)]})
	}
}

func (w *world) activeRoutes() []*route {
	return slices.DeleteFunc(slices.Clone(w.routes), func(r *route) bool { return r.paused })
}

// pauseRoutes closes the clients of the routes for which the predicate is true, and resumes all other routes.
func (w *world) pauseRoutes(paused func(*route) bool) {
	w.check()
	for _, r := range w.routes {
		r.paused = paused(r)
	}
	w.closeClients(paused)
}

func (w *world) closeClients(chosen func(*route) bool) {
	for _, c := range w.conns {
		if chosen(c.route) {
			c.close()
		}
	}
	w.conns = slices.DeleteFunc(w.conns, func(c *conn) bool { return chosen(c.route) })
}

// open starts a client in the background. Each has a port of its own, so that no earlier flow can be mistaken for it.
func (w *world) open(r *route, network string, lifetime time.Duration) *conn {
	ctx, cancel := context.WithCancel(context.Background())
	w.opened++
	c := &conn{route: r, network: network, port: 11000 + w.opened%21000, opened: time.Now(), close: cancel}
	if lifetime > 0 {
		c.expires = c.opened.Add(lifetime)
	}
	w.conns = append(w.conns, c)

	ns, pause := w.client, busyPause
	if r.from != nil {
		ns = r.from.ns
	}
	if network == "tcp" && w.opened%4 == 0 {
		pause = idlePause
	}
	w.running.Go(func() {
		err := c.run(ctx, ns, pause)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.state.ended, c.state.err = time.Now(), err
	})
	return c
}

// openAtRandom opens a connection that lasts for up to a minute.
func (w *world) openAtRandom() {
	if routes := w.activeRoutes(); len(routes) > 0 {
		w.open(routes[rand.N(len(routes))], "tcp", time.Second+rand.N(time.Minute))
	}
}

func (c *conn) dial(ctx context.Context, ns netns.NS) (socket net.Conn, err error) {
	dialer := net.Dialer{Timeout: dialTimeout, KeepAlive: -1, LocalAddr: &net.TCPAddr{Port: c.port}}
	if c.network == "udp" {
		dialer.LocalAddr = &net.UDPAddr{Port: c.port}
	}
	err = ns.Do(func() error {
		socket, err = dialer.DialContext(ctx, c.network, c.to().String())
		return err
	})
	return socket, err
}

// run sends requests until the connection fails. It also reads between requests, to see a reset when it arrives.
func (c *conn) run(ctx context.Context, ns netns.NS, pause time.Duration) error {
	socket, err := c.dial(ctx, ns)
	if err != nil {
		return err
	}
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { socket.Close() })()
	c.mu.Lock()
	c.socket = socket
	c.mu.Unlock()

	isUDP := c.network == "udp"
	reply := make([]byte, 200)
	due, waiting := true, false
	for {
		if due {
			_ = socket.SetReadDeadline(time.Now().Add(pause)) // Read fails too then
		}
		if due && (isUDP || !waiting) {
			waiting = true
			if _, err := socket.Write([]byte("?")); err != nil && !isUDP {
				return err
			}
		}

		n, err := socket.Read(reply)
		due = errors.Is(err, os.ErrDeadlineExceeded)
		switch {
		case err == nil:
			waiting = false
			c.recordAnswer(string(reply[:n]))
		case due, isUDP && ctx.Err() == nil: // a UDP client ignores ICMP errors
		default:
			return err
		}
	}
}

func (c *conn) recordAnswer(reply string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	pod, client, _ := strings.Cut(reply, " ")
	source, _ := netip.ParseAddrPort(client) // a garbled reply also names no pod
	s := &c.state
	s.lastAnswer = time.Now()
	if len(s.answers) == 0 || s.answers[len(s.answers)-1].pod != pod {
		s.answers = append(s.answers, answer{s.lastAnswer, pod, source.Addr()})
	}
}

// wake makes a client send its next request now.
func (c *conn) wake() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.socket != nil {
		_ = c.socket.SetReadDeadline(time.Now()) // it may have ended
	}
}

// sentAfter reports whether the kernel has sent or repeated a request after a time. A TCP client may learn only from
// that packet that its connection is dead, and its pauses double with each repetition.
func (c *conn) sentAfter(t time.Time) (sent bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	socket, isTCP := c.socket.(*net.TCPConn)
	if !isTCP {
		return time.Since(t) > busyPause
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return false
	}
	_ = raw.Control(func(fd uintptr) { // an error means that the connection has ended
		info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
		sent = err == nil && time.Duration(info.Last_data_sent)*time.Millisecond < time.Since(t)
	})
	return sent
}
