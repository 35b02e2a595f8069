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

// RunInLockstep is Run for a cluster whose agents are all in this process. They send and receive in rounds, and their
// clock counts these rounds. So an agent is silent only if it is paused or the network loses its messages, however slow
// the process is.
func RunInLockstep(ctx context.Context, all ...*Heartbeat) error {
	var rounds atomic.Int64
	start := time.Now()
	now := func() time.Time { return start.Add(time.Duration(rounds.Load()) * heartbeatInterval) }
	var agents []polledAgent
	for _, h := range all {
		conn, err := h.openSocket(ctx, now)
		if err != nil {
			return fmt.Errorf("%s: %w", h.cfg.Self.Name, err)
		}
		defer conn.Close()
		raw, err := conn.SyscallConn()
		if err != nil {
			return fmt.Errorf("%s: %w", h.cfg.Self.Name, err)
		}
		agents = append(agents, polledAgent{h, conn, raw})
	}

	tick := time.NewTicker(heartbeatInterval)
	defer tick.Stop()

	for buf := make([]byte, maxMessageLen+1); ; rounds.Add(1) {
		for _, a := range agents {
			a.receivePending(buf) // stray packets must not take the room of this round's messages
		}

		for _, a := range agents {
			a.runRound(a.conn, a)
		}

		for _, a := range agents {
			a.receivePending(buf)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// polledAgent never waits for its socket, because that would hold up all other agents.
type polledAgent struct {
	*Heartbeat
	conn *net.UDPConn
	raw  syscall.RawConn
}

// WriteToUDPAddrPort fails if the socket is full, as it may be on a node that is cut off.
func (a polledAgent) WriteToUDPAddrPort(packet []byte, to netip.AddrPort) (n int, err error) {
	_, addr := netns.Sockaddr(to)
	closed := a.raw.Control(func(fd uintptr) { n, err = unix.SendmsgN(int(fd), packet, nil, addr, unix.MSG_DONTWAIT) })
	return n, errors.Join(closed, err)
}

// receivePending receives the packets that have arrived.
func (a polledAgent) receivePending(buf []byte) {
	const most = 1024                    // ends the round during a flood
	_ = a.raw.Control(func(fd uintptr) { // fails only after Close
		for range most {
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
				continue // an ICMP error about something that was sent
			}

			if reason := a.handlePacket(a, buf[:n], from); reason != "" {
				a.refusedPackets.WithLabelValues(reason).Inc()
			}
		}
	})
}
