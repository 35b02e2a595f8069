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
	maxSessions     = 8192 // of all ports together; each has a socket and a goroutine
	maxDatagramSize = 1 << 16
	udpDrainTimeout = time.Second // for the answers that are under way when the Server stops
)

// udpSocket is a port at one address. Answers leave through it, so they have the source that the client expects.
type udpSocket struct {
	server *Server
	port   *port
	conn   *net.UDPConn

	// sessions.mu guards these.
	byClient map[netip.AddrPort]*session
	lru      list.List // of *session, the one whose client has sent last first
	closed   bool
}

// session connects one address and port of a client with one backend.
type session struct {
	client       netip.AddrPort
	backend      *net.UDPConn
	stream       *route.Stream // that has the backend; only for the goroutine that reads from clients
	idleTimeout  time.Duration
	lastActiveAt atomic.Pointer[time.Time]

	// sessions.mu guards these.
	lruElement       *list.Element // nil once it has ended
	pendingResponses int           // datagrams that the backend has yet to send
}

// sessionTable bounds the sessions of all sockets.
type sessionTable struct {
	mu         sync.Mutex
	maxCount   int
	count      int
	sockets    []*udpSocket
	bufferPool sync.Pool // so that a waiting session has none
}

func (s *Server) listenUDP(p *port, name, addr string) (io.Closer, error) {
	c, err := s.cfg.Sockets.PacketConn(name, func() (net.PacketConn, error) {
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
	for buf := make([]byte, maxDatagramSize); ; {
		switch n, client, err := u.conn.ReadFromUDPAddrPort(buf); {
		case errors.Is(err, net.ErrClosed), errors.Is(err, os.ErrDeadlineExceeded):
			return
		case err == nil:
			if err := u.forwardToBackend(client, buf[:n]); err != nil {
				u.server.logForwardError(u.port, client, err)
			}
		}
	}
}

// forwardToBackend sends a datagram of a client to the backend of its session. As in nginx, a session ends when the backend has
// sent the expected number of datagrams for each of the client's.
func (u *udpSocket) forwardToBackend(client netip.AddrPort, datagram []byte) error {
	stream := u.port.stream.Load()
	if !u.server.cfg.Admit(stream.Class, normalizeAddr(client).Addr(), nil) {
		return errClientDenied
	}

	responses := stream.Class.StreamSettings.Responses
	s := u.resumeSession(client, responses)
	if s != nil && s.stream != stream {
		// A client that never pauses would otherwise stay with a backend that is gone.
		backend := normalizeAddr(s.backend.RemoteAddr().(*net.UDPAddr).AddrPort())
		if addrs, _ := u.server.backendAddrs(stream); slices.Contains(addrs, backend) {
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

// resumeSession returns the session of a client, which then awaits more responses; nil if there is none.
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

// addSession adds a session, unless the socket is closed. At the limit, the socket with the most sessions loses its oldest
// one, so a flood at one port takes none from the others.
func (u *udpSocket) addSession(s *session) bool {
	table := &u.server.sessions
	table.mu.Lock()
	defer table.mu.Unlock()

	if u.closed {
		return false
	}
	if table.count >= table.maxCount {
		fullest := slices.MaxFunc(table.sockets, func(a, b *udpSocket) int { return a.lru.Len() - b.lru.Len() })
		fullest.endSessionLocked(fullest.lru.Back().Value.(*session))
	}

	table.count++
	u.byClient[s.client], s.lruElement = s, u.lru.PushFront(s)
	u.server.wg.Go(func() { u.forwardResponses(s) })
	return true
}

func (u *udpSocket) endSession(s *session) {
	u.server.sessions.mu.Lock()
	defer u.server.sessions.mu.Unlock()
	u.endSessionLocked(s)
}

// endSessionLocked ends a session. The mutex is held.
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

// forwardResponses passes the datagrams of a backend on, until the session ends.
func (u *udpSocket) forwardResponses(s *session) {
	defer u.endSession(s)

	table := &u.server.sessions
	for {
		deadline := s.lastActiveAt.Load().Add(s.idleTimeout)
		if !time.Now().Before(deadline) || s.backend.SetReadDeadline(deadline) != nil {
			return
		}

		buf, n, err := table.readDatagram(s.backend)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			continue // the client may have sent something meanwhile
		}
		if err != nil {
			return
		}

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

// readDatagram waits for a datagram, and only then takes a buffer.
func (t *sessionTable) readDatagram(c *net.UDPConn) (buf *[maxDatagramSize]byte, n int, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, 0, err
	}

	waitErr := raw.Read(func(fd uintptr) (done bool) {
		if buf, _ = t.bufferPool.Get().(*[maxDatagramSize]byte); buf == nil {
			buf = new([maxDatagramSize]byte)
		}
		if n, err = syscall.Read(int(fd), buf[:]); err != nil {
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

// drain leaves new datagrams to a successor that has the socket too, and closes it after the last answers.
func (u *udpSocket) drain() {
	defer u.Close()
	_ = u.conn.SetReadDeadline(time.Now()) // an error says that nobody reads
	table := &u.server.sessions
	table.mu.Lock()
	hasSessions := len(u.byClient) > 0
	table.mu.Unlock()
	if hasSessions {
		_ = wake.Sleep(u.server.ctx, udpDrainTimeout) // it is closed either way
	}
}

// Close ends the socket with its sessions.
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
