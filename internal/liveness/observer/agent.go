// Package observer decides which nodes have failed in a cluster that is too large for heartbeats between all agents. It
// does no I/O and reads no clock, so that a simulation can run the same code as the agents.
//
//	node ◄─ Ping ── its 5 observers ── Report ─► 5 recorders ── Verdict ─► Lease ─► all agents, DNS and Ingress pods
//	     ── Ack ──►
//
// An observer only votes. A recorder turns the votes of most of a node's observers into a verdict, and nobody acts
// before that verdict is in the Lease. The accused node removes its verdict if most of its observers hear it.
//
// The recorders also keep the Roster, which tells all agents what the others can do.
//
// docs/reference/heartbeats.md lists the rules and times. The ring and the messages are a protocol between releases.
package observer

import (
	"net/netip"
	"slices"
	"time"
)

const (
	// Interval is the time between two calls of Agent.Tick.
	Interval = 200 * time.Millisecond
	// VerdictTTL is how long a verdict keeps connections from a node's pods. By then, Kubernetes has marked a dead node
	// NotReady.
	VerdictTTL = 90 * time.Second

	// maxMissedPings is the number of unanswered pings in a row that make a node silent. Counting pings, and not time,
	// keeps an observer from holding its own stall against others.
	maxMissedPings = 4
	// Timeout is how long a node is silent before its observers vote.
	Timeout = maxMissedPings * Interval

	// confirmTimeout is how long an agent that the API reports as ready may take to send its first answer.
	confirmTimeout = 5 * time.Second
	// recoveryDelay is how long a node must answer before its observers vote to lift its verdict.
	recoveryDelay = 3 * time.Second
	// refuteDelay is how long most observers must have heard a node before it removes its own verdict. It exceeds
	// recoveryDelay, so that a recorder can lift the verdicts of a whole rack in one write.
	refuteDelay = 5 * time.Second

	// verdictDeadline is when a silent node should long have a verdict. An agent is in doubt if maxLostNeighbours have
	// none by then; a single one may be behind a broken link.
	verdictDeadline   = 10 * time.Second
	maxLostNeighbours = 2

	// Changed votes are sent in every round of reportBurst, because packets get lost, and then once per reportInterval.
	reportBurst    = time.Second
	reportInterval = 2 * time.Second
)

// Kind is the type of a Message.
type Kind uint8

// The kinds of messages.
const (
	Ping    Kind = iota + 1 // an observer asks for an Ack
	Ack                     // the sender is alive
	Report                  // all votes of an observer; it replaces the previous Report
	Goodbye                 // the sender exits, and its node keeps running
	Hello                   // the sender tells a recorder its Profile
)

// Message is what agents send to each other.
type Message struct {
	Kind   Kind
	Heard  bool   // in a Ping: the observer receives the node's answers
	Listed bool   // in a Ping: the observer has read a verdict on the node
	Votes  []Vote // in a Report

	Replaced bool    // in a Goodbye: another agent has taken over the node
	Profile  Profile // in a Hello

	// The receiver takes these from the message's envelope.
	Sender        string
	IgnoresRoster bool // the sender is an agent of release 0.7
}

// Vote is an observer's finding about one node. There is no vote about a node that needs no attention.
type Vote struct {
	Node    ID
	Finding Finding
}

// Finding is the content of a Vote.
type Finding uint8

// The findings.
const (
	Silent      Finding = iota + 1 // the node has stopped answering
	Recovered                      // the node has a verdict, but answers
	Unconfirmed                    // only observers of 0.7 find this; their recorders then remove all verdicts
	Unreachable                    // the node's agent is ready, but has never answered, so it may not learn of a verdict
)

// Listing holds the verdicts in the Lease, by node.
type Listing map[ID]Entry

// Entry is a verdict as one reader sees it.
type Entry struct {
	Node    string
	InForce bool // false if the verdict lacks a quorum
	Expired bool // the reader or a recorder has known the verdict for VerdictTTL
}

// Input is what an agent knows besides the messages that it receives.
type Input struct {
	Listing Listing
	Roster  *Roster // nil if the Lease has none
	Profile Profile // of this agent
	// IsStarting is true until the agent has found out whether it supports direct server return.
	IsStarting bool
	// KnownDead lists the nodes that had stopped sending heartbeats before the cluster grew large.
	KnownDead map[ID]bool
}

