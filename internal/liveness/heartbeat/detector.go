package heartbeat

import (
	"maps"
	"slices"
	"time"

	"minato/internal/model"
)

// detector is the failure detector of the mesh. It never reads a clock; callers pass in the time.
//
// An agent that was heard before and then sends nothing for 600 ms has failed. If only a node's agent has exited, the
// node's kernel answers with ICMP "port unreachable". Other nodes then take over its addresses, but keep using its pods.
//
// An agent is partitioned when it hears fewer than half of the agents that it has heard before, counting itself. Agents
// that the API reports as down are not counted. Of two equal halves, the one that hears Config.TieBreaker is not
// partitioned. A partitioned agent says so in its heartbeats, and takes a silent node for dead only after an ICMP
// "host unreachable", or if the API agrees.
//
// An agent that comes back counts as new for a few seconds, so that an unstable link does not move addresses back and
// forth. If this process stalls, the stall is not held against the other agents.
type detector struct {
	selfName        string
	tieBreakerName  string                // the name of Config.TieBreaker; empty if there is none
	peers           map[string]peerRecord // keyed by name
	ownState        model.PeerState
	isCutOff        bool // this agent is partitioned, or is recovering from that
	startedAt       time.Time
	recoveringSince time.Time // when this agent last came back after a stall or a partition
	healthyAt       time.Time // when this agent's recovery ends, and it counts as healthy again
	evaluatedAt     time.Time // when evaluateMembership was last called
	majorityLateAt  time.Time // when most agents were last found to be late or missing
}

// peerRecord is the detector's knowledge about one peer.
type peerRecord struct {
	heardAt         time.Time       // when the last heartbeat arrived
	state           model.PeerState // the state that the peer reported in that heartbeat
	recoveringSince time.Time       // when the peer last started to report that it is recovering
	portClosedAt    time.Time       // when the peer's node last answered with ICMP "port unreachable"
	unreachableAt   time.Time       // when a heartbeat to the peer last caused an ICMP "host unreachable"
	hasFailed       bool            // the record has listed the peer as dead or stopped since its last heartbeat
}

// newDetector returns a detector for an agent that starts out healthy. The tie-breaker is assumed to be alive at first.
func newDetector(selfName, tieBreakerName string, now time.Time) detector {
	d := detector{
		selfName:       selfName,
		tieBreakerName: tieBreakerName,
		peers:          map[string]peerRecord{},
		startedAt:      now,
		evaluatedAt:    now,
	}
	if tieBreakerName != "" {
		d.peers[tieBreakerName] = peerRecord{heardAt: now}
	}
	return d
}

// recordHeartbeat records that a peer has sent a heartbeat with the given state.
func (d *detector) recordHeartbeat(name string, state model.PeerState, now time.Time) {
	peer := d.peers[name]
	if state == model.PeerNew && peer.state != state {
		peer.recoveringSince = now
	}
	d.peers[name] = peerRecord{heardAt: now, state: state, recoveringSince: peer.recoveringSince}
}

// recordICMPError records an error about a heartbeat to a peer. Peers that have never been heard are ignored.
func (d *detector) recordICMPError(name string, kind icmpKind, now time.Time) {
	peer, known := d.peers[name]
	if !known {
		return
	}

	if kind == portClosed {
		peer.portClosedAt = now
	} else {
		peer.unreachableAt = now
	}
	d.peers[name] = peer
}

// adoptFailure takes over what the observers know about a peer that this detector has never heard.
func (d *detector) adoptFailure(peer model.Peer, now time.Time) {
	if _, known := d.peers[peer.NodeName]; known || peer.State < model.PeerDead {
		return
	}

	silence := 2 * peerTimeout
	if peer.State == model.PeerStopped {
		silence += nodeNotReadyDeadline
	}
	d.peers[peer.NodeName] = peerRecord{heardAt: now.Add(-silence), hasFailed: true}
}

