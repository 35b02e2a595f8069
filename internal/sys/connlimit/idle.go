package connlimit

import (
	"container/list"
	"math"
	"net"
	"net/netip"
	"sync/atomic"
	"time"
)

// TCPConn is a counted connection with all methods of net.TCPConn. It is in use until the first call of Rest, so only
// a server that reports its requests loses idle connections. Use and Rest may be called on nil.
type TCPConn struct {
	*net.TCPConn
	leave  func()
	group  *group
	client netip.Addr

	uses     atomic.Int32 // their number less one, or near closed
	listed   atomic.Int64 // when it was put at the end of the idle ones, in Unix nanoseconds; 0: it is not among them
	all, own *list.Element
}

// The special values of TCPConn.uses.
const (
	idle   = -1
	closed = math.MinInt32 / 2
)

// relist is how exact the order of idle connections is. In between, a request needs no lock.
const relist = 100 * time.Millisecond

// Use begins a request. It returns false if the connection is closed, so that no response could be sent.
func (c *TCPConn) Use() bool { return c == nil || c.uses.Add(1) > idle }

// Rest ends a request, or the first use.
func (c *TCPConn) Rest(now time.Time) {
	if c == nil || c.uses.Add(-1) != idle || time.Duration(now.UnixNano()-c.listed.Load()).Abs() < relist {
		return
	}
	c.group.mu.Lock()
	defer c.group.mu.Unlock()
	if c.uses.Load() >= idle {
		c.group.idle.push(c, now)
	}
}

// Close closes the connection and makes room for another one.
func (c *TCPConn) Close() error {
	defer c.leave()
	c.uses.Store(closed)
	c.group.mu.Lock()
	c.group.idle.remove(c)
	c.group.mu.Unlock()
	return c.TCPConn.Close()
}

// evict returns the idle connection that makes room for a client; nil if there is none. A client with many connections
// loses its own, or it could push out those of others before their first requests. The mutex is held.
func (g *group) evict(client netip.Addr) (c *TCPConn) {
	if g.clients[client] > g.limit/8 {
		c = g.idle.oldest(g.idle.byClient[client])
	}
	if c == nil && g.clients[client] < g.limit/2 {
		c = g.idle.oldest(&g.idle.all)
	}
	return c
}

// idleConns lists connections in the order in which they became idle. Some may be in use again.
type idleConns struct {
	all      list.List
	byClient map[netip.Addr]*list.List
}

func (i *idleConns) push(c *TCPConn, now time.Time) {
	if c.listed.Store(now.UnixNano()); c.all != nil {
		i.all.MoveToBack(c.all)
		i.byClient[c.client].MoveToBack(c.own)
		return
	}
	if i.byClient == nil {
		i.byClient = map[netip.Addr]*list.List{}
	}
	if i.byClient[c.client] == nil {
		i.byClient[c.client] = list.New()
	}
	c.all, c.own = i.all.PushBack(c), i.byClient[c.client].PushBack(c)
}

func (i *idleConns) remove(c *TCPConn) {
	if c.all == nil {
		return
	}
	own := i.byClient[c.client]
	if own.Remove(c.own); own.Len() == 0 {
		delete(i.byClient, c.client)
	}
	i.all.Remove(c.all)
	c.all, c.own = nil, nil
	c.listed.Store(0)
}

// oldest marks the first idle connection of a list as closed, and returns it. The list may be nil.
func (i *idleConns) oldest(among *list.List) *TCPConn {
	for among != nil && among.Len() > 0 {
		c := among.Front().Value.(*TCPConn)
		if i.remove(c); c.uses.CompareAndSwap(idle, closed) {
			return c
		}
	}
	return nil
}
