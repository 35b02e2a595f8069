package portforward

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// DefaultIdleTimeout is conntrack's timeout for UDP flows that are not streams (nf_conntrack_udp_timeout). After that
	// time the node chooses a new endpoint in any case.
	DefaultIdleTimeout = 30 * time.Second
	// DefaultMaxSessions limits the sockets of one port.
	DefaultMaxSessions = 256
	// MaxDatagramSize is larger than the largest payload of a UDP datagram.
	MaxDatagramSize = 65535
)

// ErrNoTarget is an error of a Dial for UDP that only drops the datagram. Other errors are reported too.
var ErrNoTarget = errors.New("there is no address to forward to")

// relay forwards the datagrams of one port. It dials for each client. So it can tell the replies apart, and conntrack
// sees each client as a separate one, which keeps its endpoint.
type relay struct {
	f    *Forwarder
	conn net.PacketConn
	dial DialFunc

	done chan struct{} // closed when everything that was read has been forwarded

	mu       sync.Mutex
	closed   bool
	sessions map[netip.AddrPort]*session // by client
	work     sync.WaitGroup              // the goroutines of the sessions
}

type session struct {
	net.Conn
	used atomic.Int64 // time of the last datagram, in nanoseconds since 1970
}

func (c *session) touch() { c.used.Store(time.Now().UnixNano()) }

// ServeUDP serves the datagrams of a port in the background, until the result is closed. That closes the port too.
func (f *Forwarder) ServeUDP(conn net.PacketConn, dial DialFunc) io.Closer {
	r := &relay{f: f, conn: conn, dial: dial, done: make(chan struct{}), sessions: map[netip.AddrPort]*session{}}
	f.work.Go(r.run)
	return r
}

// past is a deadline that interrupts a waiting Read. Data that was already read can still be forwarded.
var past = time.Unix(1, 0)

// Close ends the port and all sessions, after forwarding everything that was read.
func (r *relay) Close() error {
	_ = r.conn.SetReadDeadline(past)
	<-r.done
	return r.conn.Close()
}

// run forwards the clients' datagrams until Close, and then ends all sessions.
func (r *relay) run() {
	defer close(r.done)
	defer r.endAll()

	buf := make([]byte, MaxDatagramSize)
	for {
		n, from, err := r.conn.ReadFrom(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		if err == nil {
			err = r.send(from.(*net.UDPAddr).AddrPort(), buf[:n])
		}
		if err != nil && !r.f.pause(r.conn.LocalAddr(), err) {
			return
		}
	}
}

// send forwards one datagram. If nftables refuses it, it is lost, as any datagram may be. If the client's session has
// just ended, send opens a new one.
func (r *relay) send(client netip.AddrPort, datagram []byte) error {
	for {
		c, err := r.session(client)
		if err != nil || c == nil {
			return err
		}
		c.touch()
		if _, err := c.Write(datagram); !errors.Is(err, net.ErrClosed) {
			return nil
		}
		r.end(client, c)
	}
}

// session returns the session of a client, and creates it if necessary. It returns nil after ErrNoTarget.
func (r *relay) session(client netip.AddrPort) (*session, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if c := r.sessions[client]; c != nil {
		return c, nil
	}
	if len(r.sessions) >= r.f.cfg.MaxSessions {
		r.endQuietest()
	}

	conn, err := r.dial(r.f.ctx)
	if errors.Is(err, ErrNoTarget) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}

	c := &session{Conn: conn}
	c.touch()
	r.sessions[client] = c
	r.work.Go(func() { r.answers(client, c) })
	return c, nil
}

// answers forwards the replies to a client, until neither side has sent anything for some time.
func (r *relay) answers(client netip.AddrPort, c *session) {
	defer r.end(client, c)

	to := net.UDPAddrFromAddrPort(client)
	buf := make([]byte, MaxDatagramSize)
	for {
		until := time.Unix(0, c.used.Load()).Add(r.f.cfg.IdleTimeout)
		_ = c.SetReadDeadline(until)
		if r.ending() { // checked only now, because SetReadDeadline may have overwritten the deadline of endAll
			return
		}

		n, err := c.Read(buf)
		switch {
		case err == nil:
			c.touch()
			_, _ = r.conn.WriteTo(buf[:n], to)
		case errors.Is(err, os.ErrDeadlineExceeded) && c.used.Load() > until.Add(-r.f.cfg.IdleTimeout).UnixNano():
		default: // idle, closed, or refused by the endpoint: the next datagram starts a new session
			return
		}
	}
}

func (r *relay) ending() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.closed
}

func (r *relay) end(client netip.AddrPort, c *session) {
	c.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sessions[client] == c {
		delete(r.sessions, client)
	}
}

// endQuietest ends the session that was idle for the longest time. The caller holds the mutex.
func (r *relay) endQuietest() {
	var client netip.AddrPort
	var quietest *session
	for a, c := range r.sessions {
		if quietest == nil || c.used.Load() < quietest.used.Load() {
			client = a
			quietest = c
		}
	}
	quietest.Close()
	delete(r.sessions, client)
}

// endAll ends all sessions, after they have forwarded everything that they have read.
func (r *relay) endAll() {
	r.mu.Lock()
	r.closed = true
	for _, c := range r.sessions {
		_ = c.SetReadDeadline(past)
	}
	r.mu.Unlock()
	r.work.Wait()
}

// PipeDatagrams is like Join for connections on which each Read returns one datagram. The first error ends both.
func PipeDatagrams(ctx context.Context, a, b net.Conn) {
	closeBoth := func() {
		a.Close()
		b.Close()
	}
	defer context.AfterFunc(ctx, closeBoth)()

	pass := func(to, from net.Conn) {
		defer closeBoth()
		for buf := make([]byte, MaxDatagramSize); ; {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			_, _ = to.Write(buf[:n]) // any datagram may be lost; the other direction notices a broken connection
		}
	}

	var back sync.WaitGroup
	back.Go(func() { pass(a, b) })
	pass(b, a)
	back.Wait()
}
