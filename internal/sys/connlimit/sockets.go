package connlimit

import (
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"
)

// ErrBudgetExhausted says that a Budget is used up.
var ErrBudgetExhausted = errors.New("the proxy has too many requests")

// IdleCloser is a connection pool that can close its idle connections.
type IdleCloser interface{ CloseIdle() }

// backendSockets limits the number of connections to backends. Limiting requests is not enough, because connections
// stay open in pools between requests.
type backendSockets struct {
	reserveMu sync.Mutex // held while idle connections are closed to make room

	mu          sync.Mutex
	freeSockets int
	byOwner     map[IdleCloser]int
}

// Dial calls dial, and counts the connection until it is closed. owner is the pool that will keep the connection. At
// the limit, all pools are first asked to close their idle connections. Both owner and b may be nil.
func (b *Budget) Dial(owner IdleCloser, dial func() (net.Conn, error)) (net.Conn, error) {
	if b == nil {
		return dial()
	}
	if !b.sockets.reserve(owner) {
		b.recordRefusal(resourceFiles, ClaimOwner{})
		return nil, ErrBudgetExhausted
	}

	leave := func() { b.sockets.adjustCount(owner, -1) }
	c, err := dial()
	if err != nil {
		leave()
		return nil, err
	}
	return WithCloseHook(c.(Socket), leave), nil
}

// reserve counts one more socket, and reports whether there was room for it. At the limit, it first makes all pools
// close their idle connections.
func (s *backendSockets) reserve(owner IdleCloser) bool {
	s.reserveMu.Lock()
	defer s.reserveMu.Unlock()

	if s.adjustCount(owner, 1) {
		return true
	}

	s.mu.Lock()
	owners := slices.Collect(maps.Keys(s.byOwner))
	s.mu.Unlock()
	for _, o := range owners {
		if o != nil {
			o.CloseIdle()
		}
	}

	// Retry for about 20 ms, because net/http frees the sockets of cancelled dials in other goroutines.
	for range 20 {
		if s.adjustCount(owner, 1) {
			return true
		}
		time.Sleep(time.Millisecond)
	}
	return false
}

// adjustCount adds delta to the number of a pool's sockets, unless that would exceed the limit.
func (s *backendSockets) adjustCount(owner IdleCloser, delta int) (ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.freeSockets < delta {
		return false
	}
	s.freeSockets -= delta
	s.byOwner[owner] += delta
	if s.byOwner[owner] == 0 {
		delete(s.byOwner, owner)
	}
	return true
}

// Socket is a TCP or unix connection, or a wrapper around one.
type Socket interface {
	net.Conn
	syscall.Conn
	CloseWrite() error
}

// WithCloseHook returns a Socket that calls f after its first Close.
func WithCloseHook(s Socket, f func()) Socket { return &closeHookSocket{s, sync.OnceFunc(f)} }

type closeHookSocket struct {
	Socket
	onClose func()
}

func (w *closeHookSocket) Close() error {
	defer w.onClose()
	return w.Socket.Close()
}
