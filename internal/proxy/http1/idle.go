package http1

import (
	"net"
	"slices"
	"sync"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// backendConn is a connection that carries one request at a time. It has no buffer and no goroutine while it is idle.
type backendConn struct {
	net.Conn
	socket    *wire.BackendConn // the TCP connection below Conn, or Conn itself without TLS
	idleSince time.Time
}

// idleConnPool keeps the connections to one backend between requests.
type idleConnPool struct {
	idleTimeout time.Duration

	mu              sync.Mutex
	conns           []*backendConn // sorted by idleSince
	expiryScheduled bool           // closeExpired will be called
}

// get returns the most recently used connection, or nil if the pool is empty. It closes and skips connections that
// received data while idle, because that data would be mistaken for the next response.
func (i *idleConnPool) get(scratch []byte) *backendConn {
	for {
		i.mu.Lock()
		last := len(i.conns) - 1
		if last < 0 {
			i.mu.Unlock()
			return nil
		}
		c := i.conns[last]
		i.conns = slices.Delete(i.conns, last, last+1)
		i.mu.Unlock()

		if c.socket.IsReusable(c.Conn, scratch) {
			return c
		}
		c.socket.Close()
	}
}

// put adds a connection to the pool, or closes it if the pool is full.
func (i *idleConnPool) put(c *backendConn) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if len(i.conns) == message.MaxIdleConns {
		c.socket.Close()
		return
	}

	c.idleSince = time.Now()
	i.conns = append(i.conns, c)
	if !i.expiryScheduled {
		i.expiryScheduled = true
		time.AfterFunc(i.idleTimeout, i.closeExpired)
	}
}

// closeExpired closes the connections that have been idle for too long, and schedules itself for the next expiry.
func (i *idleConnPool) closeExpired() {
	i.mu.Lock()
	defer i.mu.Unlock()
	for len(i.conns) > 0 {
		if remaining := i.idleTimeout - time.Since(i.conns[0].idleSince); remaining > 0 {
			time.AfterFunc(remaining, i.closeExpired)
			return
		}
		i.conns[0].socket.Close()
		i.conns = slices.Delete(i.conns, 0, 1)
	}
	i.expiryScheduled = false
}

func (i *idleConnPool) closeAll() {
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, c := range i.conns {
		c.socket.Close()
	}
	i.conns = nil
}
