package heartbeat

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
)

// RunInLockstep replaces Run if all agents of a cluster run in this process. It drives them in rounds, with a simulated
// clock that advances once per round. A slow process therefore never causes missed heartbeats; only a paused agent or
// packet loss does.
func RunInLockstep(ctx context.Context, heartbeats ...*Heartbeat) error {
	var rounds atomic.Int64
	start := time.Now()
	now := func() time.Time { return start.Add(time.Duration(rounds.Load()) * heartbeatInterval) }

	var agents []nonBlockingAgent
	for _, h := range heartbeats {
		conn, err := h.openSocket(ctx, now)
		if err != nil {
			return fmt.Errorf("%s: %w", h.cfg.Self.Name, err)
		}
		defer conn.Close()

		raw, err := conn.SyscallConn()
		if err != nil {
			return fmt.Errorf("%s: %w", h.cfg.Self.Name, err)
		}
		agents = append(agents, nonBlockingAgent{Heartbeat: h, conn: conn, raw: raw})
	}

	ticker := time.NewTicker(heartbeatInterval)
	defer ticker.Stop()

	// The extra byte reveals oversized packets.
	buf := make([]byte, maxMessageLen+1)
	for {
		// Empty the receive buffers first, so that stray packets do not crowd out this round's messages.
		for _, agent := range agents {
			agent.receivePending(buf)
		}
		for _, agent := range agents {
			agent.runRound(agent.conn, agent)
		}
		for _, agent := range agents {
			agent.receivePending(buf)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		rounds.Add(1)
	}
}

// nonBlockingAgent is a Heartbeat with non-blocking socket I/O. Blocking would delay all other agents in the process.
type nonBlockingAgent struct {
	*Heartbeat
	conn *net.UDPConn
	raw  syscall.RawConn
}

// WriteToUDPAddrPort sends a packet without blocking. It fails if the send buffer is full, which can happen on a
// partitioned node.
func (a nonBlockingAgent) WriteToUDPAddrPort(packet []byte, to netip.AddrPort) (n int, err error) {
	_, addr := netns.Sockaddr(to)
	controlErr := a.raw.Control(func(fd uintptr) {
		n, err = unix.SendmsgN(int(fd), packet, nil, addr, unix.MSG_DONTWAIT)
	})
	return n, errors.Join(controlErr, err)
}

// receivePending handles the packets that are waiting on the socket, without blocking.
func (a nonBlockingAgent) receivePending(buf []byte) {
	const maxPackets = 1024 // limits the work per round if the socket is flooded

	// Control fails only after the socket is closed.
	_ = a.raw.Control(func(fd uintptr) {
		for range maxPackets {
			n, addr, err := unix.Recvfrom(int(fd), buf, unix.MSG_DONTWAIT)
			if errors.Is(err, unix.EAGAIN) {
				return
			}

			var from netip.AddrPort
			switch addr := addr.(type) {
			case *unix.SockaddrInet4:
				from = netip.AddrPortFrom(netip.AddrFrom4(addr.Addr), uint16(addr.Port))
			case *unix.SockaddrInet6:
				from = netip.AddrPortFrom(netip.AddrFrom16(addr.Addr), uint16(addr.Port))
			default:
				continue // an ICMP error about a packet that was sent earlier
			}

			refusal := a.handlePacket(a, buf[:n], from)
			if refusal != "" {
				a.refusedPackets.WithLabelValues(refusal).Inc()
			}
		}
	})
}
