//go:build linux

// Package bfd implements Bidirectional Forwarding Detection, which lets a node and its BGP peer detect each other's
// failure within a fraction of a second. It supports the asynchronous mode of RFC 5880, single-hop (RFC 5881) and
// multihop (RFC 5883). Echo mode and authentication are not supported.
//
//	bfd.go           sessions and their timers
//	statemachine.go  the state machine, without I/O
//	listeners.go     the sockets
package bfd

import (
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bfd"

	"minato/internal/model"
)

// minFirstPacketDelay is the minimum time that a new session waits for a packet from the peer before it sends its own.
const minFirstPacketDelay = 3 * time.Second

// Config configures a BFD session.
type Config struct {
	Local, Remote netip.Addr
	Device        string // the interface to bind the sockets to; may be empty
	MultiHop      bool
	Profile       model.BFDProfile
}

// Session is a BFD session with one peer. Its methods are safe for concurrent use.
type Session struct {
	cfg          Config
	sendConn     *net.UDPConn
	received     chan packet.BFDHeader
	onFailure    func(error)
	closeSockets func()
	up           atomic.Bool

	stop chan StopMode
	done chan struct{}
}

// IsUp reports whether the session is in state Up, which means that both sides receive each other's packets.
func (s *Session) IsUp() bool { return s.up.Load() }

// StopMode determines what the peer is told when a session stops.
type StopMode int

const (
	// StopSilently sends nothing, so the peer detects a failure.
	StopSilently StopMode = iota
	// StopAdminDown tells the peer that BFD is disabled, which is not a failure (RFC 5882, 3.2).
	StopAdminDown
	// StopForHandover tells the peer to expect packets less often, so that a new session can resume this one before the
	// peer detects a failure. StopAdminDown is not suitable for that, because BIRD 2.0 treats it as a failure.
	StopForHandover
)

// Stop stops the session and waits until its sockets are released.
func (s *Session) Stop(mode StopMode) {
	select {
	case s.stop <- mode:
	case <-s.done:
	}
	<-s.done
}

// run drives the state machine with timers and received packets until the session is stopped.
func (s *Session) run() {
	defer close(s.done)
	defer s.closeSockets()

	machine := newStateMachine(s.cfg.Profile, rand.Uint32()|1) // the discriminator must not be 0

	// Let the peer send first. It may still have a BFD session with the previous process, and a packet from this new
	// session would take that one down.
	transmitTimer := time.NewTimer(max(minFirstPacketDelay, 2*s.cfg.Profile.ReceiveInterval))
	defer transmitTimer.Stop()

	// The detection timer starts with the first received packet.
	detectTimer := time.NewTimer(0)
	detectTimer.Stop()
	defer detectTimer.Stop()

	sendPeriodic := func() {
		if machine.shouldTransmit() {
			s.sendPacket(machine.nextPacket(withoutFinalBit))
		}
		jitterPercent := time.Duration(75 + rand.N(16)) // RFC 5880, 6.8.7
		transmitTimer.Reset(machine.transmitInterval() * jitterPercent / 100)
	}

	for {
		var failure error
		oldState := machine.state
		oldInterval := machine.transmitInterval()

		select {
		case mode := <-s.stop:
			s.sendStopPackets(machine, mode)
			s.up.Store(false)
			return
		case <-transmitTimer.C:
			sendPeriodic()
		case <-detectTimer.C:
			failure = machine.handleTimeout()
		case p := <-s.received:
			machine.resumeSession(p)
			if !machine.acceptsPacket(p) {
				continue
			}
			failure = machine.handlePacket(p)
			detectTimer.Reset(machine.detectionTime())
			// The Poll bit asks for an immediate reply.
			if p.Poll {
				s.sendPacket(machine.nextPacket(withFinalBit))
			}
		}

		s.up.Store(machine.state == packet.StateUp)
		// Do not wait for the timer if the state has changed, or if packets are now due more often.
		if machine.state != oldState || machine.transmitInterval() < oldInterval {
			sendPeriodic()
		}
		if failure != nil {
			s.onFailure(failure)
		}
	}
}

// sendStopPackets tells the peer that the session is stopping, unless mode is StopSilently.
func (s *Session) sendStopPackets(machine *stateMachine, mode StopMode) {
	machine.prepareStop(mode)
	if mode == StopSilently {
		return
	}
	for range 3 { // a single packet may get lost
		s.sendPacket(machine.nextPacket(withoutFinalBit))
	}
}

// sendPacket sends a control packet to the peer. Errors are ignored, because BFD itself detects lost packets.
func (s *Session) sendPacket(p packet.BFDHeader) {
	data, err := p.MarshalBinary()
	if err != nil {
		return
	}
	_, _ = s.sendConn.WriteToUDPAddrPort(data, netip.AddrPortFrom(s.cfg.Remote, s.cfg.Port()))
}
