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

// IdleCloser keeps connections between requests.
type IdleCloser interface{ CloseIdle() }

// backendSockets counts the connections to backends. Claims do not bound them, because idle ones belong to no request.
type backendSockets struct {
	opening sync.Mutex // others wait while one makes room

	mu      sync.Mutex
	free    int
	byOwner map[IdleCloser]int
}

// Dial makes a TCP connection that counts until it is closed. At the limit, all owners first close their idle ones.
// owner may be nil, and so may the Budget.
func (b *Budget) Dial(owner IdleCloser, dial func() (net.Conn, error)) (net.Conn, error) {
	if b == nil {
		return dial()
	}
	if !b.sockets.reserve(owner) {
		b.recordRefusal(resourceFiles, Holder{})
		return nil, ErrBudgetExhausted
	}

	leave := func() { b.sockets.adjust(owner, -1) }
	c, err := dial()
	if err != nil {
		leave()
		return nil, err
	}
	return WithCloseHook(c.(Socket), leave), nil
}

func (s *backendSockets) reserve(owner IdleCloser) bool {
	s.opening.Lock()
	defer s.opening.Unlock()

	if s.adjust(owner, 1) {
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

	for range 20 { // net/http ends the dials of cancelled requests in other goroutines
		if s.adjust(owner, 1) {
			return true
		}
		time.Sleep(time.Millisecond)
	}
	return false
}

func (s *backendSockets) adjust(owner IdleCloser, delta int) (ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.free < delta {
		return false
	}
	s.free -= delta
	s.byOwner[owner] += delta
	if s.byOwner[owner] == 0 {
		delete(s.byOwner, owner)
	}
	return true
}

// Socket is a connection of TCP or of a unix socket, which may be wrapped.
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