// resumeAfterPause restarts the peers' timeouts after this agent was unable to receive heartbeats for a while. Peers
// that had timed out before the pause stay dead; otherwise an agent that stalls regularly would never detect a failure.
func (d *detector) resumeAfterPause(now time.Time) {
	for name, peer := range d.peers {
		if d.evaluatedAt.Sub(peer.heardAt) <= peerTimeout {
			d.peers[name] = peerRecord{heardAt: now, state: peer.state, recoveringSince: peer.recoveringSince}
		}
	}
	d.evaluatedAt = now
	d.startRecovery(now)
}

// startRecovery makes this agent report itself as recovering (PeerNew) for the next recoveryDelay.
func (d *detector) startRecovery(now time.Time) {
	d.recoveringSince = now
	d.healthyAt = now.Add(recoveryDelay)
}

// recoveredTogether reports whether a peer came back at the same time as this agent, for example after a stall of their
// shared host. Such agents must become healthy at the same moment. Otherwise the first healthy one would briefly take
// over all addresses, which breaks connections.
func (d *detector) recoveredTogether(peer peerRecord) bool {
	return peer.recoveringSince.Sub(d.recoveringSince).Abs() <= peerTimeout
}

// extendPeerTimeouts gives the peers extra time when this agent's own evaluation runs late by delay. On a busy machine,
// their heartbeats are probably late too, or are waiting in the socket buffer.
func (d *detector) extendPeerTimeouts(delay time.Duration) {
	if delay <= 0 {
		return
	}
	for name, peer := range d.peers {
		if peer.heardAt.Before(d.evaluatedAt) {
			peer.heardAt = peer.heardAt.Add(delay)
			d.peers[name] = peer
		}
	}
}

// hasStalled reports whether this process has skipped so many heartbeats that its peers consider it dead.
func (d *detector) hasStalled(now time.Time) bool {
	return now.Sub(d.evaluatedAt) >= peerTimeout
}

// evaluateMembership decides which agents are alive, and forgets peers that are no longer members. It must be called
// every heartbeatInterval.
func (d *detector) evaluateMembership(now time.Time, members []Member) Membership {
	// Forget the peers that have left the cluster.
	membersByName := map[string]Member{d.tieBreakerName: {}}
	for _, member := range members {
		membersByName[member.Name] = member
	}
	maps.DeleteFunc(d.peers, func(name string, _ peerRecord) bool {
		_, isMember := membersByName[name]
		return !isMember
	})

	if d.hasStalled(now) {
		d.resumeAfterPause(now)
	}
	d.extendPeerTimeouts(now.Sub(d.evaluatedAt) - heartbeatInterval)
	d.evaluatedAt = now

	counts := d.countPeers(now, membersByName)
	d.endRecoveryIfPeerDid(now)
	d.updateOwnState(now, counts)

	// Heartbeats are not sent at the same moment, so an agent that is being cut off loses the others one by one.
	if onTime := counts.alive - counts.late; onTime < counts.missing+counts.late {
		d.majorityLateAt = now
	}
	trustsSilence := !d.isCutOff && now.Sub(d.majorityLateAt) > peerTimeout/2

	membership := Membership{
		Liveness:            model.Liveness{Self: d.selfName, Standing: d.standing(counts)},
		TieBreakerReachable: d.tieBreakerName == "" || now.Sub(d.peers[d.tieBreakerName].heardAt) <= tieBreakerTimeout,
	}

	// The result includes this agent, but not the tie-breaker, which announces nothing.
	peers := map[string]model.Peer{d.selfName: {State: d.ownState}}
	for name := range d.peers {
		peers[name] = d.judgePeer(now, name, membersByName[name], trustsSilence)
	}
	delete(peers, d.tieBreakerName)

	for _, name := range slices.Sorted(maps.Keys(peers)) {
		peer := peers[name]
		peer.NodeName = name
		// Agents that are cut off leave their plans as they were, so that they agree without hearing each other.
		if d.isCutOff && peer.State < model.PeerDead {
			peer.State = model.PeerHealthy
		}
		membership.Peers = append(membership.Peers, peer)
	}
	return membership
}

// peerCounts summarizes the peers for the detection of partitions and local faults.
type peerCounts struct {
	alive   int  // agents that were heard within peerTimeout, including this one
	late    int  // alive peers whose last heartbeat is older than half of peerTimeout
	missing int  // peers that have timed out, unless the API explains why, or they are known to be stopped
	stopped int  // peers whose port is closed, although the API reports a ready agent
	winsTie bool // this agent hears the tie-breaker, or there is none
}

