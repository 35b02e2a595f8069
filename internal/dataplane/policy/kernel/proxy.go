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
	proxyMark     = 0x00b7
	proxyMarkMask = 0x3fff
)

// ProxyConnTracker makes the connections of the Ingress proxies to their backends. It remembers them, because those
// from before the first policy look like any connection of their node. The zero value is ready.
type ProxyConnTracker struct {
	mu              sync.Mutex
	sockets         map[connKey]socket
	openAtLastPrune int // sockets, when they were last counted
}

// connKey identifies a connection.
type connKey struct {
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
		p.trackConn(c)
		return c, nil
	}
}

func (p *ProxyConnTracker) trackConn(c net.Conn) {
	type endpoint interface{ AddrPort() netip.AddrPort }
	toAddrPort := func(a net.Addr) netip.AddrPort {
		addrPort := a.(endpoint).AddrPort()
		return netip.AddrPortFrom(addrPort.Addr().Unmap(), addrPort.Port())
	}

	key := connKey{model.TCP, toAddrPort(c.LocalAddr()), toAddrPort(c.RemoteAddr())}
	if _, ok := c.(*net.UDPConn); ok {
		key.protocol = model.UDP
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if p.sockets == nil {
		p.sockets = map[connKey]socket{}
	}

	p.sockets[key] = c.(socket)
	if len(p.sockets) > 2*p.openAtLastPrune+64 {
		maps.DeleteFunc(p.sockets, func(_ connKey, s socket) bool { return !withFD(s, func(int) {}) })
		p.openAtLastPrune = len(p.sockets)
	}
}

// withFD calls f with the descriptor of a socket. It returns false if the socket is closed.
func withFD(s socket, f func(fd int)) bool {
	raw, err := s.SyscallConn()
	return err == nil && raw.Control(func(fd uintptr) { f(int(fd)) }) == nil
}

// lookupSocket returns nil unless the proxy has this connection open.
func (p *ProxyConnTracker) lookupSocket(key connKey) socket {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.sockets[key]; s != nil && withFD(s, func(int) {}) {
		return s
	}
	return nil
}

// shutdownSocket ends a connection. For the proxy, it looks as if the backend had done so.
func shutdownSocket(s socket) {
	if _, ok := s.(*net.UDPConn); ok {
		s.Close()
	}
	withFD(s, func(fd int) { _ = unix.Shutdown(fd, unix.SHUT_RDWR) }) // it fails if the connection has just ended
}
