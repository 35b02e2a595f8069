package heartbeat

import (
	"maps"
	"slices"
	"time"

	"minato/internal/model"
)

// detector is the failure detector of one agent. It records when each peer was last heard, and decides which peers are
// alive. It never reads a clock; callers pass in the time.
type detector struct {
	selfName        string
	tieBreakerName  string                // the name of Config.TieBreaker; empty if there is none
	peers           map[string]peerRecord // keyed by name
	ownState        model.PeerState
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
}

// newDetector returns a detector for an agent that starts out healthy. The tie-breaker is assumed to be alive at first.
func newDetector(selfName, tieBreakerName string, now time.Time) detector {
	d := detector{selfName: selfName, tieBreakerName: tieBreakerName, peers: map[string]peerRecord{}, evaluatedAt: now}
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

// recordPortClosed records that a peer's node is up, but no agent is listening on it. Peers that have never been heard
// are ignored.
func (d *detector) recordPortClosed(name string, now time.Time) {
	if peer, known := d.peers[name]; known {
		peer.portClosedAt = now
		d.peers[name] = peer
	}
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
	// Forget the peers that have left the cluster. The keys of knownDown are the current members and the tie-breaker.
	knownDown := map[string]bool{d.tieBreakerName: false}
	for _, member := range members {
		knownDown[member.Name] = member.KnownDown
	}
	maps.DeleteFunc(d.peers, func(name string, _ peerRecord) bool {
		_, isMember := knownDown[name]
		return !isMember
	})

	if d.hasStalled(now) {
		d.resumeAfterPause(now)
	}
	d.extendPeerTimeouts(now.Sub(d.evaluatedAt) - heartbeatInterval)
	d.evaluatedAt = now

	states, counts := d.classifyPeers(now, knownDown)
	d.endRecoveryIfPeerDid(now)
	d.updateOwnState(now, counts)
	d.promoteRecoveredPeers(now, states)

	// If most agents are late or missing at once, the fault is probably on this agent's side.
	onTime := counts.alive - counts.late
	if onTime < counts.missing+counts.late {
		d.majorityLateAt = now
	}

	membership := Membership{
		TieBreakerReachable: d.tieBreakerName == "" || now.Sub(d.peers[d.tieBreakerName].heardAt) <= tieBreakerTimeout,
		SuspectsLocalFault:  counts.missing > 0 && now.Sub(d.majorityLateAt) <= peerTimeout/2,
	}
	// The result includes this agent, but not the tie-breaker, which announces nothing.
	states[d.selfName] = d.ownState
	delete(states, d.tieBreakerName)
	for _, name := range slices.Sorted(maps.Keys(states)) {
		membership.Peers = append(membership.Peers, model.Peer{NodeName: name, State: states[name]})
	}
	return membership
}

// peerCounts summarizes the peers for the detection of partitions and local faults.
type peerCounts struct {
	alive   int  // agents that were heard within peerTimeout, including this one
	late    int  // alive peers whose last heartbeat is older than half of peerTimeout
	missing int  // peers that have timed out, unless the API or an ICMP error explains why
	winsTie bool // this agent hears the tie-breaker, or there is none
}

// classifyPeers returns the state of every peer, and counts the live and missing ones. knownDown lists the nodes that
// the Kubernetes API reports as down.
func (d *detector) classifyPeers(now time.Time, knownDown map[string]bool) (map[string]model.PeerState, peerCounts) {
	states := map[string]model.PeerState{}
	counts := peerCounts{alive: 1, winsTie: d.tieBreakerName == ""} // this agent counts as alive

	for name, peer := range d.peers {
		age := now.Sub(peer.heardAt)
		switch {
		case age <= peerTimeout:
			states[name] = peer.state
			counts.alive++
			if age > peerTimeout/2 {
				counts.late++
			}
			if name == d.tieBreakerName {
				counts.winsTie = true
			}
		case now.Sub(peer.portClosedAt) <= portClosedTTL:
			// The node answers with ICMP "port unreachable", so it is up and only its agent is gone.
			states[name] = model.PeerStopped
		case knownDown[name]:
			// The Kubernetes API confirms that the node is down, so it is not counted as a sign of a network partition.
			states[name] = model.PeerDead
		case age > nodeNotReadyDeadline:
			// Kubernetes would have marked a dead node NotReady by now. It has not, so only the agent is gone.
			states[name] = model.PeerStopped
			counts.missing++
		default:
			// The node has either died or been cut off from this one.
			states[name] = model.PeerDead
			counts.missing++
		}
	}
	return states, counts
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
		d.startRecovery(now)
	case now.Before(d.healthyAt):
		d.ownState = model.PeerNew
	default:
		d.ownState = model.PeerHealthy
	}
}

// promoteRecoveredPeers runs when this agent has just become healthy. It marks the peers that came back at the same
// time as healthy too, without waiting for their next heartbeats to say so.
func (d *detector) promoteRecoveredPeers(now time.Time, states map[string]model.PeerState) {
	justBecameHealthy := d.ownState == model.PeerHealthy && now.Sub(d.healthyAt) <= peerTimeout
	if !justBecameHealthy {
		return
	}
	for name, state := range states {
		if state == model.PeerNew && d.recoveredTogether(d.peers[name]) {
			states[name] = model.PeerHealthy
		}
	}
}
