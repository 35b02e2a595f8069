// Package http2 is minato's own HTTP/2 server (RFC 9113). golang.org/x/net parses frames and compresses headers; this
// package implements streams, flow control and limits.
//
// One goroutine reads each connection. Each request runs in another goroutine, which also writes its response to the
// socket together with any frames that other streams have queued. One mutex guards a connection and all its streams,
// and is released during every wait.
//
// The files, in reading order:
//
//	conn.go     a connection's lifecycle, from the preface to GOAWAY
//	receive.go  handles each frame type; limits.go defines how much a client may send
//	request.go  validates a header block from decoder.go and turns it into a request
//	stream.go   a request's lifecycle, in a goroutine from workers.go
//	upload.go   buffers the request body
//	respond.go  sends the response when flow.go allows it; encoder.go compresses its header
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

// Server serves HTTP/2 client connections. Its fields must not change after the first call to Serve.
type Server struct {
	Handler           message.Handler
	ReadHeaderTimeout time.Duration // for the preface, and for each header block
	WriteTimeout      time.Duration // how long a client may take to accept the next block of a response
	IdleTimeout       time.Duration // how long a connection may stay open without a request
	Window            connlimit.FlowControlWindow
	Log               *slog.Logger

	Rejections *message.RejectionCounter // may be nil

	conns   wire.ConnTracker
	workers workerPool
}

// Serve takes over a connection and returns immediately. It calls onClosed once the connection is closed and all its
// requests have finished. Closing the socket cancels the requests.
func (s *Server) Serve(socket net.Conn, info *message.Conn, onClosed func()) {
	c := newConn(s, socket, info)
	s.conns.Add(c)
	if s.conns.Closing() {
		c.CloseWhenIdle(true)
	}
	// Use a new goroutine with a small stack. The caller's stack has grown during the TLS handshake.
	go func() {
		defer onClosed()
		defer s.conns.Remove(c)
		err := c.readLoop()
		c.close(err)
	}()
}

// Shutdown sends GOAWAY to each client after its next request. Clients that send no request get it after linger or
// firstRequestTimeout; see wire.ConnTracker.Shutdown.
func (s *Server) Shutdown(ctx context.Context, linger, firstRequestTimeout time.Duration) {
	s.workers.stop()
	s.conns.Shutdown(ctx, linger, firstRequestTimeout)
}

// logPanic recovers from a panic and logs it. It must be deferred directly.
func (s *Server) logPanic() {
	if p := recover(); p != nil {
		s.Log.Error("ingress: a request has caused a panic", "error", p, "stack", string(debug.Stack()))
	}
}
