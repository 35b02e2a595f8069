// Package message is the seam between the HTTP engines and the filters. An engine reads a Request and gives it to the
// Handler, which answers through the engine's Responder. A Transport sends a Request to a backend. So every protocol of
// a client reaches every protocol of a backend.
//
// Engines do the framing, and nothing else: lengths and chunks, 100 Continue, upgrades, and the life of connections.
//
// The strings of a message may point into a buffer that is used again. Those of a Request are valid until the Handler
// returns, and those of a backend's Response until its Body is closed. Copy a string to keep it longer.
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

// Handler answers requests. If Serve returns without a response, the client's connection or stream is closed. The
// context ends when the client has gone away. No read of the request's Body may outlive Serve; a read that waits is
// ended by Responder.SetReadDeadline.
type Handler interface {
	Serve(context.Context, *Request, Responder)
}

// Responder is the engine's side of one request.
type Responder interface {
	InterimWriter
	// Respond sends the response, and returns the number of bytes of its body that were sent. It does not close the body.
	Respond(*Response) (sent int64, err error)
	// SetReadDeadline bounds the reads of the request's body. It may be called while one of them waits.
	SetReadDeadline(time.Time) error
}

// Pacer is a Responder that reads little more from its client until a budget counts the request. So a Handler must not
// wait for anything before it has called Counted.
type Pacer interface{ MarkCounted() }

// InterimWriter passes on responses with a status 1xx, such as early hints.
type InterimWriter interface {
	WriteInterim(status int, h Header)
}

// Transport sends requests to one backend, and keeps its connections.
type Transport interface {
	// RoundTrip fills the response. It appends to the response's Header, so that the caller can supply the memory. The
	// caller must close the response's Body. The request's Body may still be read afterwards, until its owner refuses
	// that. RoundTrip closes it only to end a read. After a DialError, another Transport of the same protocol can
	// send the whole request; for that, RoundTrip may have replaced its Stream.
	RoundTrip(context.Context, *Request, *Response) error
	CloseIdle()
}

// DialFunc connects to a backend. top is the connection itself, or TLS on top of it.
type DialFunc func(context.Context) (top net.Conn, socket *wire.BackendConn, err error)

// DialError says that a backend could not be reached or takes no requests, so that it has processed nothing.
type DialError struct{ Err error }

func (e DialError) Error() string { return e.Err.Error() }
func (e DialError) Unwrap() error { return e.Err }

// ErrUnprocessed says that a backend of HTTP/2 has refused a request, and does not get it again.
var ErrUnprocessed = errors.New("the backend has refused the request with REFUSED_STREAM or GOAWAY")

// ErrAmbiguousFraming says that another reader could divide a client's bytes into other requests (RFC 9112, section
// 11.2).
var ErrAmbiguousFraming = errors.New("ambiguous message framing")

// ErrUnexpectedUpgrade says that a backend has answered with status 101, and the client has not asked for that
// protocol.
var ErrUnexpectedUpgrade = errors.New("the backend has switched to another protocol than was asked for")

// MaxInterimResponses is how many responses with a status 1xx may come before the final one.
const MaxInterimResponses = 15

// ErrTooManyInterim says that a backend has sent more.
var ErrTooManyInterim = errors.New("the backend has sent too many responses with a status 1xx")

// AcceptUpgrade sets Upgrade in a response with status 101, and reports whether the request has asked for that
// protocol.
func (r *Response) AcceptUpgrade(req *Request) bool {
	r.Upgrade = r.Header.Upgrade()
	return req.Upgrade != "" && strings.EqualFold(r.Upgrade, req.Upgrade)
}

// The limits of the engines.
const (
	MaxRequestHead    = 36 << 10 // bytes of the request line and the header
	MaxHeaderFields   = 1000     // of a request, as in nginx
	MaxStreams        = 128      // of a connection, as in nginx
	MaxResponseHead   = 1 << 20
	MaxIdleConns      = 320       // to one backend, as in ingress-nginx
	BackendWindowSize = 256 << 10 // bytes of a response over HTTP/2 that can wait in the proxy
)

// Conn describes the connection of a client.
type Conn struct {
	SocketAddr netip.Addr // of the other end of the socket, which no header can change
	Peer       netip.Addr // after the PROXY protocol
	PeerString string     // the same
	PeerPort   uint16     // the peer's source port
	LocalPort  uint16     // the port to which the peer has connected
	// TrustsProxyHeader is nil unless these come from a PROXY header. It says whether other settings would believe it too.
	TrustsProxyHeader func(*model.ProxyConfig) bool
	TLS               bool
	ServerName        string      // that the client has asked for (SNI), in lower case
	ClientCA          []byte      // the CA that has signed the client's certificate, as DER; nil unless that was verified
	Session           *TLSSession // nil without TLS
	// Gateway is the port that has accepted the connection; nil for the ports of Ingresses.
	Gateway *GatewayPort
	HTTP2   bool // or HTTP/3, whose streams also share a connection and its buffer
	// HasHTTP3 says whether the same port serves HTTP/3 now; nil if it never does.
	HasHTTP3  *atomic.Bool
	LimitSlot *connlimit.Slot // may be closed between requests; nil if its listener has no limit
	// Postgres says that the backend of a TLS connection must be asked for TLS, as PostgreSQL wants it.
	Postgres bool

	closed  atomic.Bool
	onClose atomic.Pointer[func(*Conn)]
}

// OnClose sets the one function that End calls. It returns false if the connection has ended already.
func (c *Conn) OnClose(f func(*Conn)) bool {
	c.onClose.Store(&f)
	return !c.closed.Load()
}

// HasOnClose reports whether OnClose was called.
func (c *Conn) HasOnClose() bool { return c.onClose.Load() != nil }

// MarkClosed says that the connection brings no more requests.
func (c *Conn) MarkClosed() {
	c.closed.Store(true)
	if c.HasOnClose() {
		(*c.onClose.Load())(c)
	}
}

// GatewayPort is a port of a Gateway. Its Target may later belong to another port, but its connections never do.
type GatewayPort struct {
	Name           model.ObjectName // of the Gateway
	Target, Public uint16           // where the proxy listens, and where clients connect
	PublicString   string
}

// Request is a request from a client, or for a backend.
type Request struct {
	Method string
	Host   string // with the port, if the client has written one
	Path   string // escaped, as in the request line
	Query  string // with the "?" before it; empty if there is none
	// Header has no field Host. From a client it has all others; a Transport leaves out those of the framing.
	Header  Header
	Body    Body
	Upgrade string // the protocols that the client wants to switch to

	// Of a client's request:
	Target   string // as in the request line
	Protocol string // such as "HTTP/1.1"
	Conn     *Conn

	// Of a request for a backend:
	InterimWriter InterimWriter // nil: responses with a status 1xx are dropped
	CloseConn     bool          // the connection ends after the response, unless it is upgraded
}

// IsReplayable reports whether sending the request twice is possible, and the same as sending it once (RFC 9110,
// 9.2.2).
func (r *Request) IsReplayable() bool {
	switch r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodPut, http.MethodDelete:
		return r.Body.IsBuffered()
	}
	return false
}

// HeadSize returns about how much memory the head of a client's request needs.
func (r *Request) HeadSize() int {
	return len(r.Method) + len(r.Host) + len(r.Target) + r.Header.Size() + len(r.Header)*int(unsafe.Sizeof(Field{}))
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
	Status    int
	Reason    string // empty: the usual one for the status
	Header    Header // without the fields that are only for one connection
	Body      Body
	CloseConn bool // the client shall send no more requests over its connection
	Flush     bool // Respond also waits for the last bytes of the body, which net/http would send afterwards
	// Tunnel is the backend's connection after status 101, and Upgrade the protocol that it speaks now. Closing the Body
	// closes it.
	Tunnel  net.Conn
	Upgrade string
}

// HasBody reports whether a response with this status to a request with this method has a body, whatever its header
// says.
func HasBody(method string, status int) bool {
	return method != http.MethodHead && status >= 200 && status != http.StatusNoContent && status != http.StatusNotModified
}

// UnknownLength is the Length of a body whose end only its Stream knows.
const UnknownLength = -1

// Body is the content of a message. The zero value is empty.
type Body struct {
	Length int64  // in a response without a body, that which it would have
	Bytes  []byte // the whole content, unless there is a Stream
	Stream Stream
}

// BytesBody returns a body that is in memory.
func BytesBody(content []byte) Body { return Body{Length: int64(len(content)), Bytes: content} }

// Close closes the Stream, if there is one.
func (b *Body) Close() {
	if b.Stream != nil {
		_ = b.Stream.Close() // nothing more is needed of it
		b.Stream = nil
	}
}

// Stream is content that is still arriving. If its length is known, it returns io.EOF with the last bytes at the
// earliest, and another error if some are missing.
type Stream interface {
	io.ReadCloser
	// Ready reports whether the next Read is not expected to wait. Otherwise, a writer first sends what it has.
	Ready() bool
	// Trailer returns the fields that followed the content of a response, after io.EOF. As in nginx, those of a request
	// are dropped.
	Trailer() Header
}

// UnsafeString returns the bytes as a string without copying them. It changes when they do.
func UnsafeString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }
