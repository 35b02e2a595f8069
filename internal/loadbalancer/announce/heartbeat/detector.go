package heartbeat

import (
	"maps"
	"slices"
	"time"

	"minato/internal/model"
)

// hearing records when an agent has heard others, and judges which of them are alive. It reads no clock.
type hearing struct {
	self, witness string // no witness: empty
	last          map[string]heard
	own           model.PeerState
	renewed       time.Time // when the agent last became new
	fit           time.Time // when it ceases to be new
	judged        time.Time // when judge was last called
	doubted       time.Time // when most agents were last silent or late
}

type heard struct {
	at      time.Time
	state   model.PeerState
	renewed time.Time // when it last became new
	refused time.Time // when its node last answered that no agent listens there
}

// newHearing is for an agent that was never away. The witness counts as just heard.
func newHearing(self, witness string, now time.Time) hearing {
	h := hearing{self: self, witness: witness, last: map[string]heard{}, judged: now}
	if witness != "" {
		h.last[witness] = heard{at: now}
	}
	return h
}

func (h *hearing) hear(name string, state model.PeerState, now time.Time) {
	l := h.last[name]
	if state == model.PeerNew && l.state != state {
		l.renewed = now
	}
	h.last[name] = heard{at: now, state: state, renewed: l.renewed}
}

// refuse records that the node of an agent works without it. Agents that were never heard stay unknown.
func (h *hearing) refuse(name string, now time.Time) {
	if l, known := h.last[name]; known {
		l.refused = now
		h.last[name] = l
	}
}

// resume starts anew after a time in which nothing could be heard. Agents that were silent before stay so, or a node
// that stalls now and then would never give up on a dead one.
func (h *hearing) resume(now time.Time) {
	for name, l := range h.last {
		if h.judged.Sub(l.at) <= patience {
			h.last[name] = heard{at: now, state: l.state, renewed: l.renewed}
		}
	}
	h.judged = now
	h.renew(now)
}

func (h *hearing) renew(now time.Time) {
	h.renewed = now
	h.fit = now.Add(hold)
}

// together reports whether an agent became new at the same time as this one: the machine under them has stood still, or
// the network between them. They must also cease to be new at the same time. Otherwise, the first one takes over all
// addresses for a moment, which ends connections.
func (h *hearing) together(l heard) bool { return l.renewed.Sub(h.renewed).Abs() <= patience }

// excuse does not count the time by which judge is late as silence of others. On a busy machine, their heartbeats are
// then late too, or wait to be read.
func (h *hearing) excuse(late time.Duration) {
	for name, l := range h.last {
		if late > 0 && l.at.Before(h.judged) {
			l.at = l.at.Add(late)
			h.last[name] = l
		}
	}
}

// stoodStill reports whether this process has missed so many beats that others take it for dead.
func (h *hearing) stoodStill(now time.Time) bool { return now.Sub(h.judged) >= patience }

// judge says which agents are alive. It is called every interval, and forgets agents that are no longer members.
func (h *hearing) judge(now time.Time, members []Member) Membership {
	away := map[string]bool{h.witness: false}
	for _, m := range members {
		away[m.Name] = m.KnownDown
	}

	maps.DeleteFunc(h.last, func(name string, _ heard) bool { _, is := away[name]; return !is })
	if h.stoodStill(now) { // others may have taken over
		h.resume(now)
	}

	h.excuse(now.Sub(h.judged) - interval)
	h.judged = now

	// itself is loud
	loud := 1
	silent := 0
	late := 0
	with := h.witness == ""
	states := map[string]model.PeerState{}
	for name, l := range h.last {
		if now.Sub(l.at) <= patience {
			loud++
			if now.Sub(l.at) > patience/2 {
				late++
			}
			states[name] = l.state
			with = with || name == h.witness
			if l.state == model.PeerHealthy && h.together(l) && now.Before(h.fit) {
				h.fit = now
			}
			continue
		}

		if now.Sub(l.refused) <= answered {
			states[name] = model.PeerStopped
			continue
		}

		states[name] = model.PeerDead
		if !away[name] {
			silent++
			if now.Sub(l.at) > grace {
				states[name] = model.PeerStopped
			}
		}
	}

	switch cutOff := loud < silent || (loud == silent && !with); {
	case cutOff:
		h.own = model.PeerPartitioned
		h.renew(now)
	case now.Before(h.fit):
		h.own = model.PeerNew
	default:
		h.own = model.PeerHealthy
	}

	for name, state := range states {
		if state == model.PeerNew && h.own == model.PeerHealthy && now.Sub(h.fit) <= patience && h.together(h.last[name]) {
			states[name] = model.PeerHealthy // it is about to say so
		}
	}

	if loud-late < silent+late {
		h.doubted = now
	}

	states[h.self] = h.own
	delete(states, h.witness)
	v := Membership{
		WitnessReachable:   h.witness == "" || now.Sub(h.last[h.witness].at) <= parting,
		SuspectsLocalFault: silent > 0 && now.Sub(h.doubted) <= patience/2,
	}

	for _, name := range slices.Sorted(maps.Keys(states)) {
		v.Peers = append(v.Peers, model.Peer{NodeName: name, State: states[name]})
	}
	return v
}
