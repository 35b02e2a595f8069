package fleet

import (
	"context"
	"net"
	"sync"
)

// uplink is a node's connections to the API, over the node's own link. While the node is cut off, those there were end,
// and new ones wait, as they would for a network that is gone, but go on at once when it is back.
type uplink struct {
	connect func(context.Context) (net.Conn, error)

	mu         sync.Mutex
	linkCtx    context.Context // ends when the node is cut off
	cancelLink context.CancelFunc
	restored   chan struct{} // closed when the node is joined again; nil while it is not cut off
	conns      map[*uplinkConn]bool
}

func newUplink(connect func(context.Context) (net.Conn, error)) *uplink {
	u := &uplink{connect: connect, conns: map[*uplinkConn]bool{}}
	u.linkCtx, u.cancelLink = context.WithCancel(context.Background())
	return u
}

func (u *uplink) dial(ctx context.Context) (net.Conn, error) {
	for {
		u.mu.Lock()
		linkCtx := u.linkCtx
		restored := u.restored
		u.mu.Unlock()
		if restored == nil {
			c, err := u.connectWhileUp(ctx, linkCtx)
			if linkCtx.Err() == nil || ctx.Err() != nil {
				return c, err
			}
			continue
		}

		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-restored:
		}
	}
}

// connectWhileUp connects, unless the node is cut off before.
func (u *uplink) connectWhileUp(ctx, linkCtx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(linkCtx, cancel)()

	c, err := u.connect(ctx)
	if err != nil {
		return nil, err
	}

	u.mu.Lock()
	defer u.mu.Unlock()

	if linkCtx.Err() != nil {
		c.Close()
		return nil, linkCtx.Err()
	}

	conn := &uplinkConn{Conn: c, uplink: u}
	u.conns[conn] = true
	return conn, nil
}

func (u *uplink) isPartitioned() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.restored != nil
}

// setPartitioned cuts the node off, or joins it again.
func (u *uplink) setPartitioned(partitioned bool) {
	u.mu.Lock()
	defer u.mu.Unlock()

	switch {
	case partitioned && u.restored == nil:
		u.cancelLink()
		u.restored = make(chan struct{})
		for c := range u.conns {
			c.Conn.Close()
		}
		clear(u.conns)
	case !partitioned && u.restored != nil:
		u.linkCtx, u.cancelLink = context.WithCancel(context.Background())
		close(u.restored)
		u.restored = nil
	}
}

type uplinkConn struct {
	net.Conn
	uplink *uplink
}

func (c *uplinkConn) Close() error {
	c.uplink.mu.Lock()
	delete(c.uplink.conns, c)
	c.uplink.mu.Unlock()
	return c.Conn.Close()
}
