package fleet

import (
	"context"
	"net"
	"sync"
)

// uplink manages a node's connections to the API server. When the node is partitioned, existing connections are closed
// and new dials block, as they would on a dead network. Blocked dials resume as soon as the partition ends.
type uplink struct {
	connect func(context.Context) (net.Conn, error)

	mu             sync.Mutex
	linkCtx        context.Context // canceled when the node is partitioned
	cancelLink     context.CancelFunc
	partitionEnded chan struct{} // nil unless the node is partitioned; closed when the partition ends
	conns          map[*uplinkConn]bool
}

func newUplink(connect func(context.Context) (net.Conn, error)) *uplink {
	u := &uplink{connect: connect, conns: map[*uplinkConn]bool{}}
	u.linkCtx, u.cancelLink = context.WithCancel(context.Background())
	return u
}

// dial connects to the API server, waiting for any partition to end first.
func (u *uplink) dial(ctx context.Context) (net.Conn, error) {
	for {
		u.mu.Lock()
		linkCtx := u.linkCtx
		restored := u.partitionEnded
		u.mu.Unlock()

		if restored == nil { // the node is not partitioned
			c, err := u.connectUnlessPartitioned(ctx, linkCtx)
			if linkCtx.Err() == nil || ctx.Err() != nil {
				return c, err
			}
			continue // a partition began during the dial, so wait for its end
		}

		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-restored:
		}
	}
}

// connectUnlessPartitioned dials the API server, and adds the connection to u.conns. It fails if the node is
// partitioned before the dial completes.
func (u *uplink) connectUnlessPartitioned(ctx, linkCtx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(linkCtx, cancel)()

	c, err := u.connect(ctx)
	if err != nil {
		return nil, err
	}

	u.mu.Lock()
	defer u.mu.Unlock()

	// A partition that began during the dial has closed only the connections in u.conns, so close this one here.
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
	return u.partitionEnded != nil
}

// setPartitioned starts or ends a partition. Starting one closes all open connections.
func (u *uplink) setPartitioned(partitioned bool) {
	u.mu.Lock()
	defer u.mu.Unlock()

	switch {
	case partitioned && u.partitionEnded == nil:
		u.cancelLink()
		u.partitionEnded = make(chan struct{})
		for c := range u.conns {
			c.Conn.Close()
		}
		clear(u.conns)
	case !partitioned && u.partitionEnded != nil:
		u.linkCtx, u.cancelLink = context.WithCancel(context.Background())
		close(u.partitionEnded)
		u.partitionEnded = nil
	}
}

// uplinkConn is a connection that removes itself from its uplink when closed.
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
