package stream

import (
	"container/list"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"minato/internal/route"
	"minato/internal/sys/wake"
)

const (
	maxSessions     = 8192 // across all ports; each session has a socket and a goroutine
	maxDatagramSize = 1 << 16
	udpDrainTimeout = time.Second // time for in-flight responses when the Server stops
)

// udpSocket is the UDP listener for one port and address. Responses are sent through it, so that they have the source
// address that the client expects.
type udpSocket struct {
	server *Server
	port   *port
	conn   *net.UDPConn

	// Guarded by sessionTable.mu.
	byClient map[netip.AddrPort]*session
	lru      list.List // of *session, ordered by the client's last datagram, newest first
	closed   bool
}

// session associates one client address and port with one backend.
type session struct {
	client       netip.AddrPort
	backend      *net.UDPConn
	stream       *route.Stream // config that last listed this backend; used only by readLoop
	idleTimeout  time.Duration
	lastActiveAt atomic.Pointer[time.Time]

	// Guarded by sessionTable.mu.
	lruElement       *list.Element // nil once the session has ended
	pendingResponses int           // datagrams still expected from the backend
}

// sessionTable limits the total number of UDP sessions across all sockets.
type sessionTable struct {
	mu          sync.Mutex
	maxSessions int
	count       int
	sockets     []*udpSocket
	bufferPool  sync.Pool // shared, so that an idle session holds no buffer
}

func (s *Server) listenUDP(p *port, name, addr string) (io.Closer, error) {
	c, err := s.cfg.HandoverSockets.PacketConn(name, func() (net.PacketConn, error) {
		return s.cfg.Netns.ListenPacket(s.ctx, "udp", addr)
	})
	if err != nil {
		return nil, err
	}

	u := &udpSocket{server: s, port: p, conn: c.(*net.UDPConn), byClient: map[netip.AddrPort]*session{}}
	s.sessions.mu.Lock()
	defer s.sessions.mu.Unlock()
	s.sessions.sockets = append(s.sessions.sockets, u)
	s.wg.Go(u.readLoop)
	return u, nil
}

func (u *udpSocket) readLoop() {
	buf := make([]byte, maxDatagramSize)
	for {
		n, client, err := u.conn.ReadFromUDPAddrPort(buf)
		switch {
		// A deadline is set only by drain, to stop this loop. Other read errors are ignored.
		case errors.Is(err, net.ErrClosed), errors.Is(err, os.ErrDeadlineExceeded):
			return
		case err == nil:
			if err := u.forwardToBackend(client, buf[:n]); err != nil {
				u.server.logForwardError(u.port, client, err)
			}
		}
	}
}

// forwardToBackend sends a client's datagram to its session's backend, creating the session if needed. As with nginx's
// proxy_responses, each datagram adds to the expected responses, and the session ends once all have arrived.
func (u *udpSocket) forwardToBackend(client netip.AddrPort, datagram []byte) error {
	stream := u.port.stream.Load()
	if !u.server.cfg.Admit(stream.Class, normalizeAddr(client).Addr(), nil) {
		return errClientDenied
	}

	responses := stream.Class.StreamSettings.ExpectedUDPResponses
	s := u.resumeSession(client, responses)
	if s != nil && s.stream != stream {
		// The config has changed. End the session if its backend was removed, or a busy client would use it forever.
		backend := normalizeAddr(s.backend.RemoteAddr().(*net.UDPAddr).AddrPort())
		addrs, _ := u.server.backendAddrs(stream)
		if slices.Contains(addrs, backend) {
			s.stream = stream
		} else {
			u.endSession(s)
			s = nil
		}
	}

	if s == nil {
		c, err := u.server.dialBackend(u.port, stream)
		if err != nil {
			return err
		}

		s = &session{
			client:           client,
			backend:          c.(*net.UDPConn),
			stream:           stream,
			pendingResponses: responses,
			idleTimeout:      stream.Class.StreamSettings.IdleTimeout,
		}

		s.markActive()
		// Close the backend socket after this datagram if no response is expected, or if the port has been closed.
		if responses == 0 || !u.addSession(s) {
			defer c.Close()
		}
	}

	_, err := s.backend.Write(datagram)
	if errors.Is(err, syscall.ECONNREFUSED) {
		u.endSession(s)
	}
	return err
}

func (s *session) markActive() {
	now := time.Now()
	s.lastActiveAt.Store(&now)
}

