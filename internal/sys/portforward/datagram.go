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
	// DefaultIdleTimeout matches conntrack's timeout for short UDP flows (nf_conntrack_udp_timeout). Keeping a session
	// longer is useless, because the node then picks a new endpoint anyway.
	DefaultIdleTimeout = 30 * time.Second
	// DefaultMaxSessions limits the sockets of one port.
	DefaultMaxSessions = 256
	// MaxDatagramSize is larger than the largest payload of a UDP datagram.
	MaxDatagramSize = 65535
)

// ErrNoTarget can be returned by a DialFunc for UDP, to drop the datagram without calling Config.OnError.
var ErrNoTarget = errors.New("there is no address to forward to")

// udpRelay forwards the datagrams of one port. It opens a backend socket for each client, so that replies can be
// matched to clients. Each client thus also has its own conntrack entry, and stays with one endpoint.
type udpRelay struct {
	forwarder *Forwarder
	conn      net.PacketConn
	dial      DialFunc

	done chan struct{} // closed when everything that was read has been forwarded

	mu       sync.Mutex
	closed   bool
	sessions map[netip.AddrPort]*udpSession // by client
	wg       sync.WaitGroup                 // the goroutines of the sessions
}

type udpSession struct {
	net.Conn
	lastUsed atomic.Int64 // time of the last datagram, in nanoseconds since 1970
}

func (c *udpSession) touch() { c.lastUsed.Store(time.Now().UnixNano()) }

// ServeUDP forwards the datagrams of conn in the background. Closing the result stops that, and closes conn.
func (f *Forwarder) ServeUDP(conn net.PacketConn, dial DialFunc) io.Closer {
	r := &udpRelay{
		forwarder: f,
		conn:      conn,
		dial:      dial,
		done:      make(chan struct{}),
		sessions:  map[netip.AddrPort]*udpSession{},
	}
	f.wg.Go(r.run)
	return r
}

// expiredDeadline is a deadline that interrupts a waiting Read. Data that was already read can still be forwarded.
var expiredDeadline = time.Unix(1, 0)

// Close ends the port and all sessions, after forwarding everything that was read.
func (r *udpRelay) Close() error {
	_ = r.conn.SetReadDeadline(expiredDeadline)
	<-r.done
	return r.conn.Close()
}

// run forwards the clients' datagrams until Close, and then ends all sessions.
func (r *udpRelay) run() {
	defer close(r.done)
	defer r.closeAllSessions()

	buf := make([]byte, MaxDatagramSize)
	for {
		n, from, err := r.conn.ReadFrom(buf)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return
		}
		if err == nil {
			err = r.forwardToBackend(from.(*net.UDPAddr).AddrPort(), buf[:n])
		}
		if err != nil && !r.forwarder.reportAndBackOff(r.conn.LocalAddr(), err) {
			return
		}
	}
}

// forwardToBackend forwards one datagram over the client's session. If that session has just been closed, it retries
// with a new one. Other write errors, such as a refusal by nftables, only lose the datagram.
func (r *udpRelay) forwardToBackend(client netip.AddrPort, datagram []byte) error {
	for {
		c, err := r.sessionFor(client)
		if err != nil || c == nil {
			return err
		}
		c.touch()
		if _, err := c.Write(datagram); !errors.Is(err, net.ErrClosed) {
			return nil
		}
		r.closeSession(client, c)
	}
}

// sessionFor returns the session of a client, and creates it if necessary. It returns nil and no error if dial returns
// ErrNoTarget.
func (r *udpRelay) sessionFor(client netip.AddrPort) (*udpSession, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if c := r.sessions[client]; c != nil {
		return c, nil
	}
	if len(r.sessions) >= r.forwarder.cfg.MaxSessions {
		r.evictIdlestSession()
	}

	conn, err := r.dial(r.forwarder.ctx)
	if errors.Is(err, ErrNoTarget) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	c := &udpSession{Conn: conn}
	c.touch()
	r.sessions[client] = c
	r.wg.Go(func() { r.forwardReplies(client, c) })
	return c, nil
}

// forwardReplies forwards the replies to a client, until neither side has sent anything for some time.
func (r *udpRelay) forwardReplies(client netip.AddrPort, c *udpSession) {
	defer r.closeSession(client, c)

	to := net.UDPAddrFromAddrPort(client)
	buf := make([]byte, MaxDatagramSize)
	for {
		idleSince := time.Unix(0, c.lastUsed.Load())
		_ = c.SetReadDeadline(idleSince.Add(r.forwarder.cfg.IdleTimeout))

		// Check for shutdown only now, because the line above may have replaced the deadline set by closeAllSessions.
		if r.isClosed() {
			return
		}

		n, err := c.Read(buf)
		switch {
		case err == nil:
			c.touch()
			_, _ = r.conn.WriteTo(buf[:n], to)
		case errors.Is(err, os.ErrDeadlineExceeded) && c.lastUsed.Load() > idleSince.UnixNano():
			// The client has sent something meanwhile, so the session is not idle.
		default: // idle, closed, or refused by the endpoint: the next datagram starts a new session
			return
		}
	}
}

func (r *udpRelay) isClosed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.closed
}

func (r *udpRelay) closeSession(client netip.AddrPort, c *udpSession) {
	c.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sessions[client] == c {
		delete(r.sessions, client)
	}
}

// evictIdlestSession ends the session that was idle for the longest time. The caller holds the mutex.
func (r *udpRelay) evictIdlestSession() {
	var client netip.AddrPort
	var idlest *udpSession
	for a, c := range r.sessions {
		if idlest == nil || c.lastUsed.Load() < idlest.lastUsed.Load() {
			client = a
			idlest = c
		}
	}
	idlest.Close()
	delete(r.sessions, client)
}

// closeAllSessions ends all sessions, after they have forwarded everything that they have read.
func (r *udpRelay) closeAllSessions() {
	r.mu.Lock()
	r.closed = true
	for _, c := range r.sessions {
		_ = c.SetReadDeadline(expiredDeadline)
	}
	r.mu.Unlock()
	r.wg.Wait()
}

// PipeDatagrams is like Pipe, for connections on which each Read returns one datagram. The first error closes both.
func PipeDatagrams(ctx context.Context, a, b net.Conn) {
	closeBoth := func() {
		a.Close()
		b.Close()
	}
	defer context.AfterFunc(ctx, closeBoth)()

	pass := func(to, from net.Conn) {
		defer closeBoth()
		buf := make([]byte, MaxDatagramSize)
		for {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			_, _ = to.Write(buf[:n]) // UDP may lose datagrams; a broken connection fails the next Read
		}
	}

	var back sync.WaitGroup
	back.Go(func() { pass(a, b) })
	pass(b, a)
	back.Wait()
}
