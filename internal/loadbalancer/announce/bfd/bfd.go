//go:build linux

// Package bfd detects within a fraction of a second that a BGP peer has failed, and lets the peer do the same. It is
// the asynchronous mode of RFC 5880, over one hop (RFC 5881) or several (RFC 5883), without echo and authentication.
//
//	bfd.go      a session, which runs the timers
//	statemachine.go  the state machine, without I/O
//	listeners.go    the sockets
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

// minFirstPacketDelay is how long a new session waits for a packet before it sends one.
const minFirstPacketDelay = 3 * time.Second

// Config describes a session.
type Config struct {
	Local, Remote netip.Addr
	Device        string // to which the sockets are bound; may be empty
	MultiHop      bool
	Profile       model.BFDProfile
}

// Session watches one peer. Its methods are safe for concurrent use.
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

// IsUp reports whether both sides hear each other.
func (s *Session) IsUp() bool { return s.up.Load() }

// StopMode is what the peer is told when a session stops.
type StopMode int

// The endings.
const (
	StopSilently  StopMode = iota // nothing, so it detects a failure
	StopAdminDown                 // that BFD is turned off, which is no failure (RFC 5882, 3.2)
	// StopForHandover asks the peer for patience, until the next session takes this one over. BIRD 2.0 takes Disable for a
	// failure.
	StopForHandover
)

// Stop ends the session.
func (s *Session) Stop(mode StopMode) {
	select {
	case s.stop <- mode:
	case <-s.done:
	}
	<-s.done
}

func (s *Session) run() {
	defer close(s.done)
	defer s.closeSockets()

	m := newStateMachine(s.cfg.Profile, rand.Uint32()|1)
	// The peer may still have a session that was paused, and the first packet would end it. So the peer speaks first.
	transmit := time.NewTimer(max(minFirstPacketDelay, 2*s.cfg.Profile.Receive))
	detect := time.NewTimer(0)
	defer transmit.Stop()
	defer detect.Stop()

	detect.Stop()
	periodic := func() {
		if m.shouldTransmit() {
			s.sendPacket(m.nextPacket(false))
		}
		transmit.Reset(m.transmitInterval() * time.Duration(75+rand.N(16)) / 100) // the jitter of RFC 5880, 6.8.7
	}

	for {
		var failure error
		state, interval := m.state, m.transmitInterval()
		select {
		case how := <-s.stop:
			m.prepareStop(how == StopForHandover)
			for i := 0; how != StopSilently && i < 3; i++ { // one may get lost
				s.sendPacket(m.nextPacket(false))
			}
			s.up.Store(false)
			return
		case <-transmit.C:
			periodic()
		case <-detect.C:
			failure = m.handleTimeout()
		case p := <-s.received:
			m.resumeSession(p)
			if !m.acceptsPacket(p) {
				continue
			}
			failure = m.handlePacket(p)
			detect.Reset(m.detectionTime())
			if p.Poll {
				s.sendPacket(m.nextPacket(true))
			}
		}

		s.up.Store(m.state == packet.StateUp)
		if m.state != state || m.transmitInterval() < interval {
			periodic()
		}
		if failure != nil {
			s.onFailure(failure)
		}
	}
}

// sendPacket ignores errors, because the detection of lost packets is what BFD is for.
func (s *Session) sendPacket(p packet.BFDHeader) {
	if b, err := p.MarshalBinary(); err == nil {
		_, _ = s.sendConn.WriteToUDPAddrPort(b, netip.AddrPortFrom(s.cfg.Remote, s.cfg.Port()))
	}
}