// Decision is the result of one round.
type Decision struct {
	Add         []Verdict // to be written to the Lease
	Remove      []ID      // to be removed from the Lease
	Expire      []ID      // to be marked as expired, for the processes that start later
	Hold        Hold      // why this agent, as a recorder, adds no verdicts
	Unreachable []string  // the nodes that cannot get a verdict; only a recorder knows them

	// Roster is the one by which this agent goes; nil if there is none, or not all agents use it.
	Roster *Roster
	// RosterUpdate is to be written to the Lease. It is zero if nothing changes.
	RosterUpdate RosterUpdate

	// InDoubt is true if there is a verdict on this node, or may be one that it cannot read.
	InDoubt bool
}

// Sender sends a message to an agent. It must not call the sending Agent.
type Sender func(to ID, m Message)

// Agent is one agent in its three roles: as an observed node, as an observer, and perhaps as a recorder. It is not safe
// for concurrent use. All times are durations since an arbitrary moment.
type Agent struct {
	name         string
	self         ID
	ring         *Ring
	ringRevision int
	send         Sender
	now          time.Duration // the time of the last Tick

	observers []observerState
	wasHeard  bool          // most observers have heard this node since it joined the ring
	trustedAt time.Duration // when most observers last heard this node, and knew no verdict on it
	unheardAt time.Duration // when most observers last failed to confirm that they hear this node
	contactAt time.Duration // when another agent was last heard

	greeter greeter

	subjects       []subject
	recorders      []ID
	votes          []Vote
	burstEndsAt    time.Duration
	repeatReportAt time.Duration

	recorder *recorder // nil unless this agent is a recorder
}

// observerState is the last Ping from one of this node's observers.
type observerState struct {
	id                    ID
	pingedAt              time.Duration
	pinged, heard, listed bool
}

// NewAgent returns the Agent of a node. The caller keeps ring up to date.
func NewAgent(node string, ring *Ring, send Sender, now time.Duration) *Agent {
	return &Agent{
		name:      node,
		self:      IDOf(node),
		ring:      ring,
		send:      send,
		now:       now,
		unheardAt: now,
	}
}

// Receive handles an authenticated message.
func (a *Agent) Receive(from ID, m Message) {
	a.contactAt = a.now
	if _, onRing := a.ring.Lookup(from); onRing && m.IgnoresRoster {
		a.greeter.ignoreRosterUntil = a.now + reportTTL
	}

	switch m.Kind {
	case Ping:
		for i := range a.observers {
			if a.observers[i].id == from {
				a.observers[i] = observerState{id: from, pingedAt: a.now, pinged: true, heard: m.Heard, listed: m.Listed}
			}
		}
		// Answer every agent, because its view of the ring may be older or newer than this one's.
		a.send(from, Message{Kind: Ack})
	case Ack:
		if s := a.findSubject(from); s != nil {
			s.recordAck(a.now)
		}
	case Goodbye:
		a.recordExit(from, m.Replaced)
	case Report:
		if a.recorder != nil {
			a.recorder.reports[from] = report{votes: m.Votes, receivedAt: a.now}
		}
	case Hello:
		if a.recorder != nil {
			a.recorder.keeper.hellos[m.Sender] = hello{profile: m.Profile, receivedAt: a.now}
		}
	}
}

// RecordClosedPort records an ICMP "port unreachable" from an address. It changes nothing for an agent that has never
// answered, such as one without the key.
func (a *Agent) RecordClosedPort(addr netip.Addr) {
	for _, s := range a.subjects {
		if member, _ := a.ring.Lookup(s.id); member.Addr == addr && s.state != neverHeard {
			a.recordExit(s.id, false)
		}
	}
}

// recordExit records that a node is up, but its agent has exited. The node's silence then leads to no verdict, because
// its pods still run, and the next agent may send no heartbeats.
func (a *Agent) recordExit(node ID, hasSuccessor bool) {
	s := a.findSubject(node)
	if s == nil || s.state == exited || s.state == replaced {
		return
	}

	*s = subject{id: node, state: exited, since: a.now}
	if hasSuccessor {
		s.state = replaced
	}
}

// Leave tells this node's observers that the agent exits, and whether another agent has taken over the node.
func (a *Agent) Leave(hasSuccessor bool) {
	for _, o := range a.observers {
		a.send(o.id, Message{Kind: Goodbye, Replaced: hasSuccessor})
	}
}

// Tick runs one round: it votes, pings, and returns what the caller must do.
func (a *Agent) Tick(now time.Duration, in Input) Decision {
	heardLastRound := a.contactAt == a.now
	stalled := now-a.now >= Timeout
	a.now = now
	if stalled && a.recorder != nil {
		a.recorder = newRecorder(a.recorder.rank, now) // its votes are outdated
	}
	if a.ringRevision != a.ring.revision {
		a.followRing()
	}

	wellConnected := a.hearsMostNeighbours()
	a.vote(in, wellConnected)
	for i := range a.subjects {
		s := &a.subjects[i]
		ping := Message{Kind: Ping, Heard: s.isAnswering(), Listed: in.Listing[s.id].InForce}
		s.missedPings++
		a.send(s.id, ping)
	}
	if heardLastRound {
		a.ackMissingPings()
	}

	var d Decision
	if a.recorder != nil {
		d = a.recorder.decide(now, a.ring, in.Listing, wellConnected)
	}
	a.judgeSelf(&d, in)
	a.updateRoster(&d, in, wellConnected)
	return d
}

