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
	tcpIdleTimeout   = 10 * time.Second // RFC 7766, 6.2.3, recommends a timeout on the order of seconds
	tcpWriteTimeout  = 5 * time.Second
	tcpLingerTimeout = time.Second // time for a client to notice that the server is closing the connection

	maxTCPConns          = 1024 // per listener
	maxTCPConnsPerClient = 64   // per client address
	maxTCPQuerySize      = 4096

	// serviceEndpointConnFactor multiplies the connection limits when the server is an endpoint of the DNS Service. A
	// single client may then be a cache for a whole node, such as NodeLocal DNSCache, which opens a connection for each
	// query in flight.
	serviceEndpointConnFactor = 16
)

// serveTCP accepts connections until the listener is closed, and returns after the last connection has ended.
func (s *Server) serveTCP(ctx context.Context, l net.Listener) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	limiter := connLimiter{maxTotal: maxTCPConns, maxPerClient: maxTCPConnsPerClient}
	if s.cfg.AddrsExist { // the server is an endpoint of the DNS Service
		limiter.maxTotal = serviceEndpointConnFactor * maxTCPConns
		limiter.maxPerClient = serviceEndpointConnFactor * maxTCPConnsPerClient
	}

	counters := s.newCounters("tcp", l.Addr().(*net.TCPAddr).IP)
	for {
		conn, err := l.Accept()
		if errors.Is(err, net.ErrClosed) || (err != nil && ctx.Err() != nil) {
			return nil
		}
		if err != nil {
			s.log.Warn("dns: accepting a connection failed", "error", err)
			_ = wake.Sleep(ctx, 100*time.Millisecond) // the process may be out of file descriptors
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

// connLimiter limits the number of open connections, in total and per client. It is safe for concurrent use.
type connLimiter struct {
	maxTotal, maxPerClient int

	mu            sync.Mutex
	connsByClient map[netip.Addr]int
	total         int
}

// tryAcquire counts a new connection of a client. It returns false if that would exceed a limit.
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

// serveConn answers the queries on one connection in the order in which they arrive. Replies from upstreams are sent as
// soon as they are available, which may be out of order (RFC 7766, 6.2.1.1).
func (s *Server) serveConn(ctx context.Context, conn net.Conn, client netip.Addr, counters *socketCounters) {
	writer := &replyWriter{conn: conn}
	defer writer.waitAndClose()

	// If the server is an endpoint of the DNS Service, close connections without a TCP reset at shutdown. Clients then
	// simply retry.
	if s.cfg.AddrsExist {
		defer func() {
			if ctx.Err() != nil {
				writer.closeGracefully()
			}
		}()
	}

	// When ctx is done, a deadline in the past interrupts a blocked read.
	interrupted := make(chan struct{})
	stopInterrupt := context.AfterFunc(ctx, func() {
		conn.SetReadDeadline(time.Unix(1, 0))
		close(interrupted)
	})
	defer func() {
		if !stopInterrupt() {
			<-interrupted // let the callback finish, or it could overwrite the deadline of closeGracefully
		}
	}()

	r := responder{server: s, counters: counters, overTCP: true, client: client, deferReply: writer.deferReply}
	reader := bufio.NewReaderSize(conn, 2+maxTCPQuerySize)
	var out []byte
	for {
		conn.SetReadDeadline(time.Now().Add(tcpIdleTimeout))
		if ctx.Err() != nil { // SetReadDeadline above may have undone the deadline that cancellation set
			return
		}

		request, err := readFrame(reader)
		if err != nil {
			return
		}

		r.receivedAt = time.Now()
		out = r.respond(out, request, maxTCPSize)
		if len(out) == 0 {
			continue // there is no reply, or it is sent later
		}
		if err := writer.writeReply(out); err != nil {
			return
		}
		r.counters.observeReply(r.metricsZone, len(out), time.Since(r.receivedAt))
	}
}

// readFrame reads one length-prefixed DNS message. The result is valid until the next read.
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

// replyWriter writes the replies of one TCP connection. It is safe for concurrent use, because deferred replies are
// sent from other goroutines.
type replyWriter struct {
	conn            net.Conn
	mu              sync.Mutex
	frame           []byte         // reused write buffer
	deferredReplies sync.WaitGroup // deferred replies that are not written yet
}

// writeReply writes one reply, prefixed with its length.
func (w *replyWriter) writeReply(reply []byte) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.frame = binary.BigEndian.AppendUint16(w.frame[:0], uint16(len(reply)))
	w.frame = append(w.frame, reply...)

	w.conn.SetWriteDeadline(time.Now().Add(tcpWriteTimeout))
	_, err := w.conn.Write(w.frame)
	return err
}

// deferReply implements responder.deferReply. The returned function writes in a new goroutine, so that a slow client
// does not block others that are waiting for the same answer.
func (w *replyWriter) deferReply() func(reply []byte) {
	w.deferredReplies.Add(1)
	return func(reply []byte) {
		go func() {
			defer w.deferredReplies.Done()
			if err := w.writeReply(reply); err != nil {
				w.conn.Close() // also ends the read loop
			}
		}()
	}
}

// closeGracefully waits for the deferred replies, closes the write side, and waits for the client to close its side.
//
// Closing a socket that has an unread query would reset the connection. A reset can destroy replies in transit, and
// clients treat it as a failure. After a clean close, they simply repeat their query (RFC 7766, 6.2.4).
func (w *replyWriter) closeGracefully() {
	w.deferredReplies.Wait()

	halfCloser, ok := w.conn.(interface{ CloseWrite() error })
	if !ok {
		return
	}
	if err := halfCloser.CloseWrite(); err != nil {
		return
	}

	w.conn.SetReadDeadline(time.Now().Add(tcpLingerTimeout))
	_, _ = io.Copy(io.Discard, w.conn)
}

// waitAndClose waits until all deferred replies are written, and closes the connection.
func (w *replyWriter) waitAndClose() {
	w.deferredReplies.Wait()
	w.conn.Close()
}
