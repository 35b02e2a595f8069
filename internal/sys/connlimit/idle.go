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
	evict   func() // closes the connection
	release func()
	group   *listenerGroup
	client  netip.Addr

	activeRequests         atomic.Int32 // their number less one, or near closed
	idleSince              atomic.Int64 // when it was put at the end of the idle ones, in Unix nanoseconds; 0: it is not among them
	globalElem, clientElem *list.Element
}

// The special values of Slot.activeRequests.
const (
	slotIdle   = -1
	slotClosed = math.MinInt32 / 2
)

// idleOrderPrecision is how exact the order of idle connections is. In between, a request needs no lock.
const idleOrderPrecision = 100 * time.Millisecond

// BeginRequest begins a request. It returns false if the connection is closed, so that no response could be sent.
func (c *Slot) BeginRequest() bool { return c == nil || c.activeRequests.Add(1) > slotIdle }

// EndRequest ends a request, or the first use.
func (c *Slot) EndRequest(now time.Time) {
	if c == nil || c.activeRequests.Add(-1) != slotIdle || time.Duration(now.UnixNano()-c.idleSince.Load()).Abs() < idleOrderPrecision {
		return
	}
	c.group.mu.Lock()
	defer c.group.mu.Unlock()
	if c.activeRequests.Load() >= slotIdle {
		c.group.idle.push(c, now)
	}
}

// Close closes the connection and makes room for another one.
func (c *TCPConn) Close() error {
	c.activeRequests.Store(slotClosed)
	defer c.Release()
	return c.TCPConn.Close()
}

// Release makes room for another connection. It may be called again.
func (c *Slot) Release() {
	c.activeRequests.Store(slotClosed)
	c.group.mu.Lock()
	c.group.idle.remove(c)
	c.group.mu.Unlock()
	c.release()
}

// pickIdleConn returns the idle connection that makes room for a client; nil if there is none. A client with many connections
// loses its own, or it could push out those of others before their first requests. The mutex is held.
func (g *listenerGroup) pickIdleConn(client netip.Addr) (c *Slot) {
	if g.clients[client] > g.limit/8 {
		c = g.idle.takeOldest(g.idle.byClient[client])
	}
	if c == nil && g.clients[client] < g.limit/2 {
		c = g.idle.takeOldest(&g.idle.all)
	}
	return c
}

// idleConns lists connections in the order in which they became idle. Some may be in use again.
type idleConns struct {
	all      list.List
	byClient map[netip.Addr]*list.List
}

func (i *idleConns) push(c *Slot, now time.Time) {
	c.idleSince.Store(now.UnixNano())
	if c.globalElem != nil {
		i.all.MoveToBack(c.globalElem)
		i.byClient[c.client].MoveToBack(c.clientElem)
		return
	}
	if i.byClient == nil {
		i.byClient = map[netip.Addr]*list.List{}
	}
	if i.byClient[c.client] == nil {
		i.byClient[c.client] = list.New()
	}
	c.globalElem, c.clientElem = i.all.PushBack(c), i.byClient[c.client].PushBack(c)
}

func (i *idleConns) remove(c *Slot) {
	if c.globalElem == nil {
		return
	}
	own := i.byClient[c.client]
	own.Remove(c.clientElem)
	if own.Len() == 0 {
		delete(i.byClient, c.client)
	}
	i.all.Remove(c.globalElem)
	c.globalElem, c.clientElem = nil, nil
	c.idleSince.Store(0)
}

// takeOldest marks the first idle connection of a list as closed, and returns it. The list may be nil.
func (i *idleConns) takeOldest(among *list.List) *Slot {
	for among != nil && among.Len() > 0 {
		c := among.Front().Value.(*Slot)
		i.remove(c)
		if c.activeRequests.CompareAndSwap(slotIdle, slotClosed) {
			return c
		}
	}
	return nil
}
