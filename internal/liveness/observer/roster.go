package observer

import (
	"cmp"
	"maps"
	"time"

	"minato/internal/model"
)

const (
	// helloBurst is how many rounds in a row an agent sends a new Hello. A recorder refuses an agent's first packet.
	helloBurst = 3
	// After that, the agents together send each recorder at most one Hello in helloSpacing.
	helloSpacing     = time.Millisecond
	minHelloInterval = time.Second
	// startupPeriod is how long a new process may need to program the rules for direct server return.
	startupPeriod = 10 * time.Second
	// rosterSettleDelay is how long a recorder collects changes before it writes them. Each rank waits a second more.
	rosterSettleDelay = 2 * Interval
	// rosterPause is how long recorders wait after a Roster was removed. The new agent of a node that is rolled back runs
	// for a moment beside the old one, and still sends Hellos.
	rosterPause = 15 * time.Second
)

// Profile is what other agents need to know about an agent for their elections.
type Profile struct {
	SupportsDSR bool   `json:"dsr,omitempty"`
	Interfaces  string `json:"interfaces,omitempty"` // encoded by package heartbeat
}

// Roster holds the Profiles of all agents. It exists only after every ready agent has sent a Hello, and so shows that
// all agents go by it. It is immutable.
//
// Most agents are alike, so a Roster stays small and seldom changes. An agent that it describes wrongly sends a Hello.
type Roster struct {
	Default Profile
	// Exceptions lists the nodes with another Profile. It also lists each NotReady node whose agent still runs, because no
	// observer watches such a node.
	Exceptions map[string]Profile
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
	startedAt         time.Duration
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
	if in.Roster != nil && a.now-g.startedAt < startupPeriod {
		profile.SupportsDSR = profile.SupportsDSR || in.Roster.Profile(a.name).SupportsDSR
	}

	// A node that has lost the API does not learn that it is NotReady, but only that its observers have stopped.
	mayBeNotReady := !node.Ready || inDoubt
	isNeeded := in.Roster == nil || in.Roster.Profile(a.name) != profile || mayBeNotReady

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

type hello struct {
	profile    Profile
	receivedAt time.Duration
}

// keeper is the part of a recorder that keeps the Roster.
type keeper struct {
	hellos       map[string]hello // by node name
	startedAt    time.Duration
	pausedUntil  time.Duration
	isPending    bool
	pendingSince time.Duration
}

// decide returns the change of the Roster that is due.
func (k *keeper) decide(now time.Duration, rank int, ring *Ring, in Input) RosterUpdate {
	helloTTL := 3 * ring.helloInterval()
	maps.DeleteFunc(k.hellos, func(_ string, h hello) bool { return now-h.receivedAt > helloTTL })

	next := in.Roster
	if in.Roster != nil {
		k.pausedUntil = now + rosterPause
		next = k.revise(in.Roster, ring, now-k.startedAt >= helloTTL)
	} else if now >= k.pausedUntil {
		next = k.create(ring, in)
	}

	if next == in.Roster {
		k.isPending = false
		return RosterUpdate{}
	}
	if !k.isPending {
		k.isPending = true
		k.pendingSince = now
	}

	if now-k.pendingSince < rosterSettleDelay+time.Duration(rank)*time.Second {
		return RosterUpdate{}
	}
	return RosterUpdate{From: in.Roster, To: next}
}

// create returns the first Roster, or nil if a live agent on the ring has sent no Hello.
func (k *keeper) create(ring *Ring, in Input) *Roster {
	counts := map[Profile]int{}
	for _, m := range ring.members {
		h, hasGreeted := k.hellos[m.Name]
		if hasGreeted {
			counts[h.profile]++
		} else if !in.Listing[m.ID].InForce && !in.KnownDead[m.ID] {
			return nil
		}
	}

	return k.revise(&Roster{Default: mostCommon(counts)}, ring, false)
}

// revise applies the Hellos to a Roster. It returns current itself if nothing changes. isWarm says that a NotReady
// node's agent would have sent a Hello by now.
func (k *keeper) revise(current *Roster, ring *Ring, isWarm bool) *Roster {
	next := &Roster{Default: current.Default, Exceptions: map[string]Profile{}}
	maps.Copy(next.Exceptions, current.Exceptions)
	for name, h := range k.hellos {
		next.Exceptions[name] = h.profile
	}

	next.chooseDefault(ring)
	maps.DeleteFunc(next.Exceptions, func(name string, profile Profile) bool {
		node := ring.snapshot.NodeByName(name)
		_, hasGreeted := k.hellos[name]
		return node == nil || (node.Ready && profile == next.Default) || (!node.Ready && !hasGreeted && isWarm)
	})

	if next.Default == current.Default && maps.Equal(next.Exceptions, current.Exceptions) {
		return current
	}
	return next
}

// chooseDefault changes the Default if most agents have another Profile.
func (r *Roster) chooseDefault(ring *Ring) {
	counts := map[Profile]int{}
	for _, profile := range r.Exceptions {
		counts[profile]++
	}

	common := mostCommon(counts)
	if common == r.Default || 2*counts[common] <= len(ring.members) {
		return
	}

	for _, m := range ring.members {
		r.Exceptions[m.Name] = r.Profile(m.Name)
	}
	r.Default = common
}

// mostCommon breaks ties in a fixed order, so that all recorders choose the same Profile.
func mostCommon(counts map[Profile]int) (best Profile) {
	for profile, count := range counts {
		order := cmp.Or(
			cmp.Compare(count, counts[best]),
			cmp.Compare(profile.Interfaces, best.Interfaces),
			model.CompareBool(profile.SupportsDSR, best.SupportsDSR),
		)
		if order > 0 {
			best = profile
		}
	}
	return best
}
