// Package message defines the protocol-independent types that connect the HTTP engines (HTTP/1.1, HTTP/2 and HTTP/3) to
// the filters. An engine reads a Request and passes it to the Handler, which replies through the engine's Responder. A
// Transport sends a Request to a backend. Any client protocol can therefore reach any backend protocol.
//
// Engines handle only framing: lengths and chunks, 100 Continue, upgrades, and connection lifetime.
//
// The strings of a message may point into a reused buffer. A Request's strings are valid until the Handler returns, and
// a backend Response's strings until its Body is closed. Copy a string to keep it longer.
package message

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"

	"minato/internal/model"
	"minato/internal/proxy/wire"
	"minato/internal/sys/connlimit"
)

// Handler serves requests. If Serve returns without responding, the client's connection or stream is closed. The
// context is cancelled when the client disconnects. No read of the request body may outlive Serve; use
// Responder.SetReadDeadline to interrupt a blocked read.
type Handler interface {
	Serve(context.Context, *Request, Responder)
}

// Responder sends the response to one request back to the client.
type Responder interface {
	InterimWriter
	// Respond sends the response, and returns the number of bytes of its body that were sent. It does not close the body.
	Respond(*Response) (sent int64, err error)
	// SetReadDeadline sets the deadline for reading the request body. It may be called while a read is blocked.
	SetReadDeadline(time.Time) error
}

// ReadThrottler is a Responder that stops reading from its client while new requests hold too much memory. A Handler
// calls MarkCounted once the request is charged to the proxy's memory budget, and must do so before it blocks on
// anything.
type ReadThrottler interface{ MarkCounted() }

// InterimWriter forwards 1xx responses, such as 103 Early Hints, to the client.
type InterimWriter interface {
	WriteInterim(status int, h Header)
}

// Transport sends requests to one backend and pools the connections to it.
type Transport interface {
	// RoundTrip sends the request and fills in the response, reusing the memory of the response's Header. The caller must
	// close the response's Body.
	//
	// The upload of the request's Body may continue after RoundTrip returns, until reading the Body fails. RoundTrip
	// closes that Body only to interrupt a read.
	//
	// After a DialError, the same Request can be sent in full through another Transport of the same protocol. RoundTrip
	// may replace the request's Stream to make that possible.
	RoundTrip(context.Context, *Request, *Response) error
	CloseIdle()
}

// DialFunc connects to a backend. top is the TLS connection over socket, or socket itself without TLS.
type DialFunc func(context.Context) (top net.Conn, socket *wire.BackendConn, err error)

// DialError means that a backend was unreachable or not accepting requests, so it has not processed the request.
type DialError struct{ Err error }

func (e DialError) Error() string { return e.Err.Error() }
func (e DialError) Unwrap() error { return e.Err }

// ErrUnprocessed means that an HTTP/2 backend refused a request without processing it, so a retry is safe.
var ErrUnprocessed = errors.New("the backend has refused the request with REFUSED_STREAM or GOAWAY")

// ErrAmbiguousFraming means that another parser could split the client's bytes into different requests, which allows
// request smuggling (RFC 9112, section 11.2).
var ErrAmbiguousFraming = errors.New("ambiguous message framing")

// ErrUnexpectedUpgrade means that a backend responded with 101 for a protocol that the client did not request.
var ErrUnexpectedUpgrade = errors.New("the backend has switched to another protocol than was asked for")

// MaxInterimResponses is how many 1xx responses may precede the final response.
const MaxInterimResponses = 15

// ErrTooManyInterim means that a backend sent more than MaxInterimResponses 1xx responses.
var ErrTooManyInterim = errors.New("the backend has sent too many responses with a status 1xx")

// AcceptUpgrade sets r.Upgrade from the header of a 101 response, and reports whether req asked for that protocol.
func (r *Response) AcceptUpgrade(req *Request) bool {
	r.Upgrade = r.Header.Upgrade()
	return req.Upgrade != "" && strings.EqualFold(r.Upgrade, req.Upgrade)
}

// Limits shared by all HTTP versions.
const (
	MaxRequestHeaderBytes  = 36 << 10 // bytes of the request line and the header
	MaxHeaderFields        = 1000     // per request, as in nginx
	MaxStreams             = 128      // per connection, as in nginx
	MaxResponseHeaderBytes = 1 << 20
	MaxIdleConns           = 320       // per backend, as in ingress-nginx
	BackendWindowSize      = 256 << 10 // bytes of an HTTP/2 response that the proxy may buffer
)

// Conn describes a client connection.
type Conn struct {
	SocketAddr netip.Addr // the socket's remote address, which no header can change
	Peer       netip.Addr // the client's address, from the PROXY header if there is one
	PeerString string     // Peer as a string
	PeerPort   uint16     // the peer's source port
	LocalPort  uint16     // the port to which the peer has connected
	// TrustsProxyHeader reports whether another configuration would trust this connection's PROXY protocol header too. It
	// is nil if the client's address did not come from such a header.
	TrustsProxyHeader func(*model.ProxyConfig) bool
	TLS               bool
	ServerName        string      // the SNI name, in lower case
	ClientCA          []byte      // the CA that signed the client certificate, as DER; nil if not verified
	Session           *TLSSession // nil without TLS
	// Gateway is the port that has accepted the connection; nil for the ports of Ingresses.
	Gateway     *GatewayPort
	Multiplexed bool // HTTP/2 or HTTP/3: several streams share the connection and its buffer
	// HasHTTP3 says whether the same port serves HTTP/3 now; nil if it never does.
	HasHTTP3  *atomic.Bool
	LimitSlot *connlimit.Slot // entry in the connection limit; nil without a limit
	// NeedsPostgresSSLRequest means that the backend must be sent a PostgreSQL SSLRequest before the TLS handshake.
	NeedsPostgresSSLRequest bool

	closed  atomic.Bool
	onClose atomic.Pointer[func(*Conn)]
}

