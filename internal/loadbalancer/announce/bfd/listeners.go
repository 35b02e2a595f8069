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
	singleHopPort   = 3784
	multiHopPort    = 4784
	firstSourcePort = 49152
	maxTTL          = 255
)

// Port returns the UDP port on which both sides listen.
func (c Config) Port() uint16 {
	if c.MultiHop {
		return multiHopPort
	}
	return singleHopPort
}

// minimumTTL returns the lowest TTL that a received packet may have. The limit prevents hosts that are further away
// than the peer from taking the session down.
func (c Config) minimumTTL() int {
	if c.MultiHop {
		return int(c.Profile.MinimumTTL)
	}
	return maxTTL
}

// Listeners manages the listening BFD sockets of a node. A socket is open only while a session needs it, and is bound
// to that session's local address. Listeners is safe for concurrent use.
type Listeners struct {
	Netns netns.NS

	mu        sync.Mutex
	listeners map[bindAddr]*listener
}

// bindAddr is the local address of a socket, and the interface that it is bound to, if any.
type bindAddr struct {
	addr   netip.AddrPort
	device string
}

// listener is a listening socket, shared by all sessions with the same bindAddr.
type listener struct {
	conn     *net.UDPConn
	sessions map[netip.Addr]*Session // keyed by peer address; guarded by Listeners.mu
}

// StartSession starts a BFD session. It calls onFailure whenever the session fails after having been up; onFailure must
// not block.
func (ls *Listeners) StartSession(cfg Config, onFailure func(error)) (*Session, error) {
	sendConn, err := ls.openSendSocket(cfg)
	if err != nil {
		return nil, fmt.Errorf("open a socket for BFD: %w", err)
	}

	s := &Session{
		cfg:       cfg,
		sendConn:  sendConn,
		received:  make(chan packet.BFDHeader, 8),
		onFailure: onFailure,
		stop:      make(chan StopMode),
		done:      make(chan struct{}),
	}

	bind := bindAddr{addr: netip.AddrPortFrom(cfg.Local, cfg.Port()), device: cfg.Device}
	if err := ls.addSession(bind, s); err != nil {
		sendConn.Close()
		return nil, err
	}
	s.closeSockets = func() {
		sendConn.Close()
		ls.removeSession(bind, s)
	}

	go s.run()
	return s, nil
}

// addSession registers a session with the listener for bind, and opens that listener if necessary.
func (ls *Listeners) addSession(bind bindAddr, s *Session) error {
	ls.mu.Lock()
	defer ls.mu.Unlock()

	l := ls.listeners[bind]
	if l == nil {
		conn, err := ls.listenUDP(bind)
		if errors.Is(err, unix.EADDRINUSE) {
			return fmt.Errorf("another program has UDP port %d, which BFD needs", bind.addr.Port())
		}
		if err != nil {
			return fmt.Errorf("listen for BFD: %w", err)
		}

		if ls.listeners == nil {
			ls.listeners = map[bindAddr]*listener{}
		}
		l = &listener{conn: conn, sessions: map[netip.Addr]*Session{}}
		ls.listeners[bind] = l
		go ls.receiveLoop(l)
	}

	if l.sessions[s.cfg.Remote] != nil {
		return fmt.Errorf("another BGPPeer already uses BFD between %s and %s", s.cfg.Local, s.cfg.Remote)
	}
	l.sessions[s.cfg.Remote] = s
	return nil
}

// removeSession unregisters a session, and closes its listener if no other session uses it.
func (ls *Listeners) removeSession(bind bindAddr, s *Session) {
	ls.mu.Lock()
	defer ls.mu.Unlock()

	l := ls.listeners[bind]
	delete(l.sessions, s.cfg.Remote)
	if len(l.sessions) == 0 {
		l.conn.Close()
		delete(ls.listeners, bind)
	}
}

// openSendSocket opens the socket from which a session sends. RFC 5881 requires a constant source port. The port is
// therefore derived from the peer's address, so that it stays the same when the agent restarts. If that port is in use,
// the following ports are tried.
func (ls *Listeners) openSendSocket(cfg Config) (conn *net.UDPConn, err error) {
	const maxAttempts = 100
	const numSourcePorts = 1<<16 - firstSourcePort

	hash := crc32.ChecksumIEEE(cfg.Remote.AsSlice())
	for i := range uint32(maxAttempts) {
		port := uint16(firstSourcePort + (hash+i)%numSourcePorts)
		conn, err = ls.listenUDP(bindAddr{addr: netip.AddrPortFrom(cfg.Local, port), device: cfg.Device})
		if !errors.Is(err, unix.EADDRINUSE) {
			break
		}
	}
	return conn, err
}

