package nethttp

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"strings"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/proxy/wire"
)

// Client is a message.Transport for one backend.
type Client struct {
	transport *http.Transport // for HTTP/1.1; otherwise nil
	pool      *connPool       // for HTTP/2; otherwise nil
	baseURL   string          // scheme and placeholder host of request URLs
}

// NewClient returns a Client that keeps idle connections open for idleTimeout. An HTTP/1.1 backend must start its
// response within responseHeaderTimeout.
func NewClient(
	dial message.DialFunc, protocol model.UpstreamProtocol, responseHeaderTimeout, idleTimeout time.Duration,
) *Client {
	c := &Client{baseURL: "http://backend"}
	if protocol.UsesTLS() {
		c.baseURL = "https://backend"
	}
	if protocol.UsesHTTP2() {
		c.pool = newConnPool(dial, idleTimeout)
		return c
	}

	connect := func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, socket, err := dial(ctx)
		if err == nil {
			// Make the socket's read timeout longer than ResponseHeaderTimeout. If the socket timed out first on a reused
			// connection, http.Transport would send the request again.
			socket.ReadTimeout += socket.ReadTimeout / 8
		}
		return conn, err
	}

	c.transport = newTransport(idleTimeout)
	c.transport.Protocols.SetHTTP1(true)
	c.transport.DialContext = connect
	c.transport.DialTLSContext = connect
	c.transport.ResponseHeaderTimeout = responseHeaderTimeout
	return c
}

// newTransport returns an http.Transport with the common settings for backends. The caller sets protocol and dialer.
func newTransport(idleTimeout time.Duration) *http.Transport {
	return &http.Transport{
		Protocols:              new(http.Protocols),
		DisableCompression:     true,
		MaxIdleConnsPerHost:    message.MaxIdleConns,
		IdleConnTimeout:        idleTimeout,
		MaxResponseHeaderBytes: message.MaxResponseHeaderBytes,
		WriteBufferSize:        8 << 10,
		ReadBufferSize:         8 << 10,
		HTTP2:                  &http.HTTP2Config{MaxReceiveBufferPerStream: message.BackendWindowSize},
	}
}

// CloseIdle implements message.Transport.
func (c *Client) CloseIdle() {
	if c.pool != nil {
		c.pool.closeIdle()
	} else {
		c.transport.CloseIdleConnections()
	}
}

// RoundTrip implements message.Transport.
func (c *Client) RoundTrip(ctx context.Context, req *message.Request, res *message.Response) error {
	switch {
	case c.pool != nil:
		return c.sendUntilProcessed(ctx, req, res)
	case req.Body.IsBuffered():
		return c.sendOnce(ctx, c.transport, req, nil, res)
	}
	return c.sendOnce(ctx, c.transport, req, req.Body.Stream, res)
}

// sendOnce makes one attempt to send the request. streamedBody is nil if the request body is buffered.
func (c *Client) sendOnce(ctx context.Context, transport http.RoundTripper, req *message.Request,
	streamedBody io.ReadCloser,
	res *message.Response) error {
	state := &callState{interimWriter: req.InterimWriter, body: streamedBody}
	httpReq, err := state.newHTTPRequest(ctx, c.baseURL, req)
	if err != nil {
		return err
	}

	httpRes, err := transport.RoundTrip(httpReq)
	conn := state.finishRoundTrip()
	if err != nil {
		return err
	}

	*res = message.Response{
		Status: httpRes.StatusCode,
		Header: appendHeader(res.Header, httpRes.Header),
		Body:   message.Body{Length: httpRes.ContentLength, Stream: &responseBody{response: httpRes}},
	}
	// After a 101 response, net/http returns the upgraded connection as the body. Use it only if the client has asked for
	// this upgrade.
	if httpRes.StatusCode == http.StatusSwitchingProtocols {
		switched, ok := httpRes.Body.(io.ReadWriter)
		if !ok || !res.AcceptUpgrade(req) {
			res.Body.Close()
			*res = message.Response{Header: res.Header.Reset()}
			return message.ErrUnexpectedUpgrade
		}
		res.Tunnel = tunnelConn{Conn: conn, reader: switched}
	}

	res.Header.DelHopByHop()
	for name := range httpRes.Trailer { // net/http has removed the Trailer header
		res.Header.Add("Trailer", name)
	}
	return nil
}

// callState is the state that a request shares with the goroutines of the http.Transport. It also wraps a streamed
// request body.
type callState struct {
	body io.ReadCloser // nil if the request body is buffered

	mu               sync.Mutex
	interimWriter    message.InterimWriter // nil once the final response has arrived
	interimCount     int                   // number of 1xx responses received
	interimForwarded chan struct{}         // closed once all 1xx responses are forwarded; nil if there were none
	conn             net.Conn
	pausedConn       *wire.BackendConn // connection whose read timeout is paused during the upload
	bodyWasRead      bool
	bodyClosed       bool
	responseReceived bool
}

