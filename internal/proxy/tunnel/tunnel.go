// Package tunnel tracks the connections that the proxy forwards without seeing requests in them: WebSockets, TLS
// passthrough and TCP streams. They may never end by themselves, so the proxy closes them when their route is deleted
// or no longer admits them, and does not wait long for them when it shuts down.
package tunnel

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/wire"
)

// Kind says what a tunnel carries.
type Kind uint8

const (
	// Upgraded is an HTTP connection that has switched protocols, such as a WebSocket. Its client expects to reconnect.
	Upgraded Kind = iota
	// Opaque is a TLS or TCP stream. It may carry a download, which only the flow of data reveals.
	Opaque
)

// Set holds the open tunnels of a proxy. The zero value is ready to use.
type Set struct {
	mu              sync.Mutex
	byRoute         map[model.ObjectRef]map[*Conn]bool
	isPassScheduled bool
}

// Conn is the backend connection of a tunnel.
type Conn struct {
	net.Conn
	route         model.ObjectRef
	kind          Kind
	abort         func()
	isAllowed     func() bool  // may be nil
	movedData     atomic.Bool  // since Drain last looked
	pendingChecks atomic.Int64 // the running check, and those that passes have asked for since it began
}

func (c *Conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.movedData.Store(true)
	return n, err
}

func (c *Conn) Write(p []byte) (int, error) {
	c.movedData.Store(true)
	return c.Conn.Write(p)
}

// CloseWrite half-closes the connection.
func (c *Conn) CloseWrite() error { return wire.CloseWrite(c.Conn) }

// Add tracks a tunnel of a route until Remove is called. The caller must copy its data through the result. abort must
// end the tunnel, and may block. isAllowed is for Recheck, and may be nil.
func (s *Set) Add(route model.ObjectRef, kind Kind, backend net.Conn, abort func(), isAllowed func() bool) *Conn {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.byRoute == nil {
		s.byRoute = map[model.ObjectRef]map[*Conn]bool{}
	}
	if s.byRoute[route] == nil {
		s.byRoute[route] = map[*Conn]bool{}
	}

	c := &Conn{Conn: backend, route: route, kind: kind, abort: abort, isAllowed: isAllowed}
	s.byRoute[route][c] = true
	return c
}

// Remove stops tracking a tunnel.
func (s *Set) Remove(c *Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeLocked(c)
}

func (s *Set) removeLocked(c *Conn) {
	delete(s.byRoute[c.route], c)
	if len(s.byRoute[c.route]) == 0 {
		delete(s.byRoute, c.route)
	}
}

// CloseRoute ends the tunnels of a route, without waiting for them.
func (s *Set) CloseRoute(route model.ObjectRef) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.byRoute[route] {
		s.abortLocked(c)
	}
}

// recheckDelay lets changes in quick succession share one pass over the tunnels.
const recheckDelay = 250 * time.Millisecond

// Recheck schedules a pass that ends the tunnels which are no longer allowed.
func (s *Set) Recheck() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.byRoute) > 0 && !s.isPassScheduled {
		s.isPassScheduled = true
		time.AfterFunc(recheckDelay, s.startChecks)
	}
}

// startChecks checks each tunnel in a goroutine of its own, because a slow password hash must not delay other tunnels.
func (s *Set) startChecks() {
	s.mu.Lock()
	s.isPassScheduled = false
	s.mu.Unlock()

	s.forEach(func(c *Conn) {
		if c.isAllowed != nil && c.pendingChecks.Add(1) == 1 {
			go s.check(c)
		}
	})
}

// check repeats its check of a tunnel until no further pass has asked for one meanwhile.
func (s *Set) check(c *Conn) {
	for c.isAllowed() {
		if c.pendingChecks.CompareAndSwap(1, 0) {
			return
		}
		c.pendingChecks.Store(1)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byRoute[c.route][c] {
		s.abortLocked(c)
	}
}

func (s *Set) abortLocked(c *Conn) {
	s.removeLocked(c)
	go c.abort() // closing a TLS connection writes, and so may block
}

// Drain runs until done is closed. After each period, it ends the Upgraded tunnels, and the Opaque ones that have moved
// no data in that period.
func (s *Set) Drain(period time.Duration, done <-chan struct{}) {
	s.forEach(func(c *Conn) { c.movedData.Store(false) })
	for {
		select {
		case <-done:
			return
		case <-time.After(period):
		}

		s.forEach(func(c *Conn) {
			if movedData := c.movedData.Swap(false); c.kind == Upgraded || !movedData {
				s.abortLocked(c)
			}
		})
	}
}

// forEach calls f for each tunnel, and holds s.mu meanwhile.
func (s *Set) forEach(f func(*Conn)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, conns := range s.byRoute {
		for c := range conns {
			f(c)
		}
	}
}
