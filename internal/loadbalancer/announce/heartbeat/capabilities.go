package heartbeat

import (
	"slices"
	"strings"

	"minato/internal/model"
)

// SetSupportsDSR tells the other agents whether they may pass packets to this node; see model.Peer.SupportsDSR.
func (h *Heartbeat) SetSupportsDSR(supported bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.setCapability(dsrBit, supported)
}

// setCapability sets or clears a capability bit in this agent's message numbers. The caller must hold h.mu.
func (h *Heartbeat) setCapability(bit uint64, enabled bool) {
	switch {
	case enabled:
		h.lastSentSequence |= bit
	case h.lastSentSequence&bit != 0:
		h.lastSentSequence &^= bit
		h.sessionID = newSessionID() // within a session, peers would reject the lower number as a replay
	}
}

// fillCapabilities sets each peer's capability fields from its last message. A stopped agent keeps its capabilities,
// because its rules stay in the kernel. It also updates whether this agent advertises that it has seen all peers. The
// caller must hold h.mu.
func (h *Heartbeat) fillCapabilities(peers []model.Peer, members []Member) {
	h.setCapability(seenAllPeersBit, h.hasSeenAllPeers(peers, members))

	for i, peer := range peers {
		number := h.lastSequenceFrom(peer.NodeName)
		peers[i].SupportsDSR = number&dsrBit != 0
		peers[i].ElectionV2 = number&electionV2Bit != 0
		peers[i].SeenAllPeers = number&seenAllPeersBit != 0
	}
}

// hasSeenAllPeers reports whether this agent has heard every member that may be running, and all live ones support the
// second version of the election; see model.Peer.SeenAllPeers. peers must be sorted by name.
func (h *Heartbeat) hasSeenAllPeers(peers []model.Peer, members []Member) bool {
	for _, member := range members {
		i, heard := slices.BinarySearchFunc(peers, member.Name, func(peer model.Peer, name string) int {
			return strings.Compare(peer.NodeName, name)
		})

		mayBeRunning := !member.KnownDown && !member.NoAgent
		if !heard && mayBeRunning {
			return false
		}

		isAlive := heard && peers[i].State < model.PeerDead
		if isAlive && h.lastSequenceFrom(member.Name)&electionV2Bit == 0 {
			return false
		}
	}
	return len(members) > 0 // a cluster that is too large for heartbeats has no members
}

// lastSequenceFrom returns the number of the last message from an agent, which may be this one. The caller must hold
// h.mu.
func (h *Heartbeat) lastSequenceFrom(name string) uint64 {
	if name == h.cfg.Self.Name {
		return h.lastSentSequence
	}
	return h.replayGuardFor(name).lastSequence
}
