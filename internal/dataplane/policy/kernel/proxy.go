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

// proxyMark is the socket mark that identifies the Ingress proxy's connections. It uses only the bits in proxyMarkMask,
// because the Service rules use higher bits.
const (
	proxyMark     = 0x00b7
	proxyMarkMask = 0x3fff
)

// ProxyConnTracker dials backends for the Ingress proxies and tracks those connections. Without tracking, a connection
// opened before the first policy would look like any other connection from its node. The zero value is ready to use.
type ProxyConnTracker struct {
	mu                    sync.Mutex
	sockets               map[connKey]socket
	socketCountAfterPrune int // len(sockets) after closed sockets were last removed
}

type connKey struct {
	protocol model.Protocol
	from, to netip.AddrPort
}

type socket interface {
	net.Conn
	syscall.Conn
}

// Dialer returns the dial function for the proxy in network namespace ns. It connects to an IP address over TCP or UDP.
func (p *ProxyConnTracker) Dialer(ns netns.NS) func(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Control: setProxyMark}
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		var c net.Conn
		err := ns.Do(func() (err error) {
			c, err = dialer.DialContext(ctx, network, address)
			return err
		})
		if err != nil {
			return nil, err
		}

		p.trackConn(c)
		return c, nil
	}
}

// setProxyMark is a net.Dialer.Control function that sets proxyMark on the socket.
func setProxyMark(_, _ string, c syscall.RawConn) error {
	var markErr error
	controlErr := c.Control(func(fd uintptr) {
		markErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, proxyMark)
	})
	return errors.Join(controlErr, markErr)
}

// trackConn records a new connection. Whenever the number of entries has roughly doubled, it removes closed sockets.
func (p *ProxyConnTracker) trackConn(c net.Conn) {
	// Both *net.TCPAddr and *net.UDPAddr implement endpoint. Addresses are unmapped to match those in conntrack.
	type endpoint interface{ AddrPort() netip.AddrPort }
	toAddrPort := func(a net.Addr) netip.AddrPort {
		addrPort := a.(endpoint).AddrPort()
		return netip.AddrPortFrom(addrPort.Addr().Unmap(), addrPort.Port())
	}

	key := connKey{protocol: model.TCP, from: toAddrPort(c.LocalAddr()), to: toAddrPort(c.RemoteAddr())}
	if _, ok := c.(*net.UDPConn); ok {
		key.protocol = model.UDP
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	if p.sockets == nil {
		p.sockets = map[connKey]socket{}
	}

	p.sockets[key] = c.(socket)
	if len(p.sockets) > 2*p.socketCountAfterPrune+64 {
		maps.DeleteFunc(p.sockets, func(_ connKey, s socket) bool { return !isOpen(s) })
		p.socketCountAfterPrune = len(p.sockets)
	}
}

// withFD calls f with the descriptor of a socket. It returns false if the socket is closed.
func withFD(s socket, f func(fd int)) bool {
	raw, err := s.SyscallConn()
	if err != nil {
		return false
	}
	err = raw.Control(func(fd uintptr) { f(int(fd)) })
	return err == nil
}

func isOpen(s socket) bool {
	return withFD(s, func(int) {})
}

// lookupSocket returns the proxy's socket for a connection, or nil if the proxy does not have it open.
func (p *ProxyConnTracker) lookupSocket(key connKey) socket {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.sockets[key]; s != nil && isOpen(s) {
		return s
	}
	return nil
}

// shutdownSocket terminates a proxy connection. To the proxy, it looks as if the backend had closed it.
func shutdownSocket(s socket) {
	if _, ok := s.(*net.UDPConn); ok {
		s.Close() // shutdown(2) alone does not end a UDP socket
	}
	withFD(s, func(fd int) { _ = unix.Shutdown(fd, unix.SHUT_RDWR) }) // fails only if the socket is already closed
}
