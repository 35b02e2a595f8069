package forward

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"
)

const (
	defaultMaxIdle     = 8 // idle connections per upstream
	defaultIdleTimeout = 10 * time.Second
)

// connPool holds the idle TCP or TLS connections to one upstream. They are expensive to open, so they are reused for
// later queries. It is safe for concurrent use.
type connPool struct {
	connect     func(ctx context.Context, network string) (net.Conn, error)
	tlsConfig   *tls.Config // nil for plain TCP
	reuseLimits ConnReuse

	mu     sync.Mutex
	idle   []*pooledConn // most recently used last
	closed bool
}

type pooledConn struct {
	net.Conn
	openedAt, lastUsedAt time.Time
}

// query sends a request on a connection that no other query is using. If a reused connection turns out to be closed, it
// tries another one. A non-zero timeout limits the wait for the reply.
func (p *connPool) query(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	hasTimeout := timeout > 0
	for {
		var conn *pooledConn
		if !q.isRetry {
			conn = p.takeIdle()
		}

		reused := conn != nil
		if !reused {
			var err error
			conn, err = p.openConn(ctx, hasTimeout)
			if err != nil {
				return nil, fmt.Errorf("connect: %w", err)
			}
		}

		reply, err := q.exchange(ctx, conn, timeout)
		if err == nil {
			p.putIdle(conn)
			return reply, nil
		}

		// Retry if a reused connection failed, because the upstream may have closed it while it was idle. Do not retry after
		// a timeout or cancellation.
		conn.Close()
		if !reused || ctx.Err() != nil || (hasTimeout && isTimeout(err)) {
			return nil, err
		}
	}
}

// openConn opens a new connection and completes the TLS handshake, if any. If hasTimeout is set, it gives up after
// attemptTimeout, so that the caller has time to retry.
func (p *connPool) openConn(ctx context.Context, hasTimeout bool) (*pooledConn, error) {
	if hasTimeout {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
	}

	conn, err := p.connect(ctx, "tcp")
	if err != nil {
		return nil, err
	}

	if p.tlsConfig != nil {
		tlsConn := tls.Client(conn, p.tlsConfig)
		if err := tlsConn.HandshakeContext(ctx); err != nil {
			conn.Close()
			return nil, err
		}
		conn = tlsConn
	}
	return &pooledConn{Conn: conn, openedAt: time.Now()}, nil
}

// takeIdle removes the most recently used idle connection from the pool and returns it. It returns nil if there is
// none.
func (p *connPool) takeIdle() *pooledConn {
	p.closeExpired()

	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) == 0 {
		return nil
	}
	last := p.idle[len(p.idle)-1]
	p.idle = p.idle[:len(p.idle)-1]
	return last
}

// putIdle returns a connection to the pool, or closes it if it cannot be kept.
func (p *connPool) putIdle(conn *pooledConn) {
	p.mu.Lock()
	defer p.mu.Unlock()

	reuseDisabled := p.reuseLimits.IdleTimeout < 0
	full := len(p.idle) >= cmp.Or(p.reuseLimits.MaxIdle, defaultMaxIdle)
	if p.closed || reuseDisabled || full {
		conn.Close()
		return
	}
	if err := conn.SetDeadline(time.Time{}); err != nil {
		conn.Close()
		return
	}

	conn.lastUsedAt = time.Now()
	p.idle = append(p.idle, conn)
}

// closeExpired closes the idle connections that have exceeded ConnReuse.IdleTimeout or ConnReuse.MaxAge.
func (p *connPool) closeExpired() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.idle = slices.DeleteFunc(p.idle, func(conn *pooledConn) bool {
		expired := p.isExpired(conn)
		if expired {
			conn.Close()
		}
		return expired
	})
}

func (p *connPool) isExpired(conn *pooledConn) bool {
	if time.Since(conn.lastUsedAt) >= cmp.Or(p.reuseLimits.IdleTimeout, defaultIdleTimeout) {
		return true
	}
	return p.reuseLimits.MaxAge > 0 && time.Since(conn.openedAt) >= p.reuseLimits.MaxAge
}

// close closes all idle connections. Connections that are in use are closed when they are returned.
func (p *connPool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, conn := range p.idle {
		conn.Close()
	}
	p.idle = nil
	p.closed = true
}
