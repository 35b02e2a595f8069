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

// AdmitQUIC counts a QUIC connection towards the connection limit of the HTTP proxies. It returns nil if the connection
// is refused. closeConn is called if the connection is evicted later.
//
// Handshakes may use an eighth of the limit, and one client a sixteenth. These shares can be small, because a refused
// client falls back to TCP.
func (b *Budget) AdmitQUIC(from netip.Addr, closeConn func()) *QUICSlot {
	g := b.limits.groupByName(proxyGroup)
	client := ClientKey(from)
	window := b.HTTP3Window()

	// count adds to the number of handshakes and of this client's connections, and reports whether both are within their
	// limits. If not, the caller must subtract them again.
	count := func(handshakes, conns int) (fits bool) {
		g.mu.Lock()
		defer g.mu.Unlock()

		g.quicHandshakes += handshakes
		g.quicByClient[client] += conns
		if g.quicByClient[client] == 0 {
			delete(g.quicByClient, client)
		}

		// Allow a client only as many connections as fit in half of the memory when their receive windows are full.
		fitInMemory := int(b.limits.maxMemory / 2 / (window.StreamWindowsPerConn * window.MemoryPerStream))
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