// listenUDP opens a UDP socket in the node's network namespace. The socket reports the TTL of received packets.
func (ls *Listeners) listenUDP(bind bindAddr) (conn *net.UDPConn, err error) {
	ipv6 := bind.addr.Addr().Is6()
	enableRecvTTL := func(fd int) error {
		if ipv6 {
			return unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVHOPLIMIT, 1)
		}
		return unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_RECVTTL, 1)
	}
	config := net.ListenConfig{Control: SocketControl(bind.device, ipv6, enableRecvTTL)}

	err = ls.Netns.Do(func() error {
		packetConn, err := config.ListenPacket(context.Background(), "udp", bind.addr.String())
		conn, _ = packetConn.(*net.UDPConn)
		return err
	})
	return conn, err
}

// SocketControl returns a Control function for net.Dialer or net.ListenConfig that prepares a socket for a routing
// protocol. Packets are sent with the maximum TTL (RFC 5082) and the traffic class for network control. If device is
// not empty, the socket is bound to that interface. If configure is not nil, it is called to set further options.
func SocketControl(device string, ipv6 bool, configure func(fd int) error) func(_, _ string, c syscall.RawConn) error {
	const classNetworkControl = 0xc0

	level := unix.IPPROTO_IP
	ttlOption := unix.IP_TTL
	classOption := unix.IP_TOS
	if ipv6 {
		level = unix.IPPROTO_IPV6
		ttlOption = unix.IPV6_UNICAST_HOPS
		classOption = unix.IPV6_TCLASS
	}

	setOptions := func(fd int) error {
		if device != "" {
			if err := unix.BindToDevice(fd, device); err != nil {
				return fmt.Errorf("use the interface %s: %w", device, err)
			}
		}

		err := errors.Join(
			unix.SetsockoptInt(fd, level, ttlOption, maxTTL),
			unix.SetsockoptInt(fd, level, classOption, classNetworkControl),
		)
		if err != nil || configure == nil {
			return err
		}
		return configure(fd)
	}

	return func(_, _ string, c syscall.RawConn) error {
		var optionsErr error
		controlErr := c.Control(func(fd uintptr) { optionsErr = setOptions(int(fd)) })
		return errors.Join(controlErr, optionsErr)
	}
}

// receiveLoop dispatches received packets to their sessions until the listener's socket is closed.
func (ls *Listeners) receiveLoop(l *listener) {
	var buf, oob [128]byte
	for {
		n, oobLen, _, from, err := l.conn.ReadMsgUDPAddrPort(buf[:], oob[:])
		if errors.Is(err, net.ErrClosed) {
			return
		}

		header, valid := parsePacket(buf[:n])
		if err != nil || !valid {
			continue
		}

		ls.mu.Lock()
		session := l.sessions[from.Addr().WithZone("").Unmap()]
		ls.mu.Unlock()
		// Ignore unknown senders, and packets that have crossed more routers than the peer's would.
		if session == nil || parseTTL(oob[:oobLen]) < session.cfg.minimumTTL() {
			continue
		}

		select {
		case session.received <- header:
		default: // the session's queue is full
		}
	}
}

// parsePacket parses a BFD control packet. Bytes beyond the packet's Length field are padding and are ignored
// (RFC 5880, 6.8.6, and RFC 9764). Authenticated and multipoint packets are reported as invalid.
func parsePacket(data []byte) (header packet.BFDHeader, valid bool) {
	const (
		flagsOffset       = 1
		lengthOffset      = 3
		flagAuthenticated = 0x04
		flagMultipoint    = 0x01
	)
	if len(data) <= lengthOffset || int(data[lengthOffset]) > len(data) {
		return header, false
	}

	err := header.UnmarshalBinary(data[:data[lengthOffset]])
	return header, err == nil && data[flagsOffset]&(flagAuthenticated|flagMultipoint) == 0
}

// parseTTL extracts a received packet's TTL from its socket control messages, or returns 0 if it is missing. The TTL is
// the only control message that the socket has requested.
func parseTTL(oob []byte) int {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil || len(messages) != 1 || len(messages[0].Data) != 4 {
		return 0
	}
	return int(binary.NativeEndian.Uint32(messages[0].Data))
}
