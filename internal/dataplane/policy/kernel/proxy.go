//go:build linux

package kernel

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/netns"
)

// proxyMark tells the sockets of the proxy from the others of its node. The rules of Services use higher bits.
const (
	proxyMark = 0x00b7
	markBits  = 0x3fff
)

// ProxyConnTracker makes the connections of the Ingress proxies to their backends. It remembers them, because those
// from before the first policy look like any connection of their node. The zero value is ready.
type ProxyConnTracker struct {
	mu      sync.Mutex
	sockets map[tuple]socket
	open    int // sockets, when they were last counted
}

// tuple identifies a connection.
type tuple struct {
	protocol model.Protocol
	from, to netip.AddrPort
}

type socket interface {
	net.Conn
	syscall.Conn
}

// Dialer returns the function with which the proxy in a namespace connects to an IP address, by TCP or UDP.
func (p *ProxyConnTracker) Dialer(ns netns.NS) func(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Control: func(_, _ string, c syscall.RawConn) (err error) {
		return errors.Join(c.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, proxyMark)
		}), err)
	}}
	return func(ctx context.Context, network, address string) (c net.Conn, err error) {
		if err := ns.Do(func() error { c, err = dialer.DialContext(ctx, network, address); return err }); err != nil {
			return nil, err
		}
		p.add(c)
		return c, nil
	}
}

func (p *ProxyConnTracker) add(c net.Conn) {
	type endpoint interface{ AddrPort() netip.AddrPort }
	plain := func(a net.Addr) netip.AddrPort {
		at := a.(endpoint).AddrPort()
		return netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	}

	t := tuple{model.TCP, plain(c.LocalAddr()), plain(c.RemoteAddr())}
	if _, ok := c.(*net.UDPConn); ok {
		t.protocol = model.UDP
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if p.sockets == nil {
		p.sockets = map[tuple]socket{}
	}

	p.sockets[t] = c.(socket)
	if len(p.sockets) > 2*p.open+64 {
		maps.DeleteFunc(p.sockets, func(_ tuple, s socket) bool { return !control(s, func(int) {}) })
		p.open = len(p.sockets)
	}
}

// control calls f with the descriptor of a socket. It returns false if the socket is closed.
func control(s socket, f func(fd int)) bool {
	raw, err := s.SyscallConn()
	return err == nil && raw.Control(func(fd uintptr) { f(int(fd)) }) == nil
}

// socketOf returns nil unless the proxy has this connection open.
func (p *ProxyConnTracker) socketOf(t tuple) socket {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.sockets[t]; s != nil && control(s, func(int) {}) {
		return s
	}
	return nil
}

// hangUp ends a connection. For the proxy, it looks as if the backend had done so.
func hangUp(s socket) {
	if _, ok := s.(*net.UDPConn); ok {
		s.Close()
	}
	control(s, func(fd int) { _ = unix.Shutdown(fd, unix.SHUT_RDWR) }) // it fails if the connection has just ended
}