// newHTTPRequest converts req to an http.Request. It copies all strings, because the http.Transport may use them after
// the response.
func (c *callState) newHTTPRequest(ctx context.Context, baseURL string, req *message.Request) (*http.Request, error) {
	u, err := url.Parse(baseURL + req.Path)
	if err != nil {
		return nil, err
	}

	query, hasQuery := strings.CutPrefix(req.Query, "?")
	u.RawQuery = strings.Clone(query)
	u.ForceQuery = hasQuery
	out := &http.Request{
		Method:        strings.Clone(req.Method),
		URL:           u,
		Host:          strings.Clone(req.Host),
		Header:        make(http.Header, len(req.Header)+1),
		ContentLength: req.Body.Length,
		Close:         req.CloseConn && req.Upgrade == "",
	}

	copyHeader(out.Header, req.Header)
	if out.Header["User-Agent"] == nil {
		out.Header["User-Agent"] = []string{""} // suppress the default User-Agent
	}
	if req.Upgrade != "" {
		out.Header["Connection"] = []string{"Upgrade"}
		out.Header["Upgrade"] = []string{strings.Clone(req.Upgrade)}
		fixWebSocketHeaderCase(out.Header)
	}

	markReplayable(out.Header, req.IsReplayable())
	// The body is a stream from the client, a stored body, or bytes in memory. GetBody lets net/http resend the last two.
	if c.body != nil {
		out.Body = c
	} else if stored, ok := req.Body.Stream.(message.BufferedStream); ok {
		out.GetBody = func() (io.ReadCloser, error) { return stored.Reopen(), nil }
		out.Body = stored.Reopen()
	} else if content := bytes.Clone(req.Body.Bytes); len(content) > 0 {
		out.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(content)), nil }
		out.Body, _ = out.GetBody()
	}

	trace := &httptrace.ClientTrace{GotConn: c.onGotConn, Got1xxResponse: c.onInterimResponse}
	return out.WithContext(httptrace.WithClientTrace(ctx, trace)), nil
}

// onGotConn records the connection used for the request, and pauses its read timeout while a streamed body is uploaded.
func (c *callState) onGotConn(got httptrace.GotConnInfo) {
	c.mu.Lock()
	defer c.mu.Unlock()

	// net/http calls this again if it retries on another connection, so undo the pause on the previous one.
	c.resumeReadTimeout()
	c.conn = got.Conn

	underlying := got.Conn
	if tlsConn, ok := underlying.(*tls.Conn); ok {
		underlying = tlsConn.NetConn()
	}
	if socket, ok := underlying.(*wire.BackendConn); ok && c.body != nil && !c.responseReceived {
		socket.PauseReadTimeout()
		c.pausedConn = socket
	}
}

func (c *callState) resumeReadTimeout() {
	if c.pausedConn != nil {
		c.pausedConn.ResumeReadTimeout()
		c.pausedConn = nil
	}
}

// onInterimResponse forwards a 1xx response to the client, in order, from a new goroutine. It must not block, because
// with HTTP/2 the calling goroutine also reads the responses for other clients.
func (c *callState) onInterimResponse(status int, h textproto.MIMEHeader) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.interimCount++
	if c.interimCount > message.MaxInterimResponses {
		return message.ErrTooManyInterim
	}
	if status == http.StatusSwitchingProtocols { // happens only with HTTP/2, which has no upgrades
		return message.ErrUnexpectedUpgrade
	}
	if c.interimWriter == nil || status == http.StatusContinue { // the proxy sends its own "100 Continue"
		return nil
	}

	fields := appendHeader(nil, http.Header(h))
	fields.DelHopByHop()

	// Each goroutine waits for the previous one, which keeps the responses in order.
	writer := c.interimWriter
	previous := c.interimForwarded
	done := make(chan struct{})
	c.interimForwarded = done
	go func() {
		defer close(done)
		if previous != nil {
			<-previous
		}
		writer.WriteInterim(status, fields)
	}()
	return nil
}

// finishRoundTrip stops accepting 1xx responses, waits until earlier ones are forwarded, and returns the connection
// that was used.
func (c *callState) finishRoundTrip() net.Conn {
	c.mu.Lock()
	c.resumeReadTimeout()
	c.interimWriter = nil
	c.responseReceived = true
	conn := c.conn
	interimDone := c.interimForwarded
	c.mu.Unlock()

	if interimDone != nil {
		<-interimDone
	}
	return conn
}

func (c *callState) Read(p []byte) (int, error) {
	c.mu.Lock()
	closed := c.bodyClosed
	c.bodyWasRead = !closed
	c.mu.Unlock()
	if closed {
		return 0, http.ErrBodyReadAfterClose
	}
	return c.body.Read(p)
}

// Close closes the request body only if reading has begun, so that an unread body can be retried on another backend.
func (c *callState) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.resumeReadTimeout()
	c.bodyClosed = true
	if c.bodyWasRead {
		return c.body.Close()
	}
	return nil
}

// responseBody adapts the body of an http.Response to message.Stream.
type responseBody struct {
	response    *http.Response
	readStarted bool
	bytesRead   int64
}

func (b *responseBody) Read(p []byte) (int, error) {
	n, err := b.response.Body.Read(p)
	b.readStarted = true
	b.bytesRead += int64(n)
	return n, err
}

// Ready reports whether a Read would probably not block. It has to guess, because net/http does not expose its buffer.
// The first bytes of a body with a known length usually arrive with the header.
func (b *responseBody) Ready() bool {
	return (b.response.ContentLength >= 0 && !b.readStarted) || b.bytesRead == b.response.ContentLength
}

func (b *responseBody) Trailer() message.Header { return appendHeader(nil, b.response.Trailer) }
func (b *responseBody) Close() error            { return b.response.Body.Close() }

// tunnelConn is an upgraded backend connection. It reads through net/http, which may have buffered its first bytes.
type tunnelConn struct {
	net.Conn
	reader io.Reader
}

func (t tunnelConn) Read(p []byte) (int, error) { return t.reader.Read(p) }
func (t tunnelConn) CloseWrite() error          { return wire.CloseWrite(t.Conn) }
