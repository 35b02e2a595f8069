// Package portforward forwards the TCP connections and UDP datagrams that arrive at local ports. The caller opens the
// ports, and decides where each client is connected to.
package portforward

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// DialFunc opens the backend connection for one client. For TCP it must return a Stream. It is called concurrently.
type DialFunc func(ctx context.Context) (net.Conn, error)

// Stream is a net.TCPConn, or a wrapper that can also be half-closed and reset.
type Stream interface {
	net.Conn
	CloseWrite() error
	SetLinger(seconds int) error
}

// Config configures a Forwarder.
type Config struct {
	// OnError is called when a port fails to serve a client, for example because too many files are open.
	OnError func(port net.Addr, err error)
	// IdleTimeout is the time without a datagram after which a UDP session closes. The default is DefaultIdleTimeout.
	IdleTimeout time.Duration
	// MaxSessions limits the UDP clients of each port. A new client then replaces the one that has been idle the
	// longest. The default is DefaultMaxSessions.
	MaxSessions int
	// HalfCloseTimeout is how long a TCP connection may be idle after one side has closed; 0 is forever.
	HalfCloseTimeout time.Duration
	// HandoverGracePeriod is how long connections may continue after the next process has taken over the ports. The
	// default is one minute.
	HandoverGracePeriod time.Duration
}

// UntrustedHalfCloseTimeout is the HalfCloseTimeout for untrusted clients. Without it, they could use up a connection
// limit with half-closed connections.
const UntrustedHalfCloseTimeout = time.Minute

// Forwarder serves any number of ports.
type Forwarder struct {
	cfg    Config
	ctx    context.Context // cancelled to end all connections
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// New returns a Forwarder without ports.
func New(cfg Config) *Forwarder {
	cfg.IdleTimeout = cmp.Or(cfg.IdleTimeout, DefaultIdleTimeout)
	cfg.MaxSessions = cmp.Or(cfg.MaxSessions, DefaultMaxSessions)
	cfg.HandoverGracePeriod = cmp.Or(cfg.HandoverGracePeriod, time.Minute)
	f := &Forwarder{cfg: cfg}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	return f
}

// Shutdown closes all connections, and waits for that. The caller must close the ports first. If they were handed over
// to the next process, existing connections get HandoverGracePeriod to finish.
func (f *Forwarder) Shutdown(handedOver bool) {
	if handedOver {
		defer time.AfterFunc(f.cfg.HandoverGracePeriod, f.cancel).Stop()
	} else {
		f.cancel()
	}
	f.wg.Wait()
	f.cancel()
}

// ServeTCP serves the connections of a listener in the background, until it is closed. If dial fails, the client gets a
// reset.
func (f *Forwarder) ServeTCP(l net.Listener, dial DialFunc) {
	f.wg.Go(func() {
		for {
			c, err := l.Accept()
			switch {
			case errors.Is(err, net.ErrClosed):
				return
			case err == nil:
				f.wg.Go(func() { f.forwardConn(c.(Stream), dial) })
			case !f.reportAndBackOff(l.Addr(), err):
				return
			}
		}
	})
}

func (f *Forwarder) forwardConn(client Stream, dial DialFunc) {
	server, err := dial(f.ctx)
	if err != nil {
		_ = client.SetLinger(0) // makes Close send a reset
		client.Close()
		return
	}
	Pipe(f.ctx, client, server.(Stream), f.cfg.HalfCloseTimeout)
}

// Pipe copies in both directions until both sides have closed or ctx is canceled, and then closes the connections. See
// Config.HalfCloseTimeout.
func Pipe(ctx context.Context, a, b Stream, halfCloseTimeout time.Duration) {
	closeBoth := func() {
		a.Close()
		b.Close()
	}
	defer closeBoth()
	defer context.AfterFunc(ctx, closeBoth)()

	var both sync.WaitGroup
	both.Go(func() { copyOneDirection(a, b, halfCloseTimeout) })
	both.Go(func() { copyOneDirection(b, a, halfCloseTimeout) })
	both.Wait()
}

// copyOneDirection copies until from ends, and then half-closes to. From then on, the opposite direction may be idle
// for at most halfCloseTimeout. After an error, it closes both connections.
func copyOneDirection(to, from Stream, halfCloseTimeout time.Duration) {
	n, err := io.Copy(to, from)

	// A read deadline is set only after the opposite direction has ended. Keep extending it while data still flows.
	for n > 0 && errors.Is(err, os.ErrDeadlineExceeded) {
		_ = from.SetReadDeadline(time.Now().Add(halfCloseTimeout))
		n, err = io.Copy(to, from)
	}

	if err != nil {
		_ = to.SetLinger(0) // makes Close send a reset, so that the peer notices the failure
		to.Close()
		from.Close()
		return
	}

	// Pass the EOF on, and start the timeout of the opposite direction, which reads from "to".
	_ = to.CloseWrite()
	if halfCloseTimeout > 0 {
		_ = to.SetReadDeadline(time.Now().Add(halfCloseTimeout))
	}
}

// reportAndBackOff reports a temporary error, and waits a moment. It returns false if the Forwarder is shutting down.
func (f *Forwarder) reportAndBackOff(port net.Addr, err error) bool {
	if f.ctx.Err() != nil {
		return false
	}
	f.cfg.OnError(port, err)
	select {
	case <-f.ctx.Done():
		return false
	case <-time.After(100 * time.Millisecond):
		return true
	}
}
