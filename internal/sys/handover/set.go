//go:build linux

// Package handover passes the listening sockets of an instance from its process to the one that replaces it, so that no
// client ever finds a port closed.
//
// A process opens its sockets through a Set, each under a name:
//
//	l, err := set.Listener("api/127.0.0.1:6443", func() (net.Listener, error) { return net.Listen(...) })
//
// If a predecessor had a socket of that name, the Set takes it over, together with the connections that wait in it.
// Otherwise it opens a new one. The successor calls Inherit, and the predecessor calls AwaitSuccessor. They communicate
// over a unix socket, which also carries the sockets themselves (SCM_RIGHTS, unix(7)). A name must identify a socket
// completely, for example by node, protocol, address and port.
//
// Sockets that the predecessor opens while the successor starts are passed on too.
//
// Established TCP connections and the state in memory are not passed on: each process serves its own connections to
// their end.
package handover

import (
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
)

// Set holds the sockets of one process. A nil Set inherits nothing and hands nothing over. It is safe for concurrent
// use.
type Set struct {
	predecessor     *net.UnixConn // nil if there is none
	predecessorDone chan struct{} // closed when the predecessor has finished

	wrapListener func(name string, l net.Listener) net.Listener // set by WrapListeners; may be nil

	mu               sync.Mutex
	unclaimedSockets map[string]*os.File     // received from the predecessor, and not requested yet
	openSockets      map[string]syscall.Conn // the sockets that a successor would receive
	successor        *net.UnixConn           // set during a handover; newly opened sockets are sent to it
	handedOver       bool
}

// New returns the Set of a process that has no predecessor.
func New() *Set { return &Set{} }

// Listener returns the inherited listener of that name, or else opens a new one. It belongs to the caller; closing it
// removes it from the Set. A second call with the same name replaces the first listener in the Set.
func (s *Set) Listener(name string, open func() (net.Listener, error)) (net.Listener, error) {
	l, err := s.openListener(name, open)
	if err != nil || s == nil || s.wrapListener == nil {
		return l, err
	}
	return s.wrapListener(name, l), nil
}

// WrapListeners wraps every listener that is opened from now on, for example to limit its connections. Call it before
// the first Listener.
func (s *Set) WrapListeners(wrap func(name string, l net.Listener) net.Listener) {
	s.wrapListener = wrap
}

// openListener is Listener without the wrapper from WrapListeners.
func (s *Set) openListener(name string, open func() (net.Listener, error)) (net.Listener, error) {
	f := s.takeInherited(name)
	if f == nil {
		return openAndRegister(s, name, open)
	}
	defer f.Close()
	return openAndRegister(s, name, func() (net.Listener, error) {
		l, err := net.FileListener(f)
		if u, ok := l.(*net.UnixListener); ok {
			u.SetUnlinkOnClose(true) // this process now owns the socket's path
		}
		return l, err
	})
}

// PacketConn is like Listener, but for packet sockets.
func (s *Set) PacketConn(name string, open func() (net.PacketConn, error)) (net.PacketConn, error) {
	f := s.takeInherited(name)
	if f == nil {
		return openAndRegister(s, name, open)
	}
	defer f.Close()
	return openAndRegister(s, name, func() (net.PacketConn, error) { return net.FilePacketConn(f) })
}

func (s *Set) storeInherited(name string, f *os.File) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if before := s.unclaimedSockets[name]; before != nil {
		before.Close()
	}
	s.unclaimedSockets[name] = f
}

// HasPredecessor reports whether there is a predecessor. A predecessor keeps serving until NotifyReady is called.
func (s *Set) HasPredecessor() bool {
	return s != nil && s.predecessor != nil
}

// PredecessorDone returns a channel that is closed once the predecessor has finished; nil if there is none. Anything
// that must not run twice waits for it.
func (s *Set) PredecessorDone() <-chan struct{} {
	if !s.HasPredecessor() {
		return nil
	}
	return s.predecessorDone
}

// HasSuccessor reports whether a new process has taken over the sockets. If so, this process must not clean up anything
// that the new one needs, such as the addresses it listens on.
func (s *Set) HasSuccessor() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.handedOver
}

// HasInherited reports whether the predecessor has passed on a socket of that name, which nobody has requested yet.
func (s *Set) HasInherited(name string) bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.unclaimedSockets[name] != nil
}

func (s *Set) takeInherited(name string) *os.File {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.unclaimedSockets[name]
	delete(s.unclaimedSockets, name)
	return f
}

// openAndRegister opens a socket, and adds it to the sockets that a successor receives. It fails if the socket has no
// file descriptor.
func openAndRegister[T any](s *Set, name string, open func() (T, error)) (T, error) {
	sock, err := open()
	if err != nil || s == nil {
		return sock, err
	}

	c, ok := any(sock).(syscall.Conn)
	if !ok {
		return sock, fmt.Errorf("socket %s cannot be handed over: %T has no descriptor", name, sock)
	}

	s.mu.Lock()
	if s.openSockets == nil {
		s.openSockets = map[string]syscall.Conn{}
	}
	s.pruneClosedSockets()
	s.openSockets[name] = c
	successor := s.successor
	s.mu.Unlock()

	if successor != nil { // a handover has begun, so pass this socket on at once
		_ = sendSocket(successor, name, c) // an error means that the successor has gone
	}
	return sock, nil
}

// pruneClosedSockets forgets sockets that their owners have closed. It checks only a random sample, so that its cost
// does not grow with the number of sockets. The caller must hold s.mu.
func (s *Set) pruneClosedSockets() {
	remaining := 32 // stop after this many open sockets; map order is random
	for name, sock := range s.openSockets {
		raw, err := sock.SyscallConn()
		if err != nil || raw.Control(func(uintptr) {}) != nil { // Control fails on a closed socket
			delete(s.openSockets, name)
			continue
		}

		remaining--
		if remaining == 0 {
			return
		}
	}
}
