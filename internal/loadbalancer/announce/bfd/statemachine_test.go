//go:build linux

package bfd

import (
	"testing"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bfd"

	"minato/internal/model"
)

const disabled, down, initial, up = packet.StateAdminDown, packet.StateDown, packet.StateInit, packet.StateUp

var profile = model.BFDProfile{ReceiveInterval: 100 * time.Millisecond,
	TransmitInterval: 200 * time.Millisecond, Multiplier: 3}

func fromPeer(state packet.StateType) packet.BFDHeader {
	return packet.BFDHeader{Version: 1, State: state, DetectTimeMultiplier: 5, MyDiscriminator: 2, YourDiscriminator: 1,
		DesiredMinTxInterval: 300_000, RequiredMinRxInterval: 50_000}
}

// The table is the diagram in RFC 5880, 6.2. Only a path that has failed is a failure.
func TestStates(t *testing.T) {
	for _, tt := range []struct {
		own, peer, want packet.StateType
		fails           bool
	}{
		{down, disabled, down, false}, {down, down, initial, false}, {down, initial, up, false}, {down, up, down, false},
		{initial, disabled, down, false}, {initial, down, initial, false}, {initial, initial, up, false},
		{initial, up, up, false},
		{up, disabled, down, false}, {up, down, down, true}, {up, initial, up, false}, {up, up, up, false},
	} {
		m := newStateMachine(profile, 1)
		m.state = tt.own
		if err := m.handlePacket(fromPeer(tt.peer)); m.state != tt.want || (err != nil) != tt.fails {
			t.Errorf("%s, and the peer says %s: %s, %v", tt.own, tt.peer, m.state, err)
		}
		if err := m.handleTimeout(); m.state != down || (err != nil) != (tt.want == up) ||
			m.nextPacket(false).YourDiscriminator != 0 {
			t.Errorf("%s after the detection time: %+v, %v", tt.want, m, err)
		}
	}
}

func TestTimersAreSlowUntilTheSessionIsUp(t *testing.T) {
	m := newStateMachine(profile, 1)
	if m.transmitInterval() != time.Second {
		t.Errorf("the first interval is %s", m.transmitInterval())
	}
	_ = m.handlePacket(fromPeer(initial))
	if m.transmitInterval() != profile.TransmitInterval || m.detectionTime() != 1500*time.Millisecond ||
		!m.nextPacket(false).Poll {
		t.Errorf("the interval is %s, the detection time %s: %+v", m.transmitInterval(), m.detectionTime(), m)
	}
	if answer := m.nextPacket(true); answer.Poll {
		t.Error("a packet has both Poll and Final")
	}
	final := fromPeer(up)
	final.Final, final.RequiredMinRxInterval = true, 700_000
	if _ = m.handlePacket(final); m.nextPacket(false).Poll || m.transmitInterval() != 700*time.Millisecond {
		t.Errorf("after Final: %+v", m)
	}
}

func TestInvalidPacketsAreIgnored(t *testing.T) {
	for name, edit := range map[string]func(*packet.BFDHeader){
		"another version":      func(p *packet.BFDHeader) { p.Version = 0 },
		"no multiplier":        func(p *packet.BFDHeader) { p.DetectTimeMultiplier = 0 },
		"no discriminator":     func(p *packet.BFDHeader) { p.MyDiscriminator = 0 },
		"for another session":  func(p *packet.BFDHeader) { p.YourDiscriminator = 9 },
		"up, and for no other": func(p *packet.BFDHeader) { p.YourDiscriminator = 0 },
	} {
		m, p := newStateMachine(profile, 1), fromPeer(up)
		valid := m.acceptsPacket(p)
		if edit(&p); !valid || m.acceptsPacket(p) {
			t.Errorf("%s: accepted before: %t, and now: %t", name, valid, m.acceptsPacket(p))
		}
	}
}

func TestOnlyASessionThatHasNotSpokenTakesAnotherOver(t *testing.T) {
	for _, spoken := range []bool{false, true} {
		m := newStateMachine(profile, 7)
		if spoken {
			m.nextPacket(false)
		}
		if m.resumeSession(fromPeer(up)); m.acceptsPacket(fromPeer(up)) == spoken {
			t.Errorf("it has spoken: %t; its discriminator is %d", spoken, m.discriminator)
		}
	}
}

func TestAPassiveSessionWaitsForItsPeer(t *testing.T) {
	m := newStateMachine(model.BFDProfile{Passive: true}, 1)
	before := m.shouldTransmit()
	if _ = m.handlePacket(fromPeer(down)); before || !m.shouldTransmit() {
		t.Errorf("it transmits before the peer: %t, and after it: %t", before, m.shouldTransmit())
	}
}

func TestAPacketMayBePaddedButNotCutOff(t *testing.T) {
	sent := fromPeer(up)
	b, err := sent.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	padded := append(b, make([]byte, 100)...)
	for n := range len(padded) + 1 {
		if got, valid := parsePacket(padded[:n]); valid != (n >= len(b)) || valid && got != sent {
			t.Errorf("with %d bytes: %+v, valid: %t", n, got, valid)
		}
	}
}
