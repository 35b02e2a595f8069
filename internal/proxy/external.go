package proxy

import (
	"net"
	"sync"
	"sync/atomic"
)

// externalConns lets the Server take connections that another component has accepted, so that it sees their real
// clients. `minato up --publish` accepts them in the host's network namespace.
type externalConns struct {
	acceptor atomic.Pointer[acceptor] // the latest acceptor of the shared Ingress address; it may have stopped
	holds    sync.RWMutex             // each DelayShutdown holds a read lock
}

// awaitRelease blocks until no DelayShutdown is in effect.
func (e *externalConns) awaitRelease() {
	e.holds.Lock()
	defer e.holds.Unlock()
}

// DelayShutdown keeps the shared Ingress address serving after the context of Run is done, until release is called. A
// caller of ServeConn thereby loses no connection that it has accepted at the last moment.
func (s *Server) DelayShutdown() (release func()) {
	s.external.holds.RLock()
	return s.external.holds.RUnlock
}

// ServeConn serves a TCP connection as if it had arrived at the shared Ingress address. It returns false, and leaves
// the connection to the caller, if that address is not being served.
func (s *Server) ServeConn(socket net.Conn, useTLS bool) bool {
	a := s.external.acceptor.Load()
	if a == nil {
		return false
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	select {
	case <-a.stopping:
		return false
	default:
		a.startConn(socket, useTLS)
		return true
	}
}
