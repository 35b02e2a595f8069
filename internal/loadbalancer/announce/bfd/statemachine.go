//go:build linux

package bfd

import (
	"errors"
	"fmt"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bfd"

	"minato/internal/model"
)

const (
	// minIntervalWhileDown is the shortest time between packets while a session is not up (RFC 5880, 6.8.3).
	minIntervalWhileDown = time.Second
	// handoverInterval is the transmit interval that a session announces when it stops for a handover. The peer waits for
	// several of these intervals before it declares a failure.
	handoverInterval = 5 * time.Second
)

// Values for the final parameter of nextPacket.
const (
	withoutFinalBit = false
	withFinalBit    = true // for the reply to a packet with the Poll bit
)

// stateMachine holds the state variables of a BFD session (RFC 5880, 6.8). It performs no I/O.
type stateMachine struct {
	profile          model.BFDProfile
	discriminator    uint32
	state            packet.StateType
	diagnostic       packet.DiagnosticType
	hasSentPacket    bool
	awaitingFinalBit bool // the peer has not yet confirmed a new transmit interval
	lastPeerPacket   packet.BFDHeader
}

func newStateMachine(profile model.BFDProfile, discriminator uint32) *stateMachine {
	return &stateMachine{
		profile:       profile,
		discriminator: discriminator,
		state:         packet.StateDown,
		// 1 µs is the initial value (RFC 5880, 6.8.1); 0 would forbid sending.
		lastPeerPacket: packet.BFDHeader{RequiredMinRxInterval: 1},
	}
}

func fromMicroseconds(n uint32) time.Duration { return time.Duration(n) * time.Microsecond }

// desiredInterval returns the minimum transmit interval that this side announces to the peer.
func (m *stateMachine) desiredInterval() time.Duration {
	if m.state == packet.StateUp {
		return m.profile.TransmitInterval
	}
	return max(m.profile.TransmitInterval, minIntervalWhileDown)
}

// transmitInterval returns the negotiated time between two periodic packets, before jitter is applied.
func (m *stateMachine) transmitInterval() time.Duration {
	return max(m.desiredInterval(), fromMicroseconds(m.lastPeerPacket.RequiredMinRxInterval))
}

// shouldTransmit reports whether periodic packets may be sent. The peer can turn them off, and a passive session must
// wait for the peer's first packet.
func (m *stateMachine) shouldTransmit() bool {
	return m.lastPeerPacket.RequiredMinRxInterval != 0 && (!m.profile.Passive || m.lastPeerPacket.MyDiscriminator != 0)
}

// detectionTime returns how long the session waits for a packet before it declares the peer down.
func (m *stateMachine) detectionTime() time.Duration {
	interval := max(m.profile.ReceiveInterval, fromMicroseconds(m.lastPeerPacket.DesiredMinTxInterval))
	return time.Duration(m.lastPeerPacket.DetectTimeMultiplier) * interval
}

// nextPacket builds the next control packet, and records that the session has sent one. final sets the Final bit.
func (m *stateMachine) nextPacket(final bool) packet.BFDHeader {
	m.hasSentPacket = true
	return packet.BFDHeader{
		Version:               1,
		Diagnostic:            m.diagnostic,
		State:                 m.state,
		Poll:                  m.awaitingFinalBit && !final,
		Final:                 final,
		DetectTimeMultiplier:  m.profile.Multiplier,
		MyDiscriminator:       m.discriminator,
		YourDiscriminator:     m.lastPeerPacket.MyDiscriminator,
		DesiredMinTxInterval:  uint32(m.desiredInterval().Microseconds()),
		RequiredMinRxInterval: uint32(m.profile.ReceiveInterval.Microseconds()),
	}
}

// resumeSession adopts the BFD session of the previous process, if p shows that the peer still considers that session
// up. This is only possible before this process has sent its first packet.
func (m *stateMachine) resumeSession(p packet.BFDHeader) {
	if !m.hasSentPacket && p.State == packet.StateUp && p.YourDiscriminator != 0 {
		m.discriminator = p.YourDiscriminator
		m.state = packet.StateInit
	}
}

// prepareStop sets the state that the session's last packets report. That is AdminDown, unless the session is up and is
// being handed over to a new session.
func (m *stateMachine) prepareStop(mode StopMode) {
	if mode == StopForHandover && m.state == packet.StateUp {
		m.profile.TransmitInterval = max(m.profile.TransmitInterval, handoverInterval)
		m.awaitingFinalBit = true
		return
	}

	m.state = packet.StateAdminDown
	m.diagnostic = packet.DiagnosticAdministrativelyDown
	m.awaitingFinalBit = false
}

// acceptsPacket reports whether a packet is valid and belongs to this session.
func (m *stateMachine) acceptsPacket(p packet.BFDHeader) bool {
	if p.Version != 1 || p.DetectTimeMultiplier == 0 || p.MyDiscriminator == 0 {
		return false
	}

	// A peer that is down may not know our discriminator yet.
	peerIsDown := p.State == packet.StateDown || p.State == packet.StateAdminDown
	return p.YourDiscriminator == m.discriminator || (p.YourDiscriminator == 0 && peerIsDown)
}

// handlePacket updates the state for a packet from the peer. It returns an error if the session was up and has failed.
func (m *stateMachine) handlePacket(p packet.BFDHeader) (failure error) {
	// The Final bit confirms that the peer has seen this side's new interval.
	m.lastPeerPacket = p
	m.awaitingFinalBit = m.awaitingFinalBit && !p.Final

	// These are the state transitions of RFC 5880, 6.8.6. p.State is the peer's state, and m.state is this side's.
	switch {
	case p.State == packet.StateAdminDown:
		// The peer has disabled BFD, which is not a failure.
		if m.state != packet.StateDown {
			m.setDown(packet.DiagnosticNeighborSignaledSessionDown)
		}
	case p.State == packet.StateDown && m.state == packet.StateDown:
		m.state = packet.StateInit
	case p.State == packet.StateDown && m.state == packet.StateUp:
		m.setDown(packet.DiagnosticNeighborSignaledSessionDown)
		return errors.New("BFD: the peer reports that the path has failed")
	case p.State == packet.StateInit && m.state != packet.StateUp,
		p.State == packet.StateUp && m.state == packet.StateInit:
		m.state = packet.StateUp
		m.diagnostic = packet.DiagnosticNoDiagnostic
		// A session that is up may send faster. Start a Poll sequence, so that the peer confirms the new interval.
		m.awaitingFinalBit = true
	}
	return nil
}

// handleTimeout takes the session down after the detection time has expired. It returns an error if the session was up.
func (m *stateMachine) handleTimeout() (failure error) {
	if m.state == packet.StateUp {
		failure = fmt.Errorf("BFD: no packet from the peer for %s", m.detectionTime())
	}
	if m.state != packet.StateDown {
		m.setDown(packet.DiagnosticControlDetectionTimeExpired)
	}
	m.lastPeerPacket = packet.BFDHeader{RequiredMinRxInterval: 1}
	return failure
}

func (m *stateMachine) setDown(diagnostic packet.DiagnosticType) {
	m.state = packet.StateDown
	m.diagnostic = diagnostic
	m.awaitingFinalBit = false
}
