package observer

import "time"

const (
	// helloBurst is how many rounds in a row an agent sends a new Hello. A recorder refuses an agent's first packet.
	helloBurst = 3
	// After that, the agents together send each recorder at most one Hello in helloSpacing.
	helloSpacing     = time.Millisecond
	minHelloInterval = time.Second
)

// Profile is what other agents need to know about an agent for their elections.
type Profile struct {
	SupportsDSR bool   `json:"dsr,omitempty"`
	Interfaces  string `json:"interfaces,omitempty"` // encoded by package heartbeat
	// IsGuessed is true for a ready agent that sends nothing, as without the key.
	IsGuessed bool `json:"guessed,omitempty"`
}

// Roster holds the Profiles of all agents. It exists only after every ready agent has sent a Hello, or has turned out
// to be unreachable. It is immutable.
//
// Most agents are alike, so a Roster stays small and seldom changes. An agent that it describes wrongly sends a Hello.
type Roster struct {
	Default Profile
	// Exceptions lists the nodes with another Profile. It also lists each NotReady node whose agent still runs, because no
	// observer watches such a node.
	Exceptions map[string]Profile
	// IsProvisional is true until the Roster has once had no guessed Profile. An agent may ignore such a Roster, so it
	// must not change any election.
	IsProvisional bool
}

// RosterUpdate replaces the Roster in the Lease, if that is still From. A nil Roster is none.
type RosterUpdate struct{ From, To *Roster }

// Profile returns the Profile of a node's agent.
func (r *Roster) Profile(node string) Profile {
	if profile, isException := r.Exceptions[node]; isException {
		return profile
	}
	return r.Default
}

func (r *Ring) helloInterval() time.Duration {
	return max(minHelloInterval, time.Duration(len(r.members))*helloSpacing)
}

// greeter is the state of an agent's own Hellos.
type greeter struct {
	profile           Profile // in the last round
	wasNeeded         bool
	burstLeft         int
	repeatAt          time.Duration
	ignoreRosterUntil time.Duration // an agent that ignores the Roster was heard
}

// updateRoster sends this agent's Hello if that is needed, and adds the Roster and its next version to d.
func (a *Agent) updateRoster(d *Decision, in Input, wellConnected bool) {
	if a.now < a.greeter.ignoreRosterUntil {
		if in.Roster != nil {
			d.RosterUpdate = RosterUpdate{From: in.Roster}
		}
		return
	}

	d.Roster = in.Roster
	a.sendHello(in, d.InDoubt)
	if a.recorder != nil && wellConnected {
		d.RosterUpdate = a.recorder.keeper.decide(a.now, a.recorder.rank, a.ring, in)
	}
}

func (a *Agent) sendHello(in Input, inDoubt bool) {
	g := &a.greeter
	node := a.ring.snapshot.NodeByName(a.name)
	if node == nil {
		return
	}

	// Otherwise every restart of an agent would cause two writes, which every other agent has to read.
	profile := in.Profile
	if in.Roster != nil && in.IsStarting {
		profile.SupportsDSR = in.Roster.Profile(a.name).SupportsDSR
	}

	// Only Hellos show that the agent runs while no observer hears it. A node that has lost the API does not learn that it
	// is NotReady, but only that its observers have stopped.
	isUnobserved := !node.Ready || inDoubt || a.unheardAt == a.now
	isNeeded := in.Roster == nil || in.Roster.Profile(a.name) != profile || isUnobserved

	// A Hello that is still on its way to the Lease must be corrected too.
	if (isNeeded || g.wasNeeded) && (profile != g.profile || !g.wasNeeded) {
		g.burstLeft = helloBurst
	}
	g.profile = profile
	g.wasNeeded = isNeeded

	if g.burstLeft == 0 && (!isNeeded || a.now < g.repeatAt) {
		return
	}
	g.burstLeft = max(0, g.burstLeft-1)
	g.repeatAt = a.now + a.ring.helloInterval()

	m := Message{Kind: Hello, Sender: a.name, Profile: profile}
	for _, id := range a.recorders {
		if id == a.self {
			a.recorder.keeper.hellos[a.name] = hello{profile: profile, receivedAt: a.now}
		} else {
			a.send(id, m)
		}
	}
}
