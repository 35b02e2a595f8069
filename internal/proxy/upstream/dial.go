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

// maxIdleTime is how long a connection is kept between requests.
const maxIdleTime = 55 * time.Second

// Dialer connects to backends. The times count where a route has none of its own.
type Dialer struct {
	Dial           func(ctx context.Context, network, address string) (net.Conn, error)
	BaseContext    context.Context // of all dials
	ConnectTimeout time.Duration
	IOTimeout      time.Duration     // in which a backend sends or takes nothing
	AckTimeout     time.Duration     // see wire.BackendConn.AckTimeout; 0: its default
	Resolver       *Resolver         // finds the backends behind names
	UseNetHTTP     bool              // HTTP/1.1 is spoken by net/http
	Budget         *connlimit.Budget // counts the connections; may be nil
	// Lookup asks DNS for the names outside of the cluster; see NewLookupFunc.
	Lookup func(ctx context.Context, host string) ([]netip.Addr, error)
	// OnEject is called after each failed probe, with the Route of the Call that has caused the first. It may be nil.
	OnEject func(route *model.ObjectRef, p *Pool, backend netip.AddrPort, err error)

	Conns BackendConns

	cache  lookupCache
	logins logins
}

// destination is a backend, with its Service if it has one.
type destination struct {
	service model.ServiceName
	addr    netip.AddrPort
}

// transport returns the engine for one backend.
func (d *Dialer) transport(to destination, u model.Upstream) message.Transport {
	if !u.Protocol.UsesHTTP2() {
		return d.client(to, u, tlsConfig(u, "http/1.1"))
	}
	older := u
	older.Protocol = model.HTTP
	if u.Protocol.UsesTLS() {
		older.Protocol = model.HTTPS
	}
	return upgrading{d.client(to, u, tlsConfig(u, "h2")), d.transport(to, older)}
}

// upgrading speaks HTTP/2, but HTTP/1.1 for WebSockets, because HTTP/2 has no upgrades. Most servers know both.
type upgrading struct{ http2, http1 message.Transport }

func (t upgrading) RoundTrip(ctx context.Context, req *message.Request, res *message.Response) error {
	if req.Upgrade != "" {
		return t.http1.RoundTrip(ctx, req, res)
	}
	return t.http2.RoundTrip(ctx, req, res)
}

func (t upgrading) CloseIdle() {
	t.http2.CloseIdle()
	t.http1.CloseIdle()
}

func (d *Dialer) client(to destination, u model.Upstream, secure *tls.Config) (t message.Transport) {
	dial := func(ctx context.Context) (net.Conn, *wire.BackendConn, error) { return d.dial(ctx, t, to, u, secure) }
	read, write := d.silence(u)
	// A kept connection must not end by its silence, which could happen just when the next request is sent.
	idle := min(maxIdleTime, min(read, write)*11/12)
	if d.UseNetHTTP || u.Protocol.UsesHTTP2() {
		return nethttp.NewClient(dial, u.Protocol, read, idle)
	}
	return http1.NewClient(dial, idle)
}

// silence returns how long a backend may send or take nothing.
func (d *Dialer) silence(u model.Upstream) (read, write time.Duration) {
	return cmp.Or(u.ReadTimeout, d.IOTimeout), cmp.Or(u.SendTimeout, d.IOTimeout)
}

// dial connects to a backend that may not be silent for long. secure is nil without TLS.
func (d *Dialer) dial(ctx context.Context, owner message.Transport, to destination, u model.Upstream,
	secure *tls.Config) (net.Conn, *wire.BackendConn, error) {
	c, err := d.connect(ctx, owner, to, u)
	if err != nil {
		return nil, nil, err
	}

	read, write := d.silence(u)
	socket, err := wire.NewBackendConn(c, read, write)
	socket.AckTimeout = cmp.Or(d.AckTimeout, socket.AckTimeout)
	top := net.Conn(socket)
	if err == nil && secure != nil {
		top, err = d.handshake(ctx, socket, u, secure)
	}
	if err != nil {
		c.Close()
		return nil, nil, dialError(to.addr, err)
	}

	traceConnection(ctx)
	return top, socket, nil
}

// dialStream connects to a backend that gets a whole connection of a client.
func (d *Dialer) dialStream(
	ctx context.Context, to destination, u model.Upstream, how StreamOptions,
) (net.Conn, error) {
	c, err := d.connect(ctx, nil, to, u)
	if err != nil {
		return nil, err
	}

	top := c
	if how.IdleTimeout > 0 {
		top, err = wire.NewBackendConn(c, how.IdleTimeout, how.IdleTimeout)
	}

	if err == nil && how.Postgres && (!how.TLSTerminated || u.Protocol.UsesTLS()) {
		if err := d.askPostgres(ctx, top, u); err != nil { // no DialError: any client can cause it at a healthy backend
			c.Close()
			return nil, fmt.Errorf("%w: %w", errNoPostgres, err)
		}
	}

	if err == nil && how.TLSTerminated && u.Protocol.UsesTLS() {
		top, err = d.handshake(ctx, top, u, tlsConfig(u))
	}
	if err != nil {
		c.Close()
		return nil, dialError(to.addr, err)
	}
	return top, nil
}

func (d *Dialer) handshake(ctx context.Context, c net.Conn, u model.Upstream, secure *tls.Config) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(u.ConnectTimeout, d.ConnectTimeout))
	defer cancel()
	client := tls.Client(c, secure)
	if err := client.HandshakeContext(ctx); err != nil {
		return nil, handshakeError{err}
	}
	return client, nil
}

// askPostgres has the same time as a handshake.
func (d *Dialer) askPostgres(ctx context.Context, c net.Conn, u model.Upstream) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(u.ConnectTimeout, d.ConnectTimeout))
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	return postgres.SendSSLRequest(c)
}

func (d *Dialer) connect(ctx context.Context, owner connlimit.IdleCloser, to destination,
	u model.Upstream) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(u.ConnectTimeout, d.ConnectTimeout))
	defer cancel()
	defer context.AfterFunc(d.BaseContext, cancel)()
	c, err := d.Budget.Dial(owner, func() (net.Conn, error) {
		return d.DialBackend(ctx, to.service, model.BackendKey{Backend: to.addr, Protocol: model.TCP})
	})
	if err != nil {
		return nil, dialError(to.addr, err)
	}
	return c, nil
}

func dialError(addr netip.AddrPort, err error) error {
	return message.DialError{Err: fmt.Errorf("connect to backend %s: %w", addr, err)}
}
