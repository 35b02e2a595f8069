package connlimit

import (
	"net/netip"
	"sync"
	"time"
)

// QUICSlot is the Slot of a connection that has no socket of its own. It cannot be closed before it is Opened.
type QUICSlot struct {
	Slot
	handshakeDone func()
}

// AdmitQUIC counts a connection of QUIC among those of the HTTP proxies. It returns nil at a limit. closeConn is called
// if the connection has to make room. The limits are low, since a client that is refused uses TCP: handshakes get an
// eighth of all connections, and one client half of that at most.
func (b *Budget) AdmitQUIC(from netip.Addr, closeConn func()) *QUICSlot {
	g := b.limits.groupByName(proxyGroup)
	client := ClientKey(from)
	window := b.HTTP3Window()
	count := func(handshakes, conns int) (fits bool) {
		g.mu.Lock()
		defer g.mu.Unlock()

		g.handshakes += handshakes
		g.quicByClient[client] += conns
		if g.quicByClient[client] == 0 {
			delete(g.quicByClient, client)
		}

		// it may fill each one
		maxPerClient := max(min(g.limit/16, int(b.limits.memory/2/(window.MaxStreams*window.MemoryPerStream))), 2)
		fits = g.handshakes <= max(g.limit/8, 4) && g.quicByClient[client] <= maxPerClient
		if !fits && conns > 0 {
			g.refused++
		}
		return fits
	}
	if !count(1, 1) || !g.admit(client) {
		count(-1, -1)
		return nil
	}

	h := &QUICSlot{Slot{group: g, client: client}, sync.OnceFunc(func() { count(-1, 0) })}
	h.release = sync.OnceFunc(func() { h.handshakeDone(); count(0, -1); g.release(client) })
	h.evict = func() { closeConn(); h.Release() }
	return h
}

// FinishHandshake ends the handshake. The connection is then idle.
func (h *QUICSlot) FinishHandshake(now time.Time) {
	h.handshakeDone()
	h.EndRequest(now)
}
