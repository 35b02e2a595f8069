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
	// slowInterval is the shortest time between packets while a session is not up (RFC 5880, 6.8.3).
	slowInterval = time.Second
	// pauseInterval is the time between packets that a paused session announces. The peer waits for several of them.
	pauseInterval = 5 * time.Second
)

// machine is the state of a session (RFC 5880, 6.8).
type machine struct {
	profile       model.BFDProfile
	discriminator uint32
	state         packet.StateType
	diagnostic    packet.DiagnosticType
	spoken        bool             // a packet was sent
	polling       bool             // the peer has not confirmed the new interval yet
	remote        packet.BFDHeader // the last packet of the peer
}

func newMachine(profile model.BFDProfile, discriminator uint32) *machine {
	return &machine{
		profile:       profile,
		discriminator: discriminator,
		state:         packet.StateDown,
		remote:        packet.BFDHeader{RequiredMinRxInterval: 1},
	}
}

func microseconds(n uint32) time.Duration { return time.Duration(n) * time.Microsecond }

func (m *machine) desiredInterval() time.Duration {
	if m.state == packet.StateUp {
		return m.profile.Transmit
	}
	return max(m.profile.Transmit, slowInterval)
}

// interval is the longest time between two periodic packets.
func (m *machine) interval() time.Duration {
	return max(m.desiredInterval(), microseconds(m.remote.RequiredMinRxInterval))
}

// transmits reports whether periodic packets may be sent.
func (m *machine) transmits() bool {
	return m.remote.RequiredMinRxInterval != 0 && (!m.profile.Passive || m.remote.MyDiscriminator != 0)
}

func (m *machine) detectionTime() time.Duration {
	interval := max(m.profile.Receive, microseconds(m.remote.DesiredMinTxInterval))
	return time.Duration(m.remote.DetectTimeMultiplier) * interval
}

func (m *machine) packet(final bool) packet.BFDHeader {
	m.spoken = true
	return packet.BFDHeader{
		Version:               1,
		Diagnostic:            m.diagnostic,
		State:                 m.state,
		Poll:                  m.polling && !final,
		Final:                 final,
		DetectTimeMultiplier:  m.profile.Multiplier,
		MyDiscriminator:       m.discriminator,
		YourDiscriminator:     m.remote.MyDiscriminator,
		DesiredMinTxInterval:  uint32(m.desiredInterval().Microseconds()),
		RequiredMinRxInterval: uint32(m.profile.Receive.Microseconds()),
	}
}

// resume takes over the session that the peer still has with an earlier process, if p belongs to one.
func (m *machine) resume(p packet.BFDHeader) {
	if !m.spoken && p.State == packet.StateUp && p.YourDiscriminator != 0 {
		m.discriminator = p.YourDiscriminator
		m.state = packet.StateInit
	}
}

// stop sets the state for the last packets.
func (m *machine) stop(pause bool) {
	if pause && m.state == packet.StateUp {
		m.profile.Transmit = max(m.profile.Transmit, pauseInterval)
		m.polling = true
	} else {
		m.state = packet.StateAdminDown
		m.diagnostic = packet.DiagnosticAdministrativelyDown
		m.polling = false
	}
}

// accepts reports whether a packet is valid, and belongs to this session.
func (m *machine) accepts(p packet.BFDHeader) bool {
	down := p.State == packet.StateDown || p.State == packet.StateAdminDown
	return p.Version == 1 && p.DetectTimeMultiplier != 0 && p.MyDiscriminator != 0 &&
		(p.YourDiscriminator == m.discriminator || (p.YourDiscriminator == 0 && down))
}

// receive follows a packet of the peer. It returns an error if the session has failed.
func (m *machine) receive(p packet.BFDHeader) (failure error) {
	m.remote = p
	m.polling = m.polling && !p.Final
	switch {
	case p.State == packet.StateAdminDown:
		if m.state != packet.StateDown {
			m.down(packet.DiagnosticNeighborSignaledSessionDown)
		}
	case p.State == packet.StateDown && m.state == packet.StateDown:
		m.state = packet.StateInit
	case p.State == packet.StateDown && m.state == packet.StateUp:
		m.down(packet.DiagnosticNeighborSignaledSessionDown)
		return errors.New("BFD: the peer reports that the path has failed")
	case p.State == packet.StateInit && m.state != packet.StateUp,
		p.State == packet.StateUp && m.state == packet.StateInit:
		m.state = packet.StateUp
		m.diagnostic = packet.DiagnosticNoDiagnostic
		m.polling = true
	}
	return nil
}

// expire follows the end of the detection time. It returns an error if the session has failed.
func (m *machine) expire() (failure error) {
	if m.state == packet.StateUp {
		failure = fmt.Errorf("BFD: no packet from the peer for %s", m.detectionTime())
	}
	if m.state != packet.StateDown {
		m.down(packet.DiagnosticControlDetectionTimeExpired)
	}
	m.remote = packet.BFDHeader{RequiredMinRxInterval: 1}
	return failure
}

func (m *machine) down(why packet.DiagnosticType) {
	m.state = packet.StateDown
	m.diagnostic = why
	m.polling = false
}
