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
	defaultMaxIdle     = 8 // connections of one upstream
	defaultIdleTimeout = 10 * time.Second
)

// connPool has the connections over TCP or TLS to one upstream. They are expensive to open, so they are kept for the
// next question. It is safe for concurrent use.
type connPool struct {
	connect   func(ctx context.Context, network string) (net.Conn, error)
	tlsConfig *tls.Config // nil: plain TCP
	reuse     ConnReuse

	mu     sync.Mutex
	idle   []*pooledConn // the last one was used last
	closed bool
}

type pooledConn struct {
	net.Conn
	openedAt, lastUsedAt time.Time
}

// query asks on a connection that no other question uses at the same time. If the upstream has closed a kept connection,
// it tries another one. A timeout that is not 0 limits the wait for the answer.
func (c *connPool) query(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	for {
		var conn *pooledConn
		if !q.isRetry {
			conn = c.takeIdle()
		}

		kept := conn != nil
		if !kept {
			var err error
			if conn, err = c.openConn(ctx, timeout > 0); err != nil {
				return nil, fmt.Errorf("connect: %w", err)
			}
		}

		m, err := q.exchange(ctx, conn, timeout)
		if err == nil {
			c.putIdle(conn)
			return m, nil
		}

		conn.Close()
		if !kept || ctx.Err() != nil || (timeout > 0 && isTimeout(err)) {
			return nil, err
		}
	}
}

// openConn opens a connection. With limited, it leaves time for another attempt.
func (c *connPool) openConn(ctx context.Context, limited bool) (*pooledConn, error) {
	if limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, attemptTimeout)
		defer cancel()
	}

	conn, err := c.connect(ctx, "tcp")
	if err != nil {
		return nil, err
	}

	if c.tlsConfig != nil {
		secure := tls.Client(conn, c.tlsConfig)
		if err := secure.HandshakeContext(ctx); err != nil {
			conn.Close()
			return nil, err
		}
		conn = secure
	}
	return &pooledConn{Conn: conn, openedAt: time.Now()}, nil
}

// takeIdle returns a kept connection, nil when there is none.
func (c *connPool) takeIdle() *pooledConn {
	c.closeExpired()
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.idle) == 0 {
		return nil
	}
	last := c.idle[len(c.idle)-1]
	c.idle = c.idle[:len(c.idle)-1]
	return last
}

func (c *connPool) putIdle(conn *pooledConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.reuse.IdleTimeout < 0 || len(c.idle) >= cmp.Or(c.reuse.MaxIdle, defaultMaxIdle) ||
		conn.SetDeadline(time.Time{}) != nil {
		conn.Close()
		return
	}
	conn.lastUsedAt = time.Now()
	c.idle = append(c.idle, conn)
}

// closeExpired closes the kept connections that are too old.
func (c *connPool) closeExpired() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idle = slices.DeleteFunc(c.idle, func(s *pooledConn) bool {
		old := time.Since(s.lastUsedAt) >= cmp.Or(c.reuse.IdleTimeout, defaultIdleTimeout) ||
			(c.reuse.MaxAge > 0 && time.Since(s.openedAt) >= c.reuse.MaxAge)
		if old {
			s.Close()
		}
		return old
	})
}

// close closes the kept connections, and keeps no others.
func (c *connPool) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.idle {
		s.Close()
	}
	c.idle = nil
	c.closed = true
}
