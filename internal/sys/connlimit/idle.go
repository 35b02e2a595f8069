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

// Slot is one connection's place within the connection limit. At the limit, idle connections are evicted. A connection
// counts as idle only after EndRequest, so a server that never calls it loses none. BeginRequest and EndRequest accept
// a nil Slot.
type Slot struct {
	evict   func() // closes the connection
	release func()
	group   *listenerGroup
	client  netip.Addr

	// activeRequests is -1 (slotIdle) for an idle connection, and one higher for each request in progress. Closing sets it
	// to slotClosed, which is so negative that it stays below slotIdle even if more requests begin.
	activeRequests         atomic.Int32
	idleSince              atomic.Int64 // in Unix nanoseconds; 0 if it is not in the idle lists
	globalElem, clientElem *list.Element
}

// The special values of Slot.activeRequests.
const (
	slotIdle   = -1
	slotClosed = math.MinInt32 / 2
)

// idleListUpdateInterval limits how often a connection's position in the idle lists is updated. Each update takes a
// lock, which most requests thus avoid.
const idleListUpdateInterval = 100 * time.Millisecond

// BeginRequest marks the connection as busy. It returns false if the connection is already closed, and so cannot carry
// a response.
func (c *Slot) BeginRequest() bool { return c == nil || c.activeRequests.Add(1) > slotIdle }

// EndRequest marks the end of a request. A new Slot starts out busy, and needs one extra call to become idle.
func (c *Slot) EndRequest(now time.Time) {
	if c == nil || c.activeRequests.Add(-1) != slotIdle {
		return
	}
	if time.Duration(now.UnixNano()-c.idleSince.Load()).Abs() < idleListUpdateInterval {
		return
	}

	// The connection is idle now. Move it to the end of the idle lists, unless it has been closed meanwhile.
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

// Release frees the Slot for another connection. It is safe to call twice.
func (c *Slot) Release() {
	c.activeRequests.Store(slotClosed)
	c.group.mu.Lock()
	c.group.idle.remove(c)
	c.group.mu.Unlock()
	c.release()
}

// pickConnToEvict returns an idle connection to close so that client can connect, or nil. The caller must hold g.mu.
//
// A client that holds over an eighth of the limit loses one of its own connections first. Otherwise it could evict
// other clients before they send their first request. A client that holds half of the limit never evicts others.
func (g *listenerGroup) pickConnToEvict(client netip.Addr) (c *Slot) {
	if g.connsByClient[client] > g.maxConns/8 {
		c = g.idle.takeOldest(g.idle.byClient[client])
	}
	if c == nil && g.connsByClient[client] < g.maxConns/2 {
		c = g.idle.takeOldest(&g.idle.all)
	}
	return c
}

// idleConns lists connections in the order in which they became idle. A connection stays listed when it becomes busy
// again, so takeOldest has to check.
type idleConns struct {
	all      list.List
	byClient map[netip.Addr]*list.List
}

// push moves a connection to the end of the global list and of its client's list, or adds it there.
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
	c.globalElem = i.all.PushBack(c)
	c.clientElem = i.byClient[c.client].PushBack(c)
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