// followRing takes this agent's roles from the ring. It keeps what it knows about the neighbours that remain.
func (a *Agent) followRing() {
	a.ringRevision = a.ring.revision

	var subjects []subject
	for _, id := range a.ring.subjectsOf(a.self) {
		if known := a.findSubject(id); known != nil {
			subjects = append(subjects, *known)
		} else {
			subjects = append(subjects, subject{id: id, since: a.now})
		}
	}
	a.subjects = subjects

	var observers []observerState
	for _, id := range a.ring.observersOf(a.self) {
		if i := slices.IndexFunc(a.observers, func(o observerState) bool { return o.id == id }); i >= 0 {
			observers = append(observers, a.observers[i])
		} else {
			observers = append(observers, observerState{id: id})
		}
	}
	a.observers = observers

	// Nobody pings a node that is not on the ring, so silence then says nothing about its network.
	if _, onRing := a.ring.Lookup(a.self); !onRing || len(observers) < Quorum {
		a.wasHeard = false
	}

	a.recorders = a.ring.recorders()
	rank := slices.Index(a.recorders, a.self)
	switch {
	case rank < 0:
		a.recorder = nil
	case a.recorder == nil:
		a.recorder = newRecorder(rank, a.now)
	default:
		a.recorder.rank = rank
	}
}

// ackMissingPings answers the observers whose pings do not arrive, although other packets do. During a handover, two
// agents share the port, and the other one gets a share of the pings.
func (a *Agent) ackMissingPings() {
	for _, o := range a.observers {
		if o.pinged && a.now-o.pingedAt > Timeout/2 {
			a.send(o.id, Message{Kind: Ack})
		}
	}
}

// hearsMostNeighbours reports whether at least half of the subjects and observers that were heard before are still
// heard. If not, the fault is probably on this agent's side.
func (a *Agent) hearsMostNeighbours() bool {
	var heard, known int
	for _, s := range a.subjects {
		if s.state == confirmed {
			known++
		}
		if s.isAnswering() {
			heard++
		}
	}

	for _, o := range a.observers {
		if o.pinged {
			known++
		}
		if a.isPinging(o) {
			heard++
		}
	}
	return heard > 0 && 2*heard >= known
}

func (a *Agent) isPinging(o observerState) bool { return o.pinged && a.now-o.pingedAt <= Timeout }

// judgeSelf adds to d whether this node is in doubt, and whether it refutes its verdict. The observers' word counts
// beside this agent's copy of the Lease, so it does not matter whether the API is reachable.
func (a *Agent) judgeSelf(d *Decision, in Input) {
	if !a.mostObservers(func(o observerState) bool { return o.heard }) {
		a.unheardAt = a.now
	}
	if a.mostObservers(func(o observerState) bool { return o.heard && !o.listed }) {
		a.wasHeard = true
		a.trustedAt = a.now
	}

	listed := in.Listing[a.self].InForce
	if listed && a.now-a.unheardAt >= refuteDelay {
		d.Remove = append(d.Remove, a.self)
	}

	isAccused := listed || a.mostObservers(func(o observerState) bool { return o.listed })
	isUnheard := a.wasHeard && a.now-a.trustedAt > Interval
	d.InDoubt = isAccused || isUnheard || a.countLostNeighbours(in.Listing) >= maxLostNeighbours
}

// countLostNeighbours counts the subjects and observers that have long been silent, although the API has not said so.
// They show that this node is cut off together with most of its observers.
func (a *Agent) countLostNeighbours(listing Listing) (count int) {
	for _, s := range a.subjects {
		if s.state == confirmed && s.missedPings >= int(verdictDeadline/Interval) && !listing[s.id].InForce {
			count++
		}
	}
	for _, o := range a.observers {
		if o.pinged && a.now-o.pingedAt >= verdictDeadline && !listing[o.id].InForce {
			count++
		}
	}
	return count
}

// mostObservers reports whether a quorum of this node's observers has just sent a Ping that matches.
func (a *Agent) mostObservers(matches func(observerState) bool) bool {
	count := 0
	for _, o := range a.observers {
		if a.isPinging(o) && matches(o) {
			count++
		}
	}
	return count >= Quorum
}
