//go:build linux

package bfd

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"net/netip"
	"sync"
	"syscall"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bfd"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

const (
	singleHopPort, multiHopPort = 3784, 4784
	firstSourcePort             = 49152
	maxTTL                      = 255
)

// Port is the UDP port at which both sides listen.
func (c Config) Port() uint16 {
	if c.MultiHop {
		return multiHopPort
	}
	return singleHopPort
}

// minimumTTL keeps machines that are further away than the peer from ending the session.
func (c Config) minimumTTL() int {
	if c.MultiHop {
		return int(c.Profile.MinimumTTL)
	}
	return maxTTL
}

// Listeners has the listening sockets of a node. A socket is open only while a session needs it, and only at the
// address of that session. It is safe for concurrent use.
type Listeners struct {
	Netns netns.NS

	mu        sync.Mutex
	listeners map[bindAddr]*listener
}

type bindAddr struct {
	addr   netip.AddrPort
	device string
}

type listener struct {
	conn     *net.UDPConn
	sessions map[netip.Addr]*Session // by peer; guarded by Ports.mu
}

// StartSession starts a session. It calls failed whenever the session was up and has failed; failed must not block.
func (p *Listeners) StartSession(cfg Config, failed func(error)) (*Session, error) {
	out, err := p.openSendSocket(cfg)
	if err != nil {
		return nil, fmt.Errorf("open a socket for BFD: %w", err)
	}

	s := &Session{
		cfg:       cfg,
		sendConn:  out,
		received:  make(chan packet.BFDHeader, 8),
		onFailure: failed,
		stop:      make(chan StopMode),
		done:      make(chan struct{}),
	}

	at := bindAddr{netip.AddrPortFrom(cfg.Local, cfg.Port()), cfg.Device}
	if err := p.addSession(at, s); err != nil {
		out.Close()
		return nil, err
	}

	s.closeSockets = func() {
		out.Close()
		p.removeSession(at, s)
	}

	go s.run()
	return s, nil
}

func (p *Listeners) addSession(at bindAddr, s *Session) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	l := p.listeners[at]
	if l == nil {
		conn, err := p.listenUDP(at)
		if errors.Is(err, unix.EADDRINUSE) {
			return fmt.Errorf("another program has UDP port %d, which BFD needs", at.addr.Port())
		}
		if err != nil {
			return fmt.Errorf("listen for BFD: %w", err)
		}
		if p.listeners == nil {
			p.listeners = map[bindAddr]*listener{}
		}
		l = &listener{conn, map[netip.Addr]*Session{}}
		p.listeners[at] = l
		go p.receiveLoop(l)
	}

	if l.sessions[s.cfg.Remote] != nil {
		return fmt.Errorf("another BGPPeer already uses BFD between %s and %s", s.cfg.Local, s.cfg.Remote)
	}

	l.sessions[s.cfg.Remote] = s
	return nil
}

func (p *Listeners) removeSession(at bindAddr, s *Session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.listeners[at]
	delete(l.sessions, s.cfg.Remote)
	if len(l.sessions) == 0 {
		l.conn.Close()
		delete(p.listeners, at)
	}
}

// openSendSocket opens the sending socket of a session. RFC 5881 wants a constant source port, so the port is derived from the
// peer's address, and a successor gets the same one. If it is taken, source tries the following ports.
func (p *Listeners) openSendSocket(cfg Config) (conn *net.UDPConn, err error) {
	first := crc32.ChecksumIEEE(cfg.Remote.AsSlice())
	for i := range uint32(100) {
		port := uint16(firstSourcePort + (first+i)%(1<<16-firstSourcePort))
		if conn, err = p.listenUDP(bindAddr{netip.AddrPortFrom(cfg.Local, port), cfg.Device}); !errors.Is(err, unix.EADDRINUSE) {
			break
		}
	}
	return conn, err
}

func (p *Listeners) listenUDP(at bindAddr) (conn *net.UDPConn, err error) {
	ipv6 := at.addr.Addr().Is6()
	config := net.ListenConfig{Control: SocketControl(at.device, ipv6, func(fd int) error {
		if ipv6 {
			return unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVHOPLIMIT, 1)
		}
		return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_RECVTTL, 1)
	})}
	err = p.Netns.Do(func() error {
		c, err := config.ListenPacket(context.Background(), "udp", at.addr.String())
		conn, _ = c.(*net.UDPConn)
		return err
	})
	return conn, err
}

// SocketControl prepares a socket for a routing protocol: its packets have the highest TTL (RFC 5082) and the class of
// network control. device may be empty, and more may be nil.
func SocketControl(device string, ipv6 bool, more func(fd int) error) func(_, _ string, c syscall.RawConn) error {
	const networkControl = 0xc0
	level := unix.IPPROTO_IP
	ttl := unix.IP_TTL
	class := unix.IP_TOS
	if ipv6 {
		level = unix.IPPROTO_IPV6
		ttl = unix.IPV6_UNICAST_HOPS
		class = unix.IPV6_TCLASS
	}

	set := func(fd int) error {
		if device != "" {
			if err := unix.BindToDevice(fd, device); err != nil {
				return fmt.Errorf("use the interface %s: %w", device, err)
			}
		}
		err := errors.Join(unix.SetsockoptInt(fd, level, ttl, maxTTL), unix.SetsockoptInt(fd, level, class, networkControl))
		if err != nil || more == nil {
			return err
		}
		return more(fd)
	}

	return func(_, _ string, c syscall.RawConn) (err error) {
		closed := c.Control(func(fd uintptr) { err = set(int(fd)) })
		return errors.Join(closed, err)
	}
}

// receiveLoop passes packets to their sessions until the socket is closed.
func (p *Listeners) receiveLoop(l *listener) {
	var buf, control [128]byte
	for {
		n, controlLength, _, from, err := l.conn.ReadMsgUDPAddrPort(buf[:], control[:])
		if errors.Is(err, net.ErrClosed) {
			return
		}

		h, valid := parsePacket(buf[:n])
		if err != nil || !valid {
			continue
		}

		p.mu.Lock()
		s := l.sessions[from.Addr().WithZone("").Unmap()]
		p.mu.Unlock()
		if s == nil || parseTTL(control[:controlLength]) < s.cfg.minimumTTL() {
			continue
		}

		select {
		case s.received <- h:
		default:
		}
	}
}

// parsePacket reads a control packet. Bytes after its length are padding (RFC 5880, 6.8.6, and RFC 9764).
func parsePacket(b []byte) (h packet.BFDHeader, valid bool) {
	const flags, length, authenticated, multipoint = 1, 3, 0x04, 0x01
	if len(b) <= length || int(b[length]) > len(b) {
		return h, false
	}
	err := h.UnmarshalBinary(b[:b[length]])
	return h, err == nil && b[flags]&(authenticated|multipoint) == 0
}

// parseTTL reads the only control message that the socket has asked for.
func parseTTL(control []byte) int {
	all, err := unix.ParseSocketControlMessage(control)
	if err != nil || len(all) != 1 || len(all[0].Data) != 4 {
		return 0
	}
	return int(binary.NativeEndian.Uint32(all[0].Data))
}
