package apiserver

import (
	"context"
	"errors"
	"net"
)

// errAPIStopped is returned to components of this process that call its API after the API has ended.
var errAPIStopped = errors.New("the API of this process has ended")

// loopbackDialer connects the components of this process to its API, and fails once that API has stopped. During
// `minato up --replace`, they would otherwise reach the new process on the same ports. That would deadlock, because the
// new process waits for this one to exit.
type loopbackDialer struct {
	ctx    context.Context // ends with the API
	cancel context.CancelFunc
}

func newLoopbackDialer() *loopbackDialer {
	d := &loopbackDialer{}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	return d
}

func (d *loopbackDialer) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Abort the dial when the API stops.
	defer context.AfterFunc(d.ctx, cancel)()

	c, err := new(net.Dialer).DialContext(ctx, network, addr)
	// If the API stopped during the dial, the connection may lead to the process that replaces this one.
	if d.ctx.Err() != nil {
		if err == nil {
			c.Close()
		}
		return nil, errAPIStopped
	}
	if err != nil {
		return nil, err
	}
	return &loopbackConn{Conn: c, stopAutoClose: context.AfterFunc(d.ctx, func() { c.Close() })}, nil
}

// loopbackConn is closed when the API ends.
type loopbackConn struct {
	net.Conn
	stopAutoClose func() bool
}

func (c *loopbackConn) Close() error {
	c.stopAutoClose()
	return c.Conn.Close()
}
