package server

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"minato/internal/sys/wake"
)

const (
	tcpIdle      = 10 * time.Second // without a question; RFC 7766, 6.2.3, recommends some seconds
	tcpWrite     = 5 * time.Second
	tcpConns     = 1024 // for each listener
	tcpPerClient = 64   // for each client address
	tcpMaxQuery  = 4096

	// tcpCaches multiplies the limits on connections of an endpoint of the DNS Service. One client may be a cache that
	// asks for a whole node, with a connection for each query in progress, as NodeLocal DNSCache does.
	tcpCaches = 16
	tcpLinger = time.Second // for a client to notice that the server closes the connection
)

// serveTCP accepts connections until the listener is closed, and returns when the last one has ended.
func (s *Server) serveTCP(ctx context.Context, l net.Listener) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	open := clients{most: tcpConns, mostEach: tcpPerClient}
	if s.cfg.AddrsExist {
		open.most = tcpCaches * tcpConns
		open.mostEach = tcpCaches * tcpPerClient
	}

	count := s.newCounters("tcp", l.Addr().(*net.TCPAddr).IP.To4() == nil)
	for {
		c, err := l.Accept()
		if errors.Is(err, net.ErrClosed) || (err != nil && ctx.Err() != nil) {
			return nil
		}

		if err != nil {
			s.log.Warn("dns: accepting a connection failed", "error", err)
			_ = wake.Sleep(ctx, 100*time.Millisecond) // out of file descriptors, say
			continue
		}

		s.accepted.Add(1)
		client := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
		if !s.admits(client) || !open.enter(client) {
			c.Close()
			continue
		}

		wg.Go(func() {
			defer open.leave(client)
			s.serveConn(ctx, c, client, count)
		})
	}
}

// clients counts connections by client.
type clients struct {
	most, mostEach int

	mu    sync.Mutex
	by    map[netip.Addr]int
	total int
}

func (c *clients) enter(a netip.Addr) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.total >= c.most || c.by[a] >= c.mostEach {
		return false
	}
	if c.by == nil {
		c.by = map[netip.Addr]int{}
	}
	c.by[a]++
	c.total++
	return true
}

func (c *clients) leave(a netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.total--
	c.by[a]--
	if c.by[a] == 0 {
		delete(c.by, a)
	}
}

// serveConn answers the questions of one connection in the order of their arrival. Answers of upstreams are sent when
// they come (RFC 7766, 6.2.1.1).
func (s *Server) serveConn(ctx context.Context, c net.Conn, client netip.Addr, count *counters) {
	stream := &stream{conn: c}
	defer stream.finish()

	if s.cfg.AddrsExist {
		defer func() {
			if ctx.Err() != nil {
				stream.sayGoodbye()
			}
		}()
	}

	interrupted := make(chan struct{})
	interrupt := context.AfterFunc(ctx, func() { c.SetReadDeadline(time.Unix(1, 0)); close(interrupted) })
	defer func() {
		if !interrupt() {
			<-interrupted // it must not change a later deadline
		}
	}()

	r := responder{s: s, count: count, tcp: true, client: client, later: stream.later}
	in := bufio.NewReaderSize(c, 2+tcpMaxQuery)
	var out []byte
	for {
		c.SetReadDeadline(time.Now().Add(tcpIdle))
		if ctx.Err() != nil { // it may have ended just before the deadline was set
			return
		}

		q, err := readFrame(in)
		if err != nil {
			return
		}

		r.began = time.Now()
		out = r.respond(out, q, maxTCP)
		if len(out) == 0 {
			continue
		}
		if stream.write(out) != nil {
			return
		}
		r.count.sent(r.zone, len(out), time.Since(r.began))
	}
}

// readFrame reads the length of a message and then the message. It is valid until the next read.
func readFrame(in *bufio.Reader) ([]byte, error) {
	head, err := in.Peek(2)
	if err != nil {
		return nil, err
	}

	n := int(binary.BigEndian.Uint16(head))
	if n > tcpMaxQuery {
		return nil, fmt.Errorf("a question of %d bytes: %w", n, io.ErrShortBuffer)
	}

	frame, err := in.Peek(2 + n)
	if err != nil {
		return nil, err
	}

	in.Discard(2 + n) //nolint:errcheck // just peeked at
	return frame[2:], nil
}

// stream writes the replies of one connection, some of them later and from other goroutines.
type stream struct {
	conn  net.Conn
	mu    sync.Mutex
	frame []byte
	wg    sync.WaitGroup // replies that are still to come
}

func (s *stream) write(reply []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.frame = append(binary.BigEndian.AppendUint16(s.frame[:0], uint16(len(reply))), reply...)
	s.conn.SetWriteDeadline(time.Now().Add(tcpWrite))
	_, err := s.conn.Write(s.frame)
	return err
}

// later is for responder.later. Sending does not wait until the client reads, because other clients wait for the same
// answer.
func (s *stream) later() func(reply []byte) {
	s.wg.Add(1)
	return func(reply []byte) {
		go func() {
			defer s.wg.Done()
			if s.write(reply) != nil {
				s.conn.Close() // ends the reader
			}
		}()
	}
}

// sayGoodbye sends the last replies and the end of the stream, and waits for the client to close its side. Closing with
// an unread query would reset the connection. That can destroy replies, and clients take it for a failure, whereas they
// simply repeat their query after a clean end (RFC 7766, 6.2.4).
func (s *stream) sayGoodbye() {
	s.wg.Wait()
	if half, ok := s.conn.(interface{ CloseWrite() error }); ok && half.CloseWrite() == nil {
		s.conn.SetReadDeadline(time.Now().Add(tcpLinger))
		_, _ = io.Copy(io.Discard, s.conn)
	}
}

// finish waits for the replies that will come later, and closes the connection.
func (s *stream) finish() {
	s.wg.Wait()
	s.conn.Close()
}
