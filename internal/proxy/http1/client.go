package http1

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"golang.org/x/net/http/httpguts"

	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// Client is a message.Transport for one backend that speaks HTTP/1.1.
type Client struct {
	dial message.DialFunc
	idle idleConnPool
}

// NewClient returns a Client that keeps a connection for the time idle after a response.
func NewClient(dial message.DialFunc, idleTimeout time.Duration) *Client {
	return &Client{dial: dial, idle: idleConnPool{idleTimeout: idleTimeout}}
}

// CloseIdle is for message.Transport.
func (c *Client) CloseIdle() { c.idle.closeAll() }

// roundTrip has the memory for one request to a backend. It is also the Stream of the response.
type roundTrip struct {
	client           *Client
	conn             *backendConn // nil once the response has been read
	upload           *upload      // nil unless the request has a Stream
	reusable         bool         // the connection may be kept after the response
	sawMalformedLine bool         // the response had a malformed line
	out              []byte       // the request, as far as it is in memory
	in               *bufio.Reader
	head             headBuffer
	bodyReader
	scratch [1]byte
}

var roundTripPool = sync.Pool{New: func() any { return &roundTrip{in: bufio.NewReaderSize(nil, smallBlockSize)} }}

// RoundTrip is for message.Transport. A backend may close a kept connection just when a request is sent over it. If the
// request is repeatable, RoundTrip then sends it once more, over a new connection.
func (c *Client) RoundTrip(ctx context.Context, req *message.Request, res *message.Response) (err error) {
	x := roundTripPool.Get().(*roundTrip)
	x.client = c
	x.sawMalformedLine = false
	if x.out, err = appendRequest(x.out, req); err == nil {
		err = x.sendRequest(ctx, req, c.idle.get(x.scratch[:]))
	}
	if err == nil {
		err = x.readResponse(req, res)
	}
	if err != nil {
		*res = message.Response{Header: res.Header.Reset()}
		x.Close()
	}
	return err
}

// sendRequest writes the request, and waits until the response begins. kept may be nil.
func (x *roundTrip) sendRequest(ctx context.Context, req *message.Request, idleConn *backendConn) error {
	x.conn = idleConn
	if idleConn == nil {
		top, socket, err := x.client.dial(ctx)
		if err != nil {
			return err
		}
		x.conn = &backendConn{Conn: top, socket: socket}
	}

	x.conn.socket.WatchContext(ctx)
	x.in.Reset(x.conn.Conn)
	var err error
	if req.Body.Stream == nil && x.conn.Conn == net.Conn(x.conn.socket) && idleConn != nil {
		x.conn.socket.WriteOnNextRead(x.out)
	} else if _, err = x.conn.Write(x.out); err == nil && req.Body.Stream != nil {
		x.upload = startUpload(x.conn, req.Body)
	}

	if err == nil {
		_, err = x.in.Peek(1)
	}

	if err != nil && idleConn != nil && req.IsReplayable() && !wire.IsTimeout(err) && ctx.Err() == nil {
		x.releaseConn(false)
		x.upload = nil
		return x.sendRequest(ctx, req, nil)
	}
	return x.upload.rootCause(err)
}

var errUnsafeRequestLine = errors.New("the request line or the host has spaces or control characters")

// appendRequest writes all of a request but its Stream. A policy can make the parts from anything that a client has
// sent, so they are checked again.
func appendRequest(b []byte, r *message.Request) ([]byte, error) {
	if !isToken(r.Method) || r.Path == "" || !isVisibleText(r.Path) || !isVisibleText(r.Query) || !httpguts.ValidHostHeader(r.Host) {
		return b, errUnsafeRequestLine
	}

	b = append(append(b, r.Method...), ' ')
	b = append(append(b, r.Path...), r.Query...)
	b = appendField(append(b, " HTTP/1.1\r\n"...), "Host", r.Host)
	for _, f := range r.Header {
		if !isToken(f.Name) || !isFieldValue(f.Value) {
			return b, fmt.Errorf("header %q has control characters", f.Name)
		}
		if !message.IsFramingHeader(f.Name) && !f.Is("Host") {
			b = appendField(b, f.Name, f.Value)
		}
	}

	if r.Upgrade != "" {
		b = appendField(appendField(b, "Connection", "Upgrade"), "Upgrade", r.Upgrade)
	} else if r.CloseConn {
		b = appendField(b, "Connection", "close")
	}

	switch m := r.Method; {
	case r.Body.Length == message.UnknownLength:
		b = append(b, "Transfer-Encoding: chunked\r\n"...)
	case r.Body.Length > 0, m == http.MethodPost, m == http.MethodPut, m == http.MethodPatch:
		b = appendContentLength(b, r.Body.Length)
	}
	return append(append(b, "\r\n"...), r.Body.Bytes...), nil
}

// releaseConn keeps the connection if its next bytes belong to the next response, and closes it otherwise.
func (x *roundTrip) releaseConn(bodyComplete bool) {
	c := x.conn
	if c == nil {
		return
	}
	keep := c.socket.UnwatchContext() && bodyComplete && x.reusable && x.in.Buffered() == 0 && x.upload.awaitSuccess()
	x.conn = nil
	if keep {
		x.client.idle.put(c)
	} else {
		c.socket.Close()
	}
}

// Close ends the connection unless the response was read to its end.
func (x *roundTrip) Close() error {
	if x.client == nil { // or two requests would get the same call
		return nil
	}

	x.releaseConn(false)
	x.head.reset(0)
	x.in.Reset(nil)
	x.client = nil
	x.upload = nil
	x.out = x.out[:0]
	if cap(x.out) > blockSize {
		x.out = nil
	}

	roundTripPool.Put(x)
	return nil
}
