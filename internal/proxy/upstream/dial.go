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

// maxIdleTimeout is how long a connection is kept between requests.
const maxIdleTimeout = 55 * time.Second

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

	dnsCache lookupCache
	logins   loginTable
}

// destination is a backend, with its Service if it has one.
type destination struct {
	service model.ServiceName
	addr    netip.AddrPort
}

// newTransport returns the engine for one backend.
func (d *Dialer) newTransport(to destination, u model.Upstream) message.Transport {
	if !u.Protocol.UsesHTTP2() {
		return d.newClient(to, u, newTLSConfig(u, "http/1.1"))
	}
	fallback := u
	fallback.Protocol = model.HTTP
	if u.Protocol.UsesTLS() {
		fallback.Protocol = model.HTTPS
	}
	return upgradeTransport{d.newClient(to, u, newTLSConfig(u, "h2")), d.newTransport(to, fallback)}
}

// upgradeTransport speaks HTTP/2, but HTTP/1.1 for WebSockets, because HTTP/2 has no upgrades. Most servers know both.
type upgradeTransport struct{ http2, http1 message.Transport }

func (t upgradeTransport) RoundTrip(ctx context.Context, req *message.Request, res *message.Response) error {
	if req.Upgrade != "" {
		return t.http1.RoundTrip(ctx, req, res)
	}
	return t.http2.RoundTrip(ctx, req, res)
}

func (t upgradeTransport) CloseIdle() {
	t.http2.CloseIdle()
	t.http1.CloseIdle()
}

func (d *Dialer) newClient(to destination, u model.Upstream, tlsConf *tls.Config) (t message.Transport) {
	dial := func(ctx context.Context) (net.Conn, *wire.BackendConn, error) {
		return d.dialHTTP(ctx, t, to, u, tlsConf)
	}
	read, write := d.ioTimeouts(u)
	// A kept connection must not end by its silence, which could happen just when the next request is sent.
	idle := min(maxIdleTimeout, min(read, write)*11/12)
	if d.UseNetHTTP || u.Protocol.UsesHTTP2() {
		return nethttp.NewClient(dial, u.Protocol, read, idle)
	}
	return http1.NewClient(dial, idle)
}

// ioTimeouts returns how long a backend may send or take nothing.
func (d *Dialer) ioTimeouts(u model.Upstream) (read, write time.Duration) {
	return cmp.Or(u.ReadTimeout, d.IOTimeout), cmp.Or(u.SendTimeout, d.IOTimeout)
}

// dialHTTP connects to a backend that may not be silent for long. secure is nil without TLS.
func (d *Dialer) dialHTTP(ctx context.Context, owner message.Transport, to destination, u model.Upstream,
	tlsConf *tls.Config) (net.Conn, *wire.BackendConn, error) {
	raw, err := d.dialTCP(ctx, owner, to, u)
	if err != nil {
		return nil, nil, err
	}

	read, write := d.ioTimeouts(u)
	socket, err := wire.NewBackendConn(raw, read, write)
	socket.AckTimeout = cmp.Or(d.AckTimeout, socket.AckTimeout)
	conn := net.Conn(socket)
	if err == nil && tlsConf != nil {
		conn, err = d.handshakeTLS(ctx, socket, u, tlsConf)
	}
	if err != nil {
		raw.Close()
		return nil, nil, newDialError(to.addr, err)
	}

	traceConnection(ctx)
	return conn, socket, nil
}

// dialStream connects to a backend that gets a whole connection of a client.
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

	if err == nil && opts.Postgres && (!opts.TLSTerminated || u.Protocol.UsesTLS()) {
		if err := d.requestPostgresTLS(ctx, conn, u); err != nil { // no DialError: any client can cause it at a healthy backend
			raw.Close()
			return nil, fmt.Errorf("%w: %w", errPostgresTLSRefused, err)
		}
	}

	if err == nil && opts.TLSTerminated && u.Protocol.UsesTLS() {
		conn, err = d.handshakeTLS(ctx, conn, u, newTLSConfig(u))
	}
	if err != nil {
		raw.Close()
		return nil, newDialError(to.addr, err)
	}
	return conn, nil
}

func (d *Dialer) handshakeTLS(ctx context.Context, c net.Conn, u model.Upstream, tlsConf *tls.Config) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(u.ConnectTimeout, d.ConnectTimeout))
	defer cancel()
	client := tls.Client(c, tlsConf)
	if err := client.HandshakeContext(ctx); err != nil {
		return nil, handshakeError{err}
	}
	return client, nil
}

// requestPostgresTLS has the same time as a handshake.
func (d *Dialer) requestPostgresTLS(ctx context.Context, c net.Conn, u model.Upstream) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(u.ConnectTimeout, d.ConnectTimeout))
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	return postgres.SendSSLRequest(c)
}

func (d *Dialer) dialTCP(ctx context.Context, owner connlimit.IdleCloser, to destination,
	u model.Upstream) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(u.ConnectTimeout, d.ConnectTimeout))
	defer cancel()
	defer context.AfterFunc(d.BaseContext, cancel)()
	c, err := d.Budget.Dial(owner, func() (net.Conn, error) {
		return d.DialBackend(ctx, to.service, model.BackendKey{Backend: to.addr, Protocol: model.TCP})
	})
	if err != nil {
		return nil, newDialError(to.addr, err)
	}
	return c, nil
}

func newDialError(addr netip.AddrPort, err error) error {
	return message.DialError{Err: fmt.Errorf("connect to backend %s: %w", addr, err)}
}
