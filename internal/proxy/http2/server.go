// Package http2 is minato's own engine for the clients of HTTP/2 (RFC 9113). golang.org/x/net parses the frames and
// compresses the headers. This package has the streams, flow control and the limits.
//
// One goroutine reads a connection. Each request has another one, which also writes the response to the socket,
// together with the frames that other streams have ready. One mutex guards a connection and all its streams, and is
// released for every wait.
//
// The files, in reading order:
//
//	conn.go     a connection, from its preface to GOAWAY
//	receive.go  the effect of each frame; limits.go says how much a client may send
//	request.go  makes a request of a header block from decoder.go, or refuses it
//	stream.go   a request from its start to its end, in a goroutine from workers.go
//	upload.go   the body of a request
//	respond.go  sends the response, when flow.go allows it; encoder.go compresses its header
//	output.go   writes the frames to the socket
package http2

import (
	"context"
	"log/slog"
	"net"
	"runtime/debug"
	"time"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
	"minato/internal/sys/connlimit"
)

// Server serves the connections of clients. Its fields must not change after the first call.
type Server struct {
	Handler           message.Handler
	ReadHeaderTimeout time.Duration // for the preface, and for each header block
	WriteTimeout      time.Duration // in which a stream must take the next block of its response
	IdleTimeout       time.Duration // without a request
	Window            connlimit.FlowControlWindow
	Log               *slog.Logger

	Rejections *message.RejectionCounter // may be nil

	conns   wire.ConnTracker
	workers workerPool
}

// Serve takes over a connection, and returns at once. It calls ended when the connection is closed and no request is
// left. Closing the socket cancels the requests.
func (s *Server) Serve(socket net.Conn, info *message.Conn, onClosed func()) {
	c := newConn(s, socket, info)
	s.conns.Add(c)
	if s.conns.Closing() {
		c.CloseWhenIdle(true)
	}
	go func() { // the caller's stack has grown in the handshake of TLS
		defer onClosed()
		defer s.conns.Remove(c)
		c.close(c.readLoop())
	}()
}

// Shutdown tells each client to leave: after its next request, or else as wire.ConnTracker.Shutdown says.
func (s *Server) Shutdown(ctx context.Context, linger, firstRequestTimeout time.Duration) {
	s.workers.stop()
	s.conns.Shutdown(ctx, linger, firstRequestTimeout)
}

// logPanic must be deferred.
func (s *Server) logPanic() {
	if p := recover(); p != nil {
		s.Log.Error("ingress: a request has caused a panic", "error", p, "stack", string(debug.Stack()))
	}
}
