package localhost

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
)

// tcpConn is a net.TCPConn, or the wrapper that a counting listener returns.
type tcpConn interface {
	net.Conn
	CloseWrite() error
	SetLinger(seconds int) error
}

// accept serves the connections of a listener until it is closed.
func (s *Server) accept(l net.Listener, r *route) {
	for {
		c, err := l.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			if !s.pause(r.at.AddrPort, err) {
				return
			}
		default:
			s.work.Go(func() { s.pass(c.(tcpConn), r) })
		}
	}
}

// pass connects a client to the target of a route.
func (s *Server) pass(client tcpConn, r *route) {
	defer client.Close()
	defer context.AfterFunc(s.ctx, func() { client.Close() })()
	to, ok := r.target()
	if !ok {
		_ = client.SetLinger(0)
		return
	}
	c, err := s.cfg.Netns.DialContext(s.ctx, "tcp", to.String())
	if err != nil {
		_ = client.SetLinger(0) // reset the connection, because the node refused it
		return
	}
	server := c.(*net.TCPConn)
	defer server.Close()
	defer context.AfterFunc(s.ctx, func() { server.Close() })()
	var both sync.WaitGroup
	both.Go(func() { copyTo(server, client) })
	both.Go(func() { copyTo(client, server) })
	both.Wait()
}

// copyTo copies one direction. An error closes both connections, so that neither side waits for the other.
func copyTo(to, from tcpConn) {
	if _, err := io.Copy(to, from); err != nil {
		_ = to.SetLinger(0)
		to.Close()
		from.Close()
		return
	}
	_ = to.CloseWrite()
}
