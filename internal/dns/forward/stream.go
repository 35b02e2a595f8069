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
	defaultMaxIdle = 8 // connections of one upstream
	defaultIdleFor = 10 * time.Second
)

// streams has the connections over TCP or TLS to one upstream. They are expensive to open, so they are kept for the
// next question. It is safe for concurrent use.
type streams struct {
	connect func(ctx context.Context, network string) (net.Conn, error)
	tls     *tls.Config // nil: plain TCP
	reuse   ConnReuse

	mu     sync.Mutex
	idle   []*stream // the last one was used last
	closed bool
}

type stream struct {
	net.Conn
	opened, used time.Time
}

// ask asks on a connection that no other question uses at the same time. If the upstream has closed a kept connection,
// it tries another one. A timeout that is not 0 limits the wait for the answer.
func (c *streams) ask(ctx context.Context, q request, timeout time.Duration) (*dns.Msg, error) {
	for {
		var conn *stream
		if !q.again {
			conn = c.take()
		}

		kept := conn != nil
		if !kept {
			var err error
			if conn, err = c.dial(ctx, timeout > 0); err != nil {
				return nil, fmt.Errorf("connect: %w", err)
			}
		}

		m, err := q.exchange(ctx, conn, timeout)
		if err == nil {
			c.put(conn)
			return m, nil
		}

		conn.Close()
		if !kept || ctx.Err() != nil || (timeout > 0 && timedOut(err)) {
			return nil, err
		}
	}
}

// dial opens a connection. With limited, it leaves time for another attempt.
func (c *streams) dial(ctx context.Context, limited bool) (*stream, error) {
	if limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, patience)
		defer cancel()
	}

	conn, err := c.connect(ctx, "tcp")
	if err != nil {
		return nil, err
	}

	if c.tls != nil {
		secure := tls.Client(conn, c.tls)
		if err := secure.HandshakeContext(ctx); err != nil {
			conn.Close()
			return nil, err
		}
		conn = secure
	}
	return &stream{Conn: conn, opened: time.Now()}, nil
}

// take returns a kept connection, nil when there is none.
func (c *streams) take() *stream {
	c.expire()
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.idle) == 0 {
		return nil
	}
	last := c.idle[len(c.idle)-1]
	c.idle = c.idle[:len(c.idle)-1]
	return last
}

func (c *streams) put(conn *stream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.reuse.IdleTimeout < 0 || len(c.idle) >= cmp.Or(c.reuse.MaxIdle, defaultMaxIdle) ||
		conn.SetDeadline(time.Time{}) != nil {
		conn.Close()
		return
	}
	conn.used = time.Now()
	c.idle = append(c.idle, conn)
}

// expire closes the kept connections that are too old.
func (c *streams) expire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idle = slices.DeleteFunc(c.idle, func(s *stream) bool {
		old := time.Since(s.used) >= cmp.Or(c.reuse.IdleTimeout, defaultIdleFor) ||
			(c.reuse.MaxAge > 0 && time.Since(s.opened) >= c.reuse.MaxAge)
		if old {
			s.Close()
		}
		return old
	})
}

// close closes the kept connections, and keeps no others.
func (c *streams) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.idle {
		s.Close()
	}
	c.idle = nil
	c.closed = true
}
