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
	tcpIdleTimeout       = 10 * time.Second // without a question; RFC 7766, 6.2.3, recommends some seconds
	tcpWriteTimeout      = 5 * time.Second
	maxTCPConns          = 1024 // for each listener
	maxTCPConnsPerClient = 64   // for each client address
	maxTCPQuerySize      = 4096

	// endpointConnFactor multiplies the limits on connections of an endpoint of the DNS Service. One client may be a cache that
	// asks for a whole node, with a connection for each query in progress, as NodeLocal DNSCache does.
	endpointConnFactor = 16
	tcpLingerTimeout   = time.Second // for a client to notice that the server closes the connection
)

// serveTCP accepts connections until the listener is closed, and returns when the last one has ended.
func (s *Server) serveTCP(ctx context.Context, l net.Listener) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	limiter := connLimiter{maxTotal: maxTCPConns, maxPerClient: maxTCPConnsPerClient}
	if s.cfg.AddrsExist {
		limiter.maxTotal = endpointConnFactor * maxTCPConns
		limiter.maxPerClient = endpointConnFactor * maxTCPConnsPerClient
	}

	counters := s.newCounters("tcp", l.Addr().(*net.TCPAddr).IP.To4() == nil)
	for {
		conn, err := l.Accept()
		if errors.Is(err, net.ErrClosed) || (err != nil && ctx.Err() != nil) {
			return nil
		}

		if err != nil {
			s.log.Warn("dns: accepting a connection failed", "error", err)
			_ = wake.Sleep(ctx, 100*time.Millisecond) // out of file descriptors, say
			continue
		}

		s.acceptedConns.Add(1)
		client := conn.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
		if !s.isClientAllowed(client) || !limiter.tryAcquire(client) {
			conn.Close()
			continue
		}

		wg.Go(func() {
			defer limiter.releaseConn(client)
			s.serveConn(ctx, conn, client, counters)
		})
	}
}

// connLimiter counts connections by client.
type connLimiter struct {
	maxTotal, maxPerClient int

	mu            sync.Mutex
	connsByClient map[netip.Addr]int
	total         int
}

func (l *connLimiter) tryAcquire(client netip.Addr) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.total >= l.maxTotal || l.connsByClient[client] >= l.maxPerClient {
		return false
	}
	if l.connsByClient == nil {
		l.connsByClient = map[netip.Addr]int{}
	}
	l.connsByClient[client]++
	l.total++
	return true
}

func (l *connLimiter) releaseConn(client netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total--
	l.connsByClient[client]--
	if l.connsByClient[client] == 0 {
		delete(l.connsByClient, client)
	}
}

// serveConn answers the questions of one connection in the order of their arrival. Answers of upstreams are sent when
// they come (RFC 7766, 6.2.1.1).
func (s *Server) serveConn(ctx context.Context, conn net.Conn, client netip.Addr, counters *socketCounters) {
	writer := &replyWriter{conn: conn}
	defer writer.waitAndClose()

	if s.cfg.AddrsExist {
		defer func() {
			if ctx.Err() != nil {
				writer.closeGracefully()
			}
		}()
	}

	interrupted := make(chan struct{})
	stopInterrupt := context.AfterFunc(ctx, func() { conn.SetReadDeadline(time.Unix(1, 0)); close(interrupted) })
	defer func() {
		if !stopInterrupt() {
			<-interrupted // it must not change a later deadline
		}
	}()

	r := responder{server: s, counters: counters, overTCP: true, client: client, deferReply: writer.deferReply}
	reader := bufio.NewReaderSize(conn, 2+maxTCPQuerySize)
	var out []byte
	for {
		conn.SetReadDeadline(time.Now().Add(tcpIdleTimeout))
		if ctx.Err() != nil { // it may have ended just before the deadline was set
			return
		}

		request, err := readFrame(reader)
		if err != nil {
			return
		}

		r.receivedAt = time.Now()
		out = r.respond(out, request, maxTCPSize)
		if len(out) == 0 {
			continue
		}
		if writer.writeReply(out) != nil {
			return
		}
		r.counters.observeReply(r.zone, len(out), time.Since(r.receivedAt))
	}
}

// readFrame reads the length of a message and then the message. It is valid until the next read.
func readFrame(reader *bufio.Reader) ([]byte, error) {
	head, err := reader.Peek(2)
	if err != nil {
		return nil, err
	}

	length := int(binary.BigEndian.Uint16(head))
	if length > maxTCPQuerySize {
		return nil, fmt.Errorf("a question of %d bytes: %w", length, io.ErrShortBuffer)
	}

	frame, err := reader.Peek(2 + length)
	if err != nil {
		return nil, err
	}

	reader.Discard(2 + length) //nolint:errcheck // just peeked at
	return frame[2:], nil
}

// replyWriter writes the replies of one connection, some of them later and from other goroutines.
type replyWriter struct {
	conn     net.Conn
	mu       sync.Mutex
	frame    []byte
	deferred sync.WaitGroup // replies that are still to come
}

func (w *replyWriter) writeReply(reply []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.frame = append(binary.BigEndian.AppendUint16(w.frame[:0], uint16(len(reply))), reply...)
	w.conn.SetWriteDeadline(time.Now().Add(tcpWriteTimeout))
	_, err := w.conn.Write(w.frame)
	return err
}

// deferReply is for responder.deferReply. Sending does not wait until the client reads, because other clients wait for the same
// answer.
func (w *replyWriter) deferReply() func(reply []byte) {
	w.deferred.Add(1)
	return func(reply []byte) {
		go func() {
			defer w.deferred.Done()
			if w.writeReply(reply) != nil {
				w.conn.Close() // ends the reader
			}
		}()
	}
}

// closeGracefully sends the last replies and the end of the stream, and waits for the client to close its side. Closing with
// an unread query would reset the connection. That can destroy replies, and clients take it for a failure, whereas they
// simply repeat their query after a clean end (RFC 7766, 6.2.4).
func (w *replyWriter) closeGracefully() {
	w.deferred.Wait()
	if half, ok := w.conn.(interface{ CloseWrite() error }); ok && half.CloseWrite() == nil {
		w.conn.SetReadDeadline(time.Now().Add(tcpLingerTimeout))
		_, _ = io.Copy(io.Discard, w.conn)
	}
}

// waitAndClose waits for the replies that will come later, and closes the connection.
func (w *replyWriter) waitAndClose() {
	w.deferred.Wait()
	w.conn.Close()
}