// resumeSession returns the client's session, or nil if it has none. It marks the session as active, and adds to its
// number of expected responses.
func (u *udpSocket) resumeSession(client netip.AddrPort, responses int) *session {
	table := &u.server.sessions
	table.mu.Lock()
	defer table.mu.Unlock()

	s := u.byClient[client]
	if s != nil {
		s.pendingResponses += responses
		s.markActive()
		u.lru.MoveToFront(s.lruElement)
	}
	return s
}

// addSession registers a session and starts forwarding its responses. It returns false if the socket is closed. At the
// limit, it evicts the least recently used session of the socket with the most sessions, so that a flood on one port
// does not affect the others.
func (u *udpSocket) addSession(s *session) bool {
	table := &u.server.sessions
	table.mu.Lock()
	defer table.mu.Unlock()

	if u.closed {
		return false
	}
	if table.count >= table.maxSessions {
		fullest := slices.MaxFunc(table.sockets, func(a, b *udpSocket) int { return a.lru.Len() - b.lru.Len() })
		fullest.endSessionLocked(fullest.lru.Back().Value.(*session))
	}

	table.count++
	s.lruElement = u.lru.PushFront(s)
	u.byClient[s.client] = s
	u.server.wg.Go(func() { u.forwardResponses(s) })
	return true
}

func (u *udpSocket) endSession(s *session) {
	u.server.sessions.mu.Lock()
	defer u.server.sessions.mu.Unlock()
	u.endSessionLocked(s)
}

// endSessionLocked removes a session and closes its backend socket. The caller holds sessionTable.mu.
func (u *udpSocket) endSessionLocked(s *session) {
	if s.lruElement == nil {
		return
	}
	u.server.sessions.count--
	u.lru.Remove(s.lruElement)
	delete(u.byClient, s.client)
	s.lruElement = nil
	s.backend.Close()
}

// forwardResponses sends the backend's datagrams to the client until the session ends.
func (u *udpSocket) forwardResponses(s *session) {
	defer u.endSession(s)

	table := &u.server.sessions
	for {
		// Wait for a datagram until the session has been idle for too long. The client's datagrams also count as activity.
		deadline := s.lastActiveAt.Load().Add(s.idleTimeout)
		if !time.Now().Before(deadline) {
			return
		}
		if err := s.backend.SetReadDeadline(deadline); err != nil {
			return
		}

		buf, n, err := table.readDatagram(s.backend)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			continue // the client may have sent something meanwhile
		}
		if err != nil {
			return
		}

		// End the session once the backend has sent all expected responses. This last one is still forwarded.
		s.markActive()
		table.mu.Lock()
		s.pendingResponses--
		if s.pendingResponses <= 0 {
			u.endSessionLocked(s)
		}
		table.mu.Unlock()

		_, _ = u.conn.WriteToUDPAddrPort(buf[:n], s.client) // like any datagram, it may be lost
		table.bufferPool.Put(buf)
	}
}

// readDatagram waits for a datagram, and takes a buffer from the pool only once one has arrived.
func (t *sessionTable) readDatagram(c *net.UDPConn) (buf *[maxDatagramSize]byte, n int, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, 0, err
	}

	// raw.Read calls this function whenever the socket may be readable, until it returns true.
	waitErr := raw.Read(func(fd uintptr) (done bool) {
		buf, _ = t.bufferPool.Get().(*[maxDatagramSize]byte)
		if buf == nil {
			buf = new([maxDatagramSize]byte)
		}
		n, err = syscall.Read(int(fd), buf[:])
		if err != nil {
			t.bufferPool.Put(buf)
			buf = nil
		}
		return err != syscall.EAGAIN
	})
	if waitErr != nil {
		err = waitErr
	}
	return buf, n, err
}

// drain stops reading from the socket, so that a new process that shares the socket gets all further datagrams. If
// there are sessions, it waits briefly for their responses. Then it closes the socket.
func (u *udpSocket) drain() {
	defer u.Close()
	_ = u.conn.SetReadDeadline(time.Now()) // an error means that the socket is no longer being read

	table := &u.server.sessions
	table.mu.Lock()
	hasSessions := len(u.byClient) > 0
	table.mu.Unlock()

	if hasSessions {
		_ = wake.Sleep(u.server.ctx, udpDrainTimeout) // it is closed either way
	}
}

// Close ends all sessions and closes the socket.
func (u *udpSocket) Close() error {
	table := &u.server.sessions
	table.mu.Lock()
	u.closed = true
	for _, s := range u.byClient {
		u.endSessionLocked(s)
	}
	table.sockets = slices.DeleteFunc(table.sockets, func(o *udpSocket) bool { return o == u })
	table.mu.Unlock()
	return u.conn.Close()
}
