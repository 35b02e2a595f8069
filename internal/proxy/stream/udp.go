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
	maxSessions = 8192 // of all ports together; each has a socket and a goroutine
	maxDatagram = 1 << 16
	drainTime   = time.Second // for the answers that are under way when the Server stops
)

// udpSocket is a port at one address. Answers leave through it, so they have the source that the client expects.
type udpSocket struct {
	server *Server
	port   *port
	conn   *net.UDPConn

	// sessions.mu guards these.
	byClient map[netip.AddrPort]*session
	recent   list.List // of *session, the one whose client has sent last first
	closed   bool
}

// session connects one address and port of a client with one backend.
type session struct {
	client  netip.AddrPort
	backend *net.UDPConn
	stream  *route.Stream // that has the backend; only for the goroutine that reads from clients
	silence time.Duration
	active  atomic.Pointer[time.Time]

	// sessions.mu guards these.
	place   *list.Element // nil once it has ended
	awaited int           // datagrams that the backend has yet to send
}

// sessions bounds the sessions of all sockets.
type sessions struct {
	mu      sync.Mutex
	limit   int
	count   int
	sockets []*udpSocket
	buffers sync.Pool // so that a waiting session has none
}

func (s *Server) listenUDP(p *port, name, at string) (io.Closer, error) {
	c, err := s.cfg.Sockets.PacketConn(name, func() (net.PacketConn, error) {
		return s.cfg.Netns.ListenPacket(s.life, "udp", at)
	})
	if err != nil {
		return nil, err
	}
	u := &udpSocket{server: s, port: p, conn: c.(*net.UDPConn), byClient: map[netip.AddrPort]*session{}}
	s.sessions.mu.Lock()
	defer s.sessions.mu.Unlock()
	s.sessions.sockets = append(s.sessions.sockets, u)
	s.serving.Go(u.read)
	return u, nil
}

func (u *udpSocket) read() {
	for buf := make([]byte, maxDatagram); ; {
		switch n, client, err := u.conn.ReadFromUDPAddrPort(buf); {
		case errors.Is(err, net.ErrClosed), errors.Is(err, os.ErrDeadlineExceeded):
			return
		case err == nil:
			if err := u.forward(client, buf[:n]); err != nil {
				u.server.debug(u.port, client, err)
			}
		}
	}
}

// forward sends a datagram of a client to the backend of its session. As in nginx, a session ends when the backend has
// sent the expected number of datagrams for each of the client's.
func (u *udpSocket) forward(client netip.AddrPort, datagram []byte) error {
	stream := u.port.stream.Load()
	if !u.server.cfg.Admit(stream.Class, unmapped(client).Addr(), nil) {
		return errRefused
	}

	responses := stream.Class.StreamSettings.Responses
	s := u.resume(client, responses)
	if s != nil && s.stream != stream {
		// A client that never pauses would otherwise stay with a backend that is gone.
		backend := unmapped(s.backend.RemoteAddr().(*net.UDPAddr).AddrPort())
		if all, _ := u.server.backends(stream); slices.Contains(all, backend) {
			s.stream = stream
		} else {
			u.end(s)
			s = nil
		}
	}

	if s == nil {
		c, err := u.server.connect(u.port, stream)
		if err != nil {
			return err
		}

		s = &session{
			client:  client,
			backend: c.(*net.UDPConn),
			stream:  stream,
			awaited: responses,
			silence: stream.Class.StreamSettings.IdleTimeout,
		}

		s.touch()
		if responses == 0 || !u.begin(s) {
			defer c.Close()
		}
	}

	_, err := s.backend.Write(datagram)
	if errors.Is(err, syscall.ECONNREFUSED) {
		u.end(s)
	}
	return err
}

func (s *session) touch() {
	now := time.Now()
	s.active.Store(&now)
}

// resume returns the session of a client, which then awaits more responses; nil if there is none.
func (u *udpSocket) resume(client netip.AddrPort, responses int) *session {
	all := &u.server.sessions
	all.mu.Lock()
	defer all.mu.Unlock()
	s := u.byClient[client]
	if s != nil {
		s.awaited += responses
		s.touch()
		u.recent.MoveToFront(s.place)
	}
	return s
}

// begin adds a session, unless the socket is closed. At the limit, the socket with the most sessions loses its oldest
// one, so a flood at one port takes none from the others.
func (u *udpSocket) begin(s *session) bool {
	all := &u.server.sessions
	all.mu.Lock()
	defer all.mu.Unlock()

	if u.closed {
		return false
	}
	if all.count >= all.limit {
		fullest := slices.MaxFunc(all.sockets, func(a, b *udpSocket) int { return a.recent.Len() - b.recent.Len() })
		fullest.remove(fullest.recent.Back().Value.(*session))
	}

	all.count++
	u.byClient[s.client], s.place = s, u.recent.PushFront(s)
	u.server.serving.Go(func() { u.answer(s) })
	return true
}

func (u *udpSocket) end(s *session) {
	u.server.sessions.mu.Lock()
	defer u.server.sessions.mu.Unlock()
	u.remove(s)
}

// remove ends a session. The mutex is held.
func (u *udpSocket) remove(s *session) {
	if s.place == nil {
		return
	}
	u.server.sessions.count--
	u.recent.Remove(s.place)
	delete(u.byClient, s.client)
	s.place = nil
	s.backend.Close()
}

// answer passes the datagrams of a backend on, until the session ends.
func (u *udpSocket) answer(s *session) {
	defer u.end(s)

	all := &u.server.sessions
	for {
		deadline := s.active.Load().Add(s.silence)
		if !time.Now().Before(deadline) || s.backend.SetReadDeadline(deadline) != nil {
			return
		}

		buf, n, err := all.receive(s.backend)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			continue // the client may have sent something meanwhile
		}
		if err != nil {
			return
		}

		s.touch()
		all.mu.Lock()
		s.awaited--
		if s.awaited <= 0 {
			u.remove(s)
		}

		all.mu.Unlock()
		_, _ = u.conn.WriteToUDPAddrPort(buf[:n], s.client) // like any datagram, it may be lost
		all.buffers.Put(buf)
	}
}

// receive waits for a datagram, and only then takes a buffer.
func (all *sessions) receive(c *net.UDPConn) (buf *[maxDatagram]byte, n int, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, 0, err
	}

	waitErr := raw.Read(func(fd uintptr) (done bool) {
		if buf, _ = all.buffers.Get().(*[maxDatagram]byte); buf == nil {
			buf = new([maxDatagram]byte)
		}
		if n, err = syscall.Read(int(fd), buf[:]); err != nil {
			all.buffers.Put(buf)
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
	all := &u.server.sessions
	all.mu.Lock()
	waiting := len(u.byClient) > 0
	all.mu.Unlock()
	if waiting {
		_ = wake.Sleep(u.server.life, drainTime) // it is closed either way
	}
}

// Close ends the socket with its sessions.
func (u *udpSocket) Close() error {
	all := &u.server.sessions
	all.mu.Lock()
	u.closed = true
	for _, s := range u.byClient {
		u.remove(s)
	}
	all.sockets = slices.DeleteFunc(all.sockets, func(o *udpSocket) bool { return o == u })
	all.mu.Unlock()
	return u.conn.Close()
}
