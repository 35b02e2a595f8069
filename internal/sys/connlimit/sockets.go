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

// ErrNoRoom says that a Budget is used up.
var ErrNoRoom = errors.New("the proxy has too many requests")

// Idler keeps connections between requests.
type Idler interface{ CloseIdle() }

// sockets counts the connections to backends. Claims do not bound them, because idle ones belong to no request.
type sockets struct {
	opening sync.Mutex // others wait while one makes room

	mu      sync.Mutex
	free    int
	byOwner map[Idler]int
}

// Dial makes a TCP connection that counts until it is closed. At the limit, all owners first close their idle ones.
// owner may be nil, and so may the Budget.
func (b *Budget) Dial(owner Idler, dial func() (net.Conn, error)) (net.Conn, error) {
	if b == nil {
		return dial()
	}
	if !b.sockets.open(owner) {
		b.refuse(inFiles, Holder{})
		return nil, ErrNoRoom
	}
	leave := func() { b.sockets.count(owner, -1) }
	c, err := dial()
	if err != nil {
		leave()
		return nil, err
	}
	return OnClose(c.(Socket), leave), nil
}

func (s *sockets) open(owner Idler) bool {
	s.opening.Lock()
	defer s.opening.Unlock()
	if s.count(owner, 1) {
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
		if s.count(owner, 1) {
			return true
		}
		time.Sleep(time.Millisecond)
	}
	return false
}

func (s *sockets) count(owner Idler, by int) (ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.free < by {
		return false
	}
	s.free -= by
	if s.byOwner[owner] += by; s.byOwner[owner] == 0 {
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

// OnClose returns a Socket that calls f after its first Close.
func OnClose(s Socket, f func()) Socket { return &watched{s, sync.OnceFunc(f)} }

type watched struct {
	Socket
	closed func()
}

func (w *watched) Close() error {
	defer w.closed()
	return w.Socket.Close()
}
