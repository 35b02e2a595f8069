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
	h.knowsDSRSupport = true
	h.setCapability(dsrBit, supported)
}

// setCapability sets or clears a capability bit. These bits are sent as the top bits of the heartbeat's sequence
// number. The caller must hold h.mu.
func (h *Heartbeat) setCapability(bit uint64, enabled bool) {
	switch {
	case enabled:
		h.lastSentSequence |= bit
	case h.lastSentSequence&bit != 0:
		h.lastSentSequence &^= bit
		h.sessionID = newSessionID() // the sequence number has dropped, which peers accept only with a new session ID
	}
}

// fillCapabilities copies the capability bits of each peer's last heartbeat into peers, and updates this agent's own
// seenAllPeersBit. A stopped agent keeps its capabilities, because its nftables rules stay in the kernel. The caller
// must hold h.mu.
func (h *Heartbeat) fillCapabilities(peers []model.Peer, members []Member) {
	h.setCapability(seenAllPeersBit, hasSeenAllPeers(peers, members))

	for i, peer := range peers {
		number := h.lastSequenceFrom(peer.NodeName)
		peers[i].SupportsDSR = number&dsrBit != 0
		peers[i].SeenAllPeers = number&seenAllPeersBit != 0
		peers[i].ComparesInterfaces = number&interfacesBit != 0

		// A node that this agent has not heard would seem to have no interface, and this agent would take its addresses.
		if peer.NodeName == h.cfg.Self.Name && !peers[i].SeenAllPeers {
			peers[i].ComparesInterfaces = false
		}
	}
}

// hasSeenAllPeers reports whether this agent has received a heartbeat from every agent that may be running. peers must
// be sorted by name.
func hasSeenAllPeers(peers []model.Peer, members []Member) bool {
	for _, member := range members {
		_, heard := slices.BinarySearchFunc(peers, member.Name, func(peer model.Peer, name string) int {
			return strings.Compare(peer.NodeName, name)
		})

		mayBeRunning := !member.KnownDown && !member.NoAgent
		if !heard && mayBeRunning {
			return false
		}
	}
	return true
}

// lastSequenceFrom returns the sequence number of the last heartbeat from the named agent, which may be this one. The
// caller must hold h.mu.
func (h *Heartbeat) lastSequenceFrom(name string) uint64 {
	if name == h.cfg.Self.Name {
		return h.lastSentSequence
	}
	return h.replayGuardFor(name).lastSequence
}
