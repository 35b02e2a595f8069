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
	baseURL   string          // the beginning of a URL
}

// NewClient returns a Client that keeps a connection for the time idle after a response. The backend has the time
// silence to begin a response.
func NewClient(dial message.DialFunc, protocol model.UpstreamProtocol, responseHeaderTimeout, idleTimeout time.Duration) *Client {
	c := &Client{baseURL: "http://backend"}
	if protocol.UsesTLS() {
		c.baseURL = "https://backend"
	}
	if protocol.UsesHTTP2() {
		c.pool = newConnPool(dial, idleTimeout)
		return c
	}

	connect := func(ctx context.Context, _, _ string) (net.Conn, error) {
		top, socket, err := dial(ctx)
		if err == nil {
			// If a kept connection ends by its silence, a Transport sends the request again. So its own timeout comes first.
			socket.ReadTimeout += socket.ReadTimeout / 8
		}
		return top, err
	}

	c.transport = newTransport(idleTimeout)
	c.transport.Protocols.SetHTTP1(true)
	c.transport.DialContext = connect
	c.transport.DialTLSContext = connect
	c.transport.ResponseHeaderTimeout = responseHeaderTimeout
	return c
}

// newTransport returns the settings for backends, still without a protocol and a dialer.
func newTransport(idleTimeout time.Duration) *http.Transport {
	return &http.Transport{
		Protocols:              new(http.Protocols),
		DisableCompression:     true,
		MaxIdleConnsPerHost:    message.MaxIdleConns,
		IdleConnTimeout:        idleTimeout,
		MaxResponseHeaderBytes: message.MaxResponseHead,
		WriteBufferSize:        8 << 10,
		ReadBufferSize:         8 << 10,
		HTTP2:                  &http.HTTP2Config{MaxReceiveBufferPerStream: message.BackendWindowSize},
	}
}

// CloseIdle is for message.Transport.
func (c *Client) CloseIdle() {
	if c.pool != nil {
		c.pool.closeIdle()
	} else {
		c.transport.CloseIdleConnections()
	}
}

// RoundTrip is for message.Transport.
func (c *Client) RoundTrip(ctx context.Context, req *message.Request, res *message.Response) error {
	switch {
	case c.pool != nil:
		return c.sendUntilProcessed(ctx, req, res)
	case req.Body.IsBuffered():
		return c.sendOnce(ctx, c.transport, req, nil, res)
	}
	return c.sendOnce(ctx, c.transport, req, req.Body.Stream, res)
}

// sendOnce makes one attempt. arriving is nil if the proxy has the whole body.
func (c *Client) sendOnce(ctx context.Context, transport http.RoundTripper, req *message.Request, streamedBody io.ReadCloser,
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
	if httpRes.StatusCode == http.StatusSwitchingProtocols {
		switched, ok := httpRes.Body.(io.ReadWriter)
		if !ok || !res.AcceptUpgrade(req) {
			res.Body.Close()
			*res = message.Response{Header: res.Header.Reset()}
			return message.ErrUnexpectedUpgrade
		}
		res.Tunnel = tunnelConn{conn, switched}
	}

	res.Header.DelHopByHop()
	for name := range httpRes.Trailer { // net/http has taken the announcement out
		res.Header.Add("Trailer", name)
	}
	return nil
}

// callState is what the goroutines of a Transport share with that of a request. It is also the Stream of the request.
type callState struct {
	body io.ReadCloser // nil unless it is still arriving

	mu               sync.Mutex
	interimWriter    message.InterimWriter // nil once the response has come
	interimCount     int                   // how many responses with a status 1xx have come
	interimDone      chan struct{}         // closed when the client has taken them; nil if there were none
	conn             net.Conn
	pausedConn       *wire.BackendConn // whose silence does not count, because it waits for the body
	bodyWasRead      bool              // the body has been touched
	bodyClosed       bool
	responseReceived bool
}

// newHTTPRequest makes the request for net/http, with strings of its own: a Transport may use them after the response.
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
		out.Header["User-Agent"] = []string{""} // or it sends its own
	}
	if req.Upgrade != "" {
		out.Header["Connection"], out.Header["Upgrade"] = []string{"Upgrade"}, []string{strings.Clone(req.Upgrade)}
		fixWebSocketHeaderCase(out.Header)
	}

	markReplayable(out.Header, req.IsReplayable())
	if c.body != nil {
		out.Body = c
	} else if stored, ok := req.Body.Stream.(message.BufferedStream); ok {
		out.GetBody = func() (io.ReadCloser, error) { return stored.Reopen(), nil }
		out.Body = stored.Reopen()
	} else if content := bytes.Clone(req.Body.Bytes); len(content) > 0 {
		out.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(content)), nil }
		out.Body, _ = out.GetBody()
	}

	return out.WithContext(httptrace.WithClientTrace(ctx,
		&httptrace.ClientTrace{GotConn: c.onGotConn, Got1xxResponse: c.onInterimResponse})), nil
}

func (c *callState) onGotConn(got httptrace.GotConnInfo) {
	c.mu.Lock()
	defer c.mu.Unlock()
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

// onInterimResponse does not wait for the client, because in HTTP/2 its goroutine reads the responses of other clients too.
func (c *callState) onInterimResponse(status int, h textproto.MIMEHeader) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.interimCount++
	if c.interimCount > message.MaxInterimResponses {
		return message.ErrTooManyInterim
	}
	if status == http.StatusSwitchingProtocols { // only HTTP/2 reports it here, and has no upgrades
		return message.ErrUnexpectedUpgrade
	}
	if c.interimWriter == nil || status == http.StatusContinue { // the client's engine sends its own 100
		return nil
	}

	fields := appendHeader(nil, http.Header(h))
	fields.DelHopByHop()
	writer := c.interimWriter
	previous := c.interimDone
	done := make(chan struct{})
	c.interimDone = done
	go func() {
		defer close(done)
		if previous != nil {
			<-previous
		}
		writer.WriteInterim(status, fields)
	}()
	return nil
}

// finishRoundTrip ends the wait for the response, and returns the connection that was used.
func (c *callState) finishRoundTrip() net.Conn {
	c.mu.Lock()
	c.resumeReadTimeout()
	c.interimWriter = nil
	c.responseReceived = true
	conn := c.conn
	interimDone := c.interimDone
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

// Close leaves a body that was not touched as it is, so that another backend can get it.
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

// responseBody is the Stream of a response.
type responseBody struct {
	response    *http.Response
	readStarted bool
	bytesRead   int64
}

func (b *responseBody) Read(p []byte) (int, error) {
	n, err := b.response.Body.Read(p)
	b.readStarted = true
	b.bytesRead = b.bytesRead + int64(n)
	return n, err
}

// Ready guesses, because net/http does not tell: the first bytes of a body with a length mostly come with the header.
func (b *responseBody) Ready() bool {
	return (b.response.ContentLength >= 0 && !b.readStarted) || b.bytesRead == b.response.ContentLength
}

func (b *responseBody) Trailer() message.Header { return appendHeader(nil, b.response.Trailer) }
func (b *responseBody) Close() error            { return b.response.Body.Close() }

// tunnelConn is a connection whose first bytes net/http has read already.
type tunnelConn struct {
	net.Conn
	reader io.Reader
}

func (t tunnelConn) Read(p []byte) (int, error) { return t.reader.Read(p) }
func (t tunnelConn) CloseWrite() error          { return wire.CloseWrite(t.Conn) }
