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
	http   *http.Transport // for HTTP/1.1; otherwise nil
	pool   *connPool       // for HTTP/2; otherwise nil
	server string          // the beginning of a URL
}

// NewClient returns a Client that keeps a connection for the time idle after a response. The backend has the time
// silence to begin a response.
func NewClient(dial message.DialFunc, protocol model.UpstreamProtocol, silence, idle time.Duration) *Client {
	c := &Client{server: "http://backend"}
	if protocol.UsesTLS() {
		c.server = "https://backend"
	}
	if protocol.UsesHTTP2() {
		c.pool = newConnPool(dial, idle)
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

	c.http = newTransport(idle)
	c.http.Protocols.SetHTTP1(true)
	c.http.DialContext = connect
	c.http.DialTLSContext = connect
	c.http.ResponseHeaderTimeout = silence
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
		c.http.CloseIdleConnections()
	}
}

// RoundTrip is for message.Transport.
func (c *Client) RoundTrip(ctx context.Context, req *message.Request, res *message.Response) error {
	switch {
	case c.pool != nil:
		return c.sendUntilProcessed(ctx, req, res)
	case req.Body.IsBuffered():
		return c.send(ctx, c.http, req, nil, res)
	}
	return c.send(ctx, c.http, req, req.Body.Stream, res)
}

// send makes one attempt. arriving is nil if the proxy has the whole body.
func (c *Client) send(ctx context.Context, by http.RoundTripper, req *message.Request, arriving io.ReadCloser,
	res *message.Response) error {
	call := &call{informer: req.InterimWriter, body: arriving}
	out, err := call.convert(ctx, c.server, req)
	if err != nil {
		return err
	}

	in, err := by.RoundTrip(out)
	conn := call.answered()
	if err != nil {
		return err
	}

	*res = message.Response{
		Status: in.StatusCode,
		Header: appendHeader(res.Header, in.Header),
		Body:   message.Body{Length: in.ContentLength, Stream: &responseBody{response: in}},
	}
	if in.StatusCode == http.StatusSwitchingProtocols {
		switched, ok := in.Body.(io.ReadWriter)
		if !ok || !res.AcceptUpgrade(req) {
			res.Body.Close()
			*res = message.Response{Header: res.Header.Reset()}
			return message.ErrUnexpectedUpgrade
		}
		res.Tunnel = tunnel{conn, switched}
	}

	res.Header.DelHopByHop()
	for name := range in.Trailer { // net/http has taken the announcement out
		res.Header.Add("Trailer", name)
	}
	return nil
}

// call is what the goroutines of a Transport share with that of a request. It is also the Stream of the request.
type call struct {
	body io.ReadCloser // nil unless it is still arriving

	mu       sync.Mutex
	informer message.InterimWriter // nil once the response has come
	interim  int                   // how many responses with a status 1xx have come
	informed chan struct{}         // closed when the client has taken them; nil if there were none
	conn     net.Conn
	paused   *wire.BackendConn // whose silence does not count, because it waits for the body
	reading  bool              // the body has been touched
	closed   bool
	done     bool
}

// convert makes the request for net/http, with strings of its own: a Transport may use them after the response.
func (c *call) convert(ctx context.Context, server string, req *message.Request) (*http.Request, error) {
	u, err := url.Parse(server + req.Path)
	if err != nil {
		return nil, err
	}

	query, has := strings.CutPrefix(req.Query, "?")
	u.RawQuery = strings.Clone(query)
	u.ForceQuery = has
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
		spellWebSocket(out.Header)
	}

	markRepeatable(out.Header, req.IsReplayable())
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
		&httptrace.ClientTrace{GotConn: c.connected, Got1xxResponse: c.inform})), nil
}

func (c *call) connected(got httptrace.GotConnInfo) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.resume()
	c.conn = got.Conn
	below := got.Conn
	if secure, ok := below.(*tls.Conn); ok {
		below = secure.NetConn()
	}
	if socket, ok := below.(*wire.BackendConn); ok && c.body != nil && !c.done {
		socket.PauseReadTimeout()
		c.paused = socket
	}
}

func (c *call) resume() {
	if c.paused != nil {
		c.paused.ResumeReadTimeout()
		c.paused = nil
	}
}

// inform does not wait for the client, because in HTTP/2 its goroutine reads the responses of other clients too.
func (c *call) inform(status int, h textproto.MIMEHeader) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.interim++
	if c.interim > message.MaxInterimResponses {
		return message.ErrTooManyInterim
	}
	if status == http.StatusSwitchingProtocols { // only HTTP/2 reports it here, and has no upgrades
		return message.ErrUnexpectedUpgrade
	}
	if c.informer == nil || status == http.StatusContinue { // the client's engine sends its own 100
		return nil
	}

	fields := appendHeader(nil, http.Header(h))
	fields.DelHopByHop()
	informer := c.informer
	previous := c.informed
	done := make(chan struct{})
	c.informed = done
	go func() {
		defer close(done)
		if previous != nil {
			<-previous
		}
		informer.WriteInterim(status, fields)
	}()
	return nil
}

// answered ends the wait for the response, and returns the connection that was used.
func (c *call) answered() net.Conn {
	c.mu.Lock()
	c.resume()
	c.informer = nil
	c.done = true
	conn := c.conn
	informed := c.informed
	c.mu.Unlock()
	if informed != nil {
		<-informed
	}
	return conn
}

func (c *call) Read(p []byte) (int, error) {
	c.mu.Lock()
	closed := c.closed
	c.reading = !closed
	c.mu.Unlock()
	if closed {
		return 0, http.ErrBodyReadAfterClose
	}
	return c.body.Read(p)
}

// Close leaves a body that was not touched as it is, so that another backend can get it.
func (c *call) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.resume()
	c.closed = true
	if c.reading {
		return c.body.Close()
	}
	return nil
}

// responseBody is the Stream of a response.
type responseBody struct {
	response *http.Response
	begun    bool
	read     int64
}

func (b *responseBody) Read(p []byte) (int, error) {
	n, err := b.response.Body.Read(p)
	b.begun = true
	b.read = b.read + int64(n)
	return n, err
}

// Ready guesses, because net/http does not tell: the first bytes of a body with a length mostly come with the header.
func (b *responseBody) Ready() bool {
	return (b.response.ContentLength >= 0 && !b.begun) || b.read == b.response.ContentLength
}

func (b *responseBody) Trailer() message.Header { return appendHeader(nil, b.response.Trailer) }
func (b *responseBody) Close() error            { return b.response.Body.Close() }

// tunnel is a connection whose first bytes net/http has read already.
type tunnel struct {
	net.Conn
	switched io.Reader
}

func (t tunnel) Read(p []byte) (int, error) { return t.switched.Read(p) }
func (t tunnel) CloseWrite() error          { return wire.CloseWrite(t.Conn) }
