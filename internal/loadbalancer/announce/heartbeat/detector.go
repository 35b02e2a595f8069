package heartbeat

import (
	"maps"
	"slices"
	"time"

	"minato/internal/model"
)

// detector records when an agent has heard others, and judges which of them are alive. It reads no clock.
type detector struct {
	self, witness   string // no witness: empty
	peers           map[string]peerRecord
	ownState        model.PeerState
	recoveringSince time.Time // when the agent last became new
	healthyAt       time.Time // when it ceases to be new
	evaluatedAt     time.Time // when judge was last called
	majorityLateAt  time.Time // when most agents were last silent or late
}

type peerRecord struct {
	heardAt         time.Time
	state           model.PeerState
	recoveringSince time.Time // when it last became new
	portClosedAt    time.Time // when its node last answered that no agent listens there
}

// newDetector is for an agent that was never away. The witness counts as just heard.
func newDetector(self, witness string, now time.Time) detector {
	h := detector{self: self, witness: witness, peers: map[string]peerRecord{}, evaluatedAt: now}
	if witness != "" {
		h.peers[witness] = peerRecord{heardAt: now}
	}
	return h
}

func (h *detector) recordHeartbeat(name string, state model.PeerState, now time.Time) {
	l := h.peers[name]
	if state == model.PeerNew && l.state != state {
		l.recoveringSince = now
	}
	h.peers[name] = peerRecord{heardAt: now, state: state, recoveringSince: l.recoveringSince}
}

// recordPortClosed records that the node of an agent works without it. Agents that were never heard stay unknown.
func (h *detector) recordPortClosed(name string, now time.Time) {
	if l, known := h.peers[name]; known {
		l.portClosedAt = now
		h.peers[name] = l
	}
}

// resumeAfterPause starts anew after a time in which nothing could be heard. Agents that were silent before stay so, or a node
// that stalls now and then would never give up on a dead one.
func (h *detector) resumeAfterPause(now time.Time) {
	for name, l := range h.peers {
		if h.evaluatedAt.Sub(l.heardAt) <= peerTimeout {
			h.peers[name] = peerRecord{heardAt: now, state: l.state, recoveringSince: l.recoveringSince}
		}
	}
	h.evaluatedAt = now
	h.startRecovery(now)
}

func (h *detector) startRecovery(now time.Time) {
	h.recoveringSince = now
	h.healthyAt = now.Add(recoveryDelay)
}

// recoveredTogether reports whether an agent became new at the same time as this one: the machine under them has stood still, or
// the network between them. They must also cease to be new at the same time. Otherwise, the first one takes over all
// addresses for a moment, which ends connections.
func (h *detector) recoveredTogether(l peerRecord) bool {
	return l.recoveringSince.Sub(h.recoveringSince).Abs() <= peerTimeout
}

// discountDelay does not count the time by which judge is late as silence of others. On a busy machine, their heartbeats are
// then late too, or wait to be read.
func (h *detector) discountDelay(late time.Duration) {
	for name, l := range h.peers {
		if late > 0 && l.heardAt.Before(h.evaluatedAt) {
			l.heardAt = l.heardAt.Add(late)
			h.peers[name] = l
		}
	}
}

// hasStalled reports whether this process has missed so many beats that others take it for dead.
func (h *detector) hasStalled(now time.Time) bool { return now.Sub(h.evaluatedAt) >= peerTimeout }

// evaluateMembership says which agents are alive. It is called every interval, and forgets agents that are no longer members.
func (h *detector) evaluateMembership(now time.Time, members []Member) Membership {
	away := map[string]bool{h.witness: false}
	for _, m := range members {
		away[m.Name] = m.KnownDown
	}

	maps.DeleteFunc(h.peers, func(name string, _ peerRecord) bool { _, is := away[name]; return !is })
	if h.hasStalled(now) { // others may have taken over
		h.resumeAfterPause(now)
	}

	h.discountDelay(now.Sub(h.evaluatedAt) - heartbeatInterval)
	h.evaluatedAt = now

	// itself is loud
	loud := 1
	silent := 0
	late := 0
	with := h.witness == ""
	states := map[string]model.PeerState{}
	for name, l := range h.peers {
		if now.Sub(l.heardAt) <= peerTimeout {
			loud++
			if now.Sub(l.heardAt) > peerTimeout/2 {
				late++
			}
			states[name] = l.state
			with = with || name == h.witness
			if l.state == model.PeerHealthy && h.recoveredTogether(l) && now.Before(h.healthyAt) {
				h.healthyAt = now
			}
			continue
		}

		if now.Sub(l.portClosedAt) <= portClosedTTL {
			states[name] = model.PeerStopped
			continue
		}

		states[name] = model.PeerDead
		if !away[name] {
			silent++
			if now.Sub(l.heardAt) > nodeVerdictTimeout {
				states[name] = model.PeerStopped
			}
		}
	}

	switch cutOff := loud < silent || (loud == silent && !with); {
	case cutOff:
		h.ownState = model.PeerPartitioned
		h.startRecovery(now)
	case now.Before(h.healthyAt):
		h.ownState = model.PeerNew
	default:
		h.ownState = model.PeerHealthy
	}

	for name, state := range states {
		if state == model.PeerNew && h.ownState == model.PeerHealthy && now.Sub(h.healthyAt) <= peerTimeout && h.recoveredTogether(h.peers[name]) {
			states[name] = model.PeerHealthy // it is about to say so
		}
	}

	if loud-late < silent+late {
		h.majorityLateAt = now
	}

	states[h.self] = h.ownState
	delete(states, h.witness)
	v := Membership{
		WitnessReachable:   h.witness == "" || now.Sub(h.peers[h.witness].heardAt) <= witnessTimeout,
		SuspectsLocalFault: silent > 0 && now.Sub(h.majorityLateAt) <= peerTimeout/2,
	}

	for _, name := range slices.Sorted(maps.Keys(states)) {
		v.Peers = append(v.Peers, model.Peer{NodeName: name, State: states[name]})
	}
	return v
}