// OnClose sets the callback that MarkClosed calls, replacing any earlier one. It returns false if the connection is
// already closed.
func (c *Conn) OnClose(f func(*Conn)) bool {
	c.onClose.Store(&f)
	return !c.closed.Load()
}

// HasCloseCallback reports whether OnClose was called.
func (c *Conn) HasCloseCallback() bool { return c.onClose.Load() != nil }

// MarkClosed records that no more requests will arrive on the connection, and calls the OnClose callback.
func (c *Conn) MarkClosed() {
	c.closed.Store(true)
	if c.HasCloseCallback() {
		(*c.onClose.Load())(c)
	}
}

// GatewayPort identifies the Gateway port that accepted a connection. The connection keeps this identity even if the
// proxy later uses the same listening port for another Gateway port.
type GatewayPort struct {
	Name                   model.ObjectName // the Gateway's name
	ListenPort, PublicPort uint16           // where the proxy listens, and where clients connect
	PublicPortString       string
}

// Request is a request from a client, or for a backend.
type Request struct {
	Method string
	Host   string // with the port, if the client has written one
	Path   string // escaped, as in the request line
	Query  string // with the "?" before it; empty if there is none
	// Header holds all header fields except Host. A Transport ignores the framing headers in it, such as Content-Length,
	// and writes its own.
	Header  Header
	Body    Body
	Upgrade string // the protocols that the client wants to switch to

	// Set only in a request from a client:
	Target   string // as in the request line
	Protocol string // such as "HTTP/1.1"
	Conn     *Conn

	// Set only in a request to a backend:
	InterimWriter InterimWriter // nil: responses with a status 1xx are dropped
	CloseConn     bool          // the connection ends after the response, unless it is upgraded
}

// IsReplayable reports whether the request can safely be sent again: its method is idempotent (RFC 9110, section 9.2.2)
// and its body is buffered.
func (r *Request) IsReplayable() bool {
	switch r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodPut, http.MethodDelete:
		return r.Body.IsBuffered()
	}
	return false
}

// HeadSize estimates the memory used by a client request's request line and header.
func (r *Request) HeadSize() int {
	return len(r.Method) + len(r.Host) + len(r.Target) + r.Header.Size() + len(r.Header)*int(unsafe.Sizeof(Field{}))
}

// CloneHead returns a copy of a client's request without its body. The copy stays valid after the response.
func (r *Request) CloneHead() *Request {
	return &Request{
		Method:   strings.Clone(r.Method),
		Host:     strings.Clone(r.Host),
		Path:     strings.Clone(r.Path),
		Query:    strings.Clone(r.Query),
		Header:   r.Header.Clone(),
		Upgrade:  strings.Clone(r.Upgrade),
		Target:   strings.Clone(r.Target),
		Protocol: strings.Clone(r.Protocol),
		Conn:     r.Conn,
	}
}

// SetTarget sets the path and the query from a text such as "/a?b".
func (r *Request) SetTarget(target string) {
	r.Path = target
	r.Query = ""
	if i := strings.IndexByte(target, '?'); i >= 0 {
		r.Path, r.Query = target[:i], target[i:]
	}
}

// Response is the response of a backend, or of a filter.
type Response struct {
	Status            int
	Reason            string // empty means the standard text for Status
	Header            Header // without hop-by-hop headers
	Body              Body
	CloseConn         bool // tells the client to send no more requests on this connection
	FlushBeforeReturn bool // makes Respond flush the body, which net/http would otherwise do later
	// Tunnel is the backend connection after a 101 response, and Upgrade is its new protocol. Closing Body closes the
	// tunnel.
	Tunnel  net.Conn
	Upgrade string
}

// HasBody reports whether a response can have a body. Responses to HEAD, and those with status 1xx, 204 or 304, cannot.
func HasBody(method string, status int) bool {
	return method != http.MethodHead && status >= 200 && status != http.StatusNoContent && status != http.StatusNotModified
}

// UnknownLength is the Length of a streamed body whose size is not known in advance.
const UnknownLength = -1

// Body is the content of a message. The zero value is empty.
type Body struct {
	Length int64  // in bytes, or UnknownLength; in a response to HEAD, the length that GET would return
	Bytes  []byte // the whole content, unless there is a Stream
	Stream Stream
}

// BytesBody returns a body that is in memory.
func BytesBody(content []byte) Body { return Body{Length: int64(len(content)), Bytes: content} }

// Close closes the Stream, if there is one.
func (b *Body) Close() {
	if b.Stream != nil {
		_ = b.Stream.Close()
		b.Stream = nil
	}
}

// Stream is a body that is still arriving. If a body of known length ends too early, Read returns an error other than
// io.EOF.
type Stream interface {
	io.ReadCloser
	// Ready reports whether the next Read is expected to return without blocking. If not, a writer should flush first.
	Ready() bool
	// Trailer returns a response's trailer fields once Read has returned io.EOF. Request trailers are dropped, as in
	// nginx.
	Trailer() Header
}

// UnsafeString returns a string that shares memory with b. Modifying b changes the string.
func UnsafeString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }
