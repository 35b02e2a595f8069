package upstream

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/http1"
	"minato/internal/proxy/message"
	"minato/internal/proxy/nethttp"
	"minato/internal/proxy/postgres"
	"minato/internal/proxy/wire"
	"minato/internal/sys/connlimit"
)

// maxIdleTimeout is the longest time that a keep-alive connection to a backend stays open between requests.
const maxIdleTimeout = 55 * time.Second

// Dialer connects to backends. Its timeouts are the defaults for routes that do not set their own.
type Dialer struct {
	Dial           func(ctx context.Context, network, address string) (net.Conn, error)
	BaseContext    context.Context // cancels all dials when it is done
	ConnectTimeout time.Duration
	IOTimeout      time.Duration     // how long a read from or a write to a backend may block
	AckTimeout     time.Duration     // see wire.BackendConn.AckTimeout; 0 keeps its default
	Resolver       *Resolver         // resolves ExternalName Services and URLs
	UseNetHTTP     bool              // use net/http for HTTP/1.1 instead of package http1
	Budget         *connlimit.Budget // limits the number of connections; may be nil
	// Lookup resolves host names outside the cluster; see NewLookupFunc.
	Lookup func(ctx context.Context, host string) ([]netip.Addr, error)
	// OnEject is called after each failed probe of a backend. route is the Route of the Call that triggered the probing.
	// OnEject may be nil.
	OnEject func(route *model.ObjectRef, p *Pool, backend netip.AddrPort, err error)

	Conns BackendConns

	dnsCache   dnsCache
	ntlmLogins ntlmLoginTable
}

// destination is the address of a backend, and the Service that it belongs to, if any.
type destination struct {
	service model.ServiceName
	addr    netip.AddrPort
}

// newTransport returns the HTTP client for one backend.
func (d *Dialer) newTransport(to destination, u model.Upstream) message.Transport {
	if !u.Protocol.UsesHTTP2() {
		return d.newClient(to, u, newTLSConfig(u, "http/1.1"))
	}

	// An HTTP/2 backend also gets an HTTP/1.1 client, for upgrades.
	fallback := u
	fallback.Protocol = model.HTTP
	if u.Protocol.UsesTLS() {
		fallback.Protocol = model.HTTPS
	}
	return http2WithUpgradeFallback{
		http2: d.newClient(to, u, newTLSConfig(u, "h2")),
		http1: d.newTransport(to, fallback),
	}
}

// http2WithUpgradeFallback sends requests over HTTP/2, except for upgrades such as WebSockets, which need HTTP/1.1.
// Most servers support both versions.
type http2WithUpgradeFallback struct {
	http2 message.Transport
	http1 message.Transport
}

func (t http2WithUpgradeFallback) RoundTrip(ctx context.Context, req *message.Request, res *message.Response) error {
	if req.Upgrade != "" {
		return t.http1.RoundTrip(ctx, req, res)
	}
	return t.http2.RoundTrip(ctx, req, res)
}

func (t http2WithUpgradeFallback) CloseIdle() {
	t.http2.CloseIdle()
	t.http1.CloseIdle()
}

// newClient returns a client that speaks a single HTTP version to one backend. tlsConf is nil for plain text.
func (d *Dialer) newClient(to destination, u model.Upstream, tlsConf *tls.Config) (client message.Transport) {
	// Register the returned client as the owner of each connection, so that the budget can ask it to close idle ones.
	dial := func(ctx context.Context) (net.Conn, *wire.BackendConn, error) {
		return d.dialHTTP(ctx, client, to, u, tlsConf)
	}

	// Close idle connections shortly before the I/O timeout. Otherwise it could expire just as a new request is sent.
	readTimeout, writeTimeout := d.ioTimeouts(u)
	idleTimeout := min(maxIdleTimeout, min(readTimeout, writeTimeout)*11/12)

	if d.UseNetHTTP || u.Protocol.UsesHTTP2() {
		return nethttp.NewClient(dial, u.Protocol, readTimeout, idleTimeout)
	}
	return http1.NewClient(dial, idleTimeout)
}

// ioTimeouts returns the read and write timeouts of u, with the Dialer's IOTimeout as the default.
func (d *Dialer) ioTimeouts(u model.Upstream) (read, write time.Duration) {
	return cmp.Or(u.ReadTimeout, d.IOTimeout), cmp.Or(u.SendTimeout, d.IOTimeout)
}

// dialHTTP connects to a backend and applies the read and write timeouts. It returns the connection for HTTP, which
// uses TLS unless tlsConf is nil, and the socket beneath it.
func (d *Dialer) dialHTTP(ctx context.Context, owner message.Transport, to destination, u model.Upstream,
	tlsConf *tls.Config) (net.Conn, *wire.BackendConn, error) {
	raw, err := d.dialTCP(ctx, owner, to, u)
	if err != nil {
		return nil, nil, err
	}

	readTimeout, writeTimeout := d.ioTimeouts(u)
	socket, err := wire.NewBackendConn(raw, readTimeout, writeTimeout)
	socket.AckTimeout = cmp.Or(d.AckTimeout, socket.AckTimeout)

	conn := net.Conn(socket)
	if err == nil && tlsConf != nil {
		conn, err = d.handshakeTLS(ctx, socket, u, tlsConf)
	}
	if err != nil {
		raw.Close()
		return nil, nil, newDialError(to.addr, err)
	}

	recordConnectTime(ctx)
	return conn, socket, nil
}

// dialStream connects to a backend that receives a client's raw TCP stream.
func (d *Dialer) dialStream(
	ctx context.Context, to destination, u model.Upstream, opts StreamOptions,
) (net.Conn, error) {
	raw, err := d.dialTCP(ctx, nil, to, u)
	if err != nil {
		return nil, err
	}

	conn := raw
	if opts.IdleTimeout > 0 {
		conn, err = wire.NewBackendConn(raw, opts.IdleTimeout, opts.IdleTimeout)
	}

	// A PostgreSQL backend expects an SSLRequest before any TLS handshake, whether that is the client's or the proxy's.
	sendSSLRequest := opts.IsPostgres && (!opts.TLSTerminated || u.Protocol.UsesTLS())
	if err == nil && sendSSLRequest {
		if err := d.requestPostgresTLS(ctx, conn, u); err != nil {
			// Do not return a DialError, which would mark a healthy backend as failing at any client's request.
			raw.Close()
			return nil, fmt.Errorf("%w: %w", errPostgresTLSRefused, err)
		}
	}

	// If the proxy has terminated the client's TLS, it starts its own TLS session with a backend that uses TLS.
	if err == nil && opts.TLSTerminated && u.Protocol.UsesTLS() {
		conn, err = d.handshakeTLS(ctx, conn, u, newTLSConfig(u))
	}
	if err != nil {
		raw.Close()
		return nil, newDialError(to.addr, err)
	}
	return conn, nil
}

// handshakeTLS performs the client side of a TLS handshake on c, within the connect timeout.
func (d *Dialer) handshakeTLS(ctx context.Context, c net.Conn, u model.Upstream, config *tls.Config) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(u.ConnectTimeout, d.ConnectTimeout))
	defer cancel()

	client := tls.Client(c, config)
	if err := client.HandshakeContext(ctx); err != nil {
		return nil, handshakeError{err}
	}
	return client, nil
}

// requestPostgresTLS asks a PostgreSQL backend to switch to TLS. It closes c if the connect timeout expires first.
func (d *Dialer) requestPostgresTLS(ctx context.Context, c net.Conn, u model.Upstream) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(u.ConnectTimeout, d.ConnectTimeout))
	defer cancel()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()

	return postgres.SendSSLRequest(c)
}

// dialTCP opens a TCP connection to a backend, within the connect timeout and the connection budget.
func (d *Dialer) dialTCP(ctx context.Context, owner connlimit.IdleCloser, to destination,
	u model.Upstream) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(u.ConnectTimeout, d.ConnectTimeout))
	defer cancel()
	stop := context.AfterFunc(d.BaseContext, cancel)
	defer stop()

	conn, err := d.Budget.Dial(owner, func() (net.Conn, error) {
		return d.DialBackend(ctx, to.service, model.BackendKey{Backend: to.addr, Protocol: model.TCP})
	})
	if err != nil {
		return nil, newDialError(to.addr, err)
	}
	return conn, nil
}

func newDialError(addr netip.AddrPort, err error) error {
	return message.DialError{Err: fmt.Errorf("connect to backend %s: %w", addr, err)}
}
