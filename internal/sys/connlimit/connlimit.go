// Package connlimit limits the connections that a process accepts, so that clients cannot use up its file descriptors.
// A process without free descriptors cannot even answer its own API.
//
//	limits := connlimit.New(log, 0)
//	l = limits.Listener("ingress/node1/172.30.0.11:80", l)
//
// Listeners are grouped by the first part of their names. Every group has a fixed share of RLIMIT_NOFILE that no other
// group can use, and the rest is a reserve for all other files. A single client may have half of a group's connections.
// Connections beyond a limit are closed at once, because a client that waits in the kernel's queue would block the
// clients behind it. But an idle connection of the HTTP proxies makes room (idle.go). Their requests have a Budget.
package connlimit

import (
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"

	"minato/internal/sys/heap"
)

// groupFileShares divides the process's file descriptors among the groups of listeners. {8, 1} means that the group
// gets an eighth of them, and that each connection needs one. A proxied connection needs two. A fifth of all
// descriptors is left as a reserve.
var groupFileShares = map[string]struct{ part, files int }{
	proxyGroup:  {2, 2},
	"api":       {8, 1},
	"localhost": {16, 2},
	"dns":       {32, 1},
	"tcp":       {32, 1}, // kubelets
}

// proxyGroup names the listener group of the HTTP proxies.
const proxyGroup = "ingress"

// defaultFileDivisor gives 1/128 of the file descriptors to each group that is not in groupFileShares, such as health
// checks, metrics and the dashboard.
const defaultFileDivisor = 128

// Limits holds the limits of one process. It is safe for concurrent use, and is a prometheus.Collector.
type Limits struct {
	Budget *Budget // for the requests of the HTTP proxies

	maxFiles  int
	maxMemory int64
	log       *slog.Logger

	mu     sync.Mutex
	groups map[string]*listenerGroup
}

// New returns the limits for this process. base is the memory that the process needs without any client.
func New(log *slog.Logger, base int64) *Limits {
	usable := heap.MemoryLimit()
	return NewWithCapacity(fileLimit(), max(usable-base, usable/4), log)
}

// defaultFileLimit is assumed if RLIMIT_NOFILE cannot be read.
const defaultFileLimit = 1024

// NewWithCapacity returns the limits for a given number of file descriptors, and the memory that clients may use.
func NewWithCapacity(files int, memory int64, log *slog.Logger) *Limits {
	s := groupFileShares[proxyGroup]
	l := &Limits{
		maxFiles:  files,
		maxMemory: memory,
		log:       log,
		groups:    map[string]*listenerGroup{},
		// Requests get half of the memory. The other half is for connections, and for garbage that is not collected yet.
		Budget: newBudget(files/s.part/s.files, memory/2, log),
	}
	l.Budget.limits = l
	return l
}

// memoryPerConnection is the memory planned for each client connection. It is four times the real need of a TLS
// connection with an unfinished request.
const memoryPerConnection = 256 << 10

// groupByName returns the group of a listener, and creates it on first use. "dns/node1" belongs to the group "dns".
func (l *Limits) groupByName(name string) *listenerGroup {
	name, _, _ = strings.Cut(name, "/")
	l.mu.Lock()
	defer l.mu.Unlock()

	g := l.groups[name]
	if g == nil {
		limit := l.maxFiles / defaultFileDivisor
		if s, ok := groupFileShares[name]; ok {
			limit = l.maxFiles / s.part / s.files
		}
		if name == proxyGroup {
			limit = int(min(int64(limit), l.maxMemory/memoryPerConnection))
		}

		g = &listenerGroup{
			name:          name,
			maxConns:      max(limit, 4),
			log:           l.log,
			connsByClient: map[netip.Addr]int{},
			quicByClient:  map[netip.Addr]int{},
		}
		l.groups[name] = g
	}
	return g
}

// Listener wraps a listener so that it accepts connections only within the limits of its group.
func (l *Limits) Listener(name string, inner net.Listener) net.Listener {
	return &listener{inner, l.groupByName(name)}
}

// listenerGroup counts the connections of all listeners that share a limit.
type listenerGroup struct {
	name     string
	maxConns int
	log      *slog.Logger

	mu            sync.Mutex
	openConns     int
	refusedConns  uint64
	evictedConns  uint64
	idle          idleConns
	limitLogged   bool // the limit was reached, and this has been logged
	connsByClient map[netip.Addr]int

	quicHandshakes int
	quicByClient   map[netip.Addr]int
}

// admit counts a new connection of a client, and reports whether it is within the limits. At a limit, it first tries to
// close an idle connection.
func (g *listenerGroup) admit(client netip.Addr) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	// Evict idle connections while the group is full, or while this client holds half of the group's limit. Eviction takes
	// g.mu, so unlock around it.
	for g.openConns >= g.maxConns || (client.IsValid() && g.connsByClient[client] >= g.maxConns/2) {
		if c := g.pickConnToEvict(client); c != nil {
			g.evictedConns++
			g.mu.Unlock()
			c.evict()
			g.mu.Lock()
			continue
		}

		g.refusedConns++
		if !g.limitLogged {
			g.limitLogged = true
			g.log.Warn(
				"too many connections: new ones are closed; raise the limit of open files (ulimit -n) if these clients are welcome",
				"listener", g.name, "limit", g.maxConns, "open", g.openConns, "client", client, "ofClient", g.connsByClient[client])
		}
		return false
	}

	g.openConns++
	if client.IsValid() {
		g.connsByClient[client]++
	}
	return true
}

func (g *listenerGroup) release(client netip.Addr) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.openConns--
	if g.openConns < g.maxConns/4 {
		g.limitLogged = false // the load has dropped, so warn again at the next overload
	}
	if !client.IsValid() {
		return
	}
	g.connsByClient[client]--
	if g.connsByClient[client] == 0 {
		delete(g.connsByClient, client)
	}
}

// ClientKey returns the address that counts as one client: an IPv4 address, or an IPv6 /64, since networks give a whole
// /64 to one customer.
func ClientKey(addr netip.Addr) netip.Addr {
	addr = addr.Unmap().WithZone("")
	if addr.Is6() {
		return netip.PrefixFrom(addr, 64).Masked().Addr()
	}
	return addr
}

// clientKeyOfAddr returns the ClientKey of a TCP address, or the zero Addr for a unix socket.
func clientKeyOfAddr(a net.Addr) netip.Addr {
	if t, ok := a.(*net.TCPAddr); ok {
		return ClientKey(t.AddrPort().Addr())
	}
	return netip.Addr{}
}

type listener struct {
	net.Listener
	group *listenerGroup
}

// Accept returns the next connection that is within the limits. It closes those that are not.
func (l *listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		client := clientKeyOfAddr(c.RemoteAddr())
		if !l.group.admit(client) {
			if t, ok := c.(*net.TCPConn); ok {
				_ = t.SetLinger(0) // reset the connection, so that the kernel keeps no state of it
			}
			c.Close()
			continue
		}

		// Closing the connection frees its place in the group. Only a TCP connection has a Slot, and so can be evicted.
		leave := sync.OnceFunc(func() { l.group.release(client) })
		if t, ok := c.(*net.TCPConn); ok {
			counted := &TCPConn{TCPConn: t, Slot: Slot{release: leave, group: l.group, client: client}}
			counted.evict = func() { counted.Close() }
			return counted, nil
		}
		return WithCloseHook(c.(Socket), leave), nil
	}
}
