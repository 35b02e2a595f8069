package connlimit

import (
	"container/list"
	"math"
	"net"
	"net/netip"
	"sync/atomic"
	"time"
)

// TCPConn is a counted connection with all methods of net.TCPConn.
type TCPConn struct {
	*net.TCPConn
	Slot
}

// Slot is the place of a connection within the limits. It is in use until the first call of Rest, so only a server that
// reports its requests loses idle connections. Use and Rest may be called on nil.
type Slot struct {
	evict  func() // closes the connection
	leave  func()
	group  *group
	client netip.Addr

	uses     atomic.Int32 // their number less one, or near closed
	listed   atomic.Int64 // when it was put at the end of the idle ones, in Unix nanoseconds; 0: it is not among them
	all, own *list.Element
}

// The special values of Slot.uses.
const (
	idle   = -1
	closed = math.MinInt32 / 2
)

// relist is how exact the order of idle connections is. In between, a request needs no lock.
const relist = 100 * time.Millisecond

// BeginRequest begins a request. It returns false if the connection is closed, so that no response could be sent.
func (c *Slot) BeginRequest() bool { return c == nil || c.uses.Add(1) > idle }

// EndRequest ends a request, or the first use.
func (c *Slot) EndRequest(now time.Time) {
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
	c.uses.Store(closed)
	defer c.Release()
	return c.TCPConn.Close()
}

// Release makes room for another connection. It may be called again.
func (c *Slot) Release() {
	c.uses.Store(closed)
	c.group.mu.Lock()
	c.group.idle.remove(c)
	c.group.mu.Unlock()
	c.leave()
}

// evict returns the idle connection that makes room for a client; nil if there is none. A client with many connections
// loses its own, or it could push out those of others before their first requests. The mutex is held.
func (g *group) evict(client netip.Addr) (c *Slot) {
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

func (i *idleConns) push(c *Slot, now time.Time) {
	c.listed.Store(now.UnixNano())
	if c.all != nil {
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

func (i *idleConns) remove(c *Slot) {
	if c.all == nil {
		return
	}
	own := i.byClient[c.client]
	own.Remove(c.own)
	if own.Len() == 0 {
		delete(i.byClient, c.client)
	}
	i.all.Remove(c.all)
	c.all, c.own = nil, nil
	c.listed.Store(0)
}

// oldest marks the first idle connection of a list as closed, and returns it. The list may be nil.
func (i *idleConns) oldest(among *list.List) *Slot {
	for among != nil && among.Len() > 0 {
		c := among.Front().Value.(*Slot)
		i.remove(c)
		if c.uses.CompareAndSwap(idle, closed) {
			return c
		}
	}
	return nil
}
