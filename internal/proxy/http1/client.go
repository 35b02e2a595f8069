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

// NewClient returns a Client that keeps idle connections open for idleTimeout.
func NewClient(dial message.DialFunc, idleTimeout time.Duration) *Client {
	return &Client{dial: dial, idle: idleConnPool{idleTimeout: idleTimeout}}
}

// CloseIdle implements message.Transport.
func (c *Client) CloseIdle() { c.idle.closeAll() }

// roundTrip holds the state and buffers of one request to a backend. It is also the Stream of the response body.
type roundTrip struct {
	client           *Client
	conn             *backendConn // nil once the response has been read
	upload           *upload      // nil unless the request has a Stream
	connReusable     bool         // the connection may be kept after the response
	sawMalformedLine bool
	encodedRequest   []byte // the encoded request, except for a streamed body
	in               *bufio.Reader
	head             headBuffer
	bodyReader
	peekBuf [1]byte
}

var roundTripPool = sync.Pool{New: func() any { return &roundTrip{in: bufio.NewReaderSize(nil, smallBlockSize)} }}

// RoundTrip implements message.Transport. A backend may close an idle connection just as a request is sent on it. If
// the request is replayable, RoundTrip then retries once on a new connection.
func (c *Client) RoundTrip(ctx context.Context, req *message.Request, res *message.Response) (err error) {
	x := roundTripPool.Get().(*roundTrip)
	x.client = c
	x.sawMalformedLine = false

	x.encodedRequest, err = appendRequest(x.encodedRequest, req)
	if err == nil {
		idleConn := c.idle.get(x.peekBuf[:])
		err = x.sendRequest(ctx, req, idleConn)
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

// sendRequest writes the request and waits for the first byte of the response. It uses idleConn, or dials if that is
// nil. If idleConn turns out to be broken, it resends a replayable request on a new connection.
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
	plaintext := x.conn.Conn == net.Conn(x.conn.socket)
	if req.Body.Stream == nil && plaintext && idleConn != nil {
		x.conn.socket.WriteOnNextRead(x.encodedRequest) // the Peek below sends the request, which saves a system call
	} else {
		_, err = x.conn.Write(x.encodedRequest)
		if err == nil && req.Body.Stream != nil {
			x.upload = startUpload(x.conn, req.Body)
		}
	}
	if err == nil {
		_, err = x.in.Peek(1)
	}

	idleConnBroken := err != nil && idleConn != nil && !wire.IsTimeout(err)
	if idleConnBroken && req.IsReplayable() && ctx.Err() == nil {
		x.releaseConn(false)
		x.upload = nil
		return x.sendRequest(ctx, req, nil)
	}
	return x.upload.preferUploadError(err) // works on a nil upload too
}

var errUnsafeRequestLine = errors.New("the request line or the host has spaces or control characters")

// appendRequest appends the encoded request to b, except for a streamed body. It validates the request again, because a
// route's configuration can rewrite any part of it with client input.
func appendRequest(b []byte, r *message.Request) ([]byte, error) {
	validTarget := r.Path != "" && isVisibleText(r.Path) && isVisibleText(r.Query)
	if !isToken(r.Method) || !validTarget || !httpguts.ValidHostHeader(r.Host) {
		return b, errUnsafeRequestLine
	}

	b = append(b, r.Method...)
	b = append(b, ' ')
	b = append(b, r.Path...)
	b = append(b, r.Query...)
	b = append(b, " HTTP/1.1\r\n"...)

	b = appendField(b, "Host", r.Host)
	for _, f := range r.Header {
		if !isToken(f.Name) || !isValidFieldValue(f.Value) {
			return b, fmt.Errorf("header %q has control characters", f.Name)
		}
		if !message.IsFramingHeader(f.Name) && !f.Is("Host") {
			b = appendField(b, f.Name, f.Value)
		}
	}

	if r.Upgrade != "" {
		b = appendField(b, "Connection", "Upgrade")
		b = appendField(b, "Upgrade", r.Upgrade)
	} else if r.CloseConn {
		b = appendField(b, "Connection", "close")
	}

	// POST, PUT and PATCH normally have a body, so they get a Content-Length even if it is 0.
	switch m := r.Method; {
	case r.Body.Length == message.UnknownLength:
		b = append(b, "Transfer-Encoding: chunked\r\n"...)
	case r.Body.Length > 0, m == http.MethodPost, m == http.MethodPut, m == http.MethodPatch:
		b = appendContentLength(b, r.Body.Length)
	}

	b = append(b, "\r\n"...)
	return append(b, r.Body.Bytes...), nil
}

// releaseConn returns the connection to the idle pool if the request and response are both complete and nothing else
// has arrived. Otherwise it closes the connection.
func (x *roundTrip) releaseConn(bodyComplete bool) {
	c := x.conn
	if c == nil {
		return
	}

	stillOpen := c.socket.UnwatchContext()
	responseClean := bodyComplete && x.connReusable && x.in.Buffered() == 0
	keep := stillOpen && responseClean && x.upload.awaitFullySent()

	x.conn = nil
	if keep {
		x.client.idle.put(c)
	} else {
		c.socket.Close()
	}
}

// Close releases the roundTrip for reuse. It closes the connection unless the response was read completely.
func (x *roundTrip) Close() error {
	if x.client == nil { // already closed; pooling x twice would hand it to two requests
		return nil
	}

	x.releaseConn(false)
	x.head.reset(0)
	x.in.Reset(nil)
	x.client = nil
	x.upload = nil
	x.encodedRequest = x.encodedRequest[:0]
	if cap(x.encodedRequest) > blockSize {
		x.encodedRequest = nil
	}

	roundTripPool.Put(x)
	return nil
}
