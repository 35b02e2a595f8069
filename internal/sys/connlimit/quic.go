package connlimit

import (
	"net/netip"
	"sync"
	"time"
)

// QUICSlot is the Slot of a QUIC connection, which has no socket of its own. It is not evicted before FinishHandshake.
type QUICSlot struct {
	Slot
	releaseHandshake func()
}

// AdmitQUIC counts a QUIC connection among the connections of the HTTP proxies, and returns nil at a limit. closeConn
// is called if the connection is evicted.
//
// The limits are low, because a refused client falls back to TCP: handshakes get an eighth of all connections, and one
// client at most a sixteenth.
func (b *Budget) AdmitQUIC(from netip.Addr, closeConn func()) *QUICSlot {
	g := b.limits.groupByName(proxyGroup)
	client := ClientKey(from)
	window := b.HTTP3Window()

	// count adjusts the group's handshakes and this client's QUIC connections, and reports whether both are within their
	// limits. It counts even if they are not, so the caller must undo a refused call.
	count := func(handshakes, conns int) (fits bool) {
		g.mu.Lock()
		defer g.mu.Unlock()

		g.quicHandshakes += handshakes
		g.quicByClient[client] += conns
		if g.quicByClient[client] == 0 {
			delete(g.quicByClient, client)
		}

		// A client may fill the flow control window of each of its connections.
		fitInMemory := int(b.limits.maxMemory / 2 / (window.MaxStreams * window.MemoryPerStream))
		maxPerClient := max(min(g.maxConns/16, fitInMemory), 2)
		fits = g.quicHandshakes <= max(g.maxConns/8, 4) && g.quicByClient[client] <= maxPerClient
		if !fits && conns > 0 {
			g.refusedConns++
		}
		return fits
	}

	if !count(1, 1) || !g.admit(client) {
		count(-1, -1)
		return nil
	}

	// The slot counts as a handshake until releaseHandshake, and as a connection until release.
	h := &QUICSlot{
		Slot:             Slot{group: g, client: client},
		releaseHandshake: sync.OnceFunc(func() { count(-1, 0) }),
	}
	h.release = sync.OnceFunc(func() {
		h.releaseHandshake()
		count(0, -1)
		g.release(client)
	})
	h.evict = func() {
		closeConn()
		h.Release()
	}
	return h
}

// FinishHandshake ends the handshake. The connection is then idle.
func (h *QUICSlot) FinishHandshake(now time.Time) {
	h.releaseHandshake()
	h.EndRequest(now)
}