func (d *detector) countPeers(now time.Time, members map[string]Member) peerCounts {
	counts := peerCounts{alive: 1, winsTie: d.tieBreakerName == ""} // this agent counts as alive
	for name, peer := range d.peers {
		age := now.Sub(peer.heardAt)
		isClosed := now.Sub(peer.portClosedAt) <= portClosedTTL
		switch {
		case age <= peerTimeout:
			counts.alive++
			if age > peerTimeout/2 {
				counts.late++
			}
			if name == d.tieBreakerName {
				counts.winsTie = true
			}
		case members[name].KnownDown, isClosed && members[name].NoAgent:
		case isClosed && peer.hasFailed:
			counts.stopped++
		default:
			counts.missing++ // also if many ports are closed at once, as by a firewall that rejects packets
		}
	}
	return counts
}

func (d *detector) standing(counts peerCounts) model.Standing {
	// The tie-breaker does not count here, because agents that cannot hear each other may all hear it.
	heardAgents := counts.alive
	if d.tieBreakerName != "" && counts.winsTie {
		heardAgents--
	}

	switch {
	case d.isCutOff:
		return model.CutOff
	case heardAgents <= counts.missing+counts.stopped:
		return model.Tied
	}
	return model.InMajority
}

// judgePeer returns the state of a peer, and remembers whether it has failed. Unless trustsSilence is true, it takes
// more than silence for that.
func (d *detector) judgePeer(now time.Time, name string, member Member, trustsSilence bool) model.Peer {
	peer := d.peers[name]
	age := now.Sub(peer.heardAt)
	if age <= peerTimeout {
		return model.Peer{State: d.reportedState(now, peer)}
	}

	isClosed := now.Sub(peer.portClosedAt) <= portClosedTTL
	isDown := member.KnownDown || now.Sub(peer.unreachableAt) <= unreachableTTL
	hasProof := isDown || (isClosed && member.NoAgent)
	if !peer.hasFailed && !trustsSilence && !hasProof {
		return model.Peer{State: peer.state, Unheard: true}
	}

	peer.hasFailed = true
	d.peers[name] = peer

	// Kubernetes marks a dead node NotReady in time. If it has not, only the agent is gone.
	if isClosed || (age > nodeNotReadyDeadline && !isDown) {
		return model.Peer{State: model.PeerStopped}
	}
	return model.Peer{State: model.PeerDead}
}

// endRecoveryIfPeerDid ends this agent's recovery early if a peer that came back at the same time is already healthy.
func (d *detector) endRecoveryIfPeerDid(now time.Time) {
	for _, peer := range d.peers {
		isHealthy := now.Sub(peer.heardAt) <= peerTimeout && peer.state == model.PeerHealthy
		if isHealthy && d.recoveredTogether(peer) && now.Before(d.healthyAt) {
			d.healthyAt = now
		}
	}
}

// updateOwnState decides whether this agent is partitioned, still recovering, or healthy.
func (d *detector) updateOwnState(now time.Time, counts peerCounts) {
	partitioned := counts.alive < counts.missing || (counts.alive == counts.missing && !counts.winsTie)
	switch {
	case partitioned:
		d.ownState = model.PeerPartitioned
		d.isCutOff = true
		d.startRecovery(now)
	case now.Before(d.healthyAt):
		d.ownState = model.PeerNew
	default:
		d.ownState = model.PeerHealthy
		d.isCutOff = false
	}
}

// reportedState returns the state of a peer that is heard. When this agent has just become healthy, so have the peers
// that came back at the same time, although their next heartbeats have yet to say so.
func (d *detector) reportedState(now time.Time, peer peerRecord) model.PeerState {
	justBecameHealthy := d.ownState == model.PeerHealthy && now.Sub(d.healthyAt) <= peerTimeout
	if peer.state == model.PeerNew && justBecameHealthy && d.recoveredTogether(peer) {
		return model.PeerHealthy
	}
	return peer.state
}
