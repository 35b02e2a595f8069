package heartbeat

import (
	"slices"
	"strings"

	"minato/internal/model"
)

// SetSupportsDSR tells the other agents whether they may pass packets to this node; see model.Peer.Spreads.
func (h *Heartbeat) SetSupportsDSR(spreads bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.setCapability(dsrBit, spreads)
}

// setCapability changes a bit of the numbers of this agent's messages. The mutex is held.
func (h *Heartbeat) setCapability(bit uint64, set bool) {
	switch {
	case set:
		h.lastNumberSent |= bit
	case h.lastNumberSent&bit != 0:
		h.lastNumberSent &^= bit
		h.session = newSession() // within a session, a lower number is a replay
	}
}

// fillCapabilities also keeps the word of an agent that has stopped, because its rules stay. The mutex is held.
func (h *Heartbeat) fillCapabilities(peers []model.Peer, members []Member) {
	h.setCapability(seenAllPeersBit, h.hasSeenAllPeers(peers, members))

	for i, p := range peers {
		number := h.lastNumberFrom(p.NodeName)
		peers[i].SupportsDSR = number&dsrBit != 0
		peers[i].ElectionV2 = number&electionV2Bit != 0
		peers[i].SeenAllPeers = number&seenAllPeersBit != 0
	}
}

// hasSeenAllPeers computes this agent's model.Peer.HeardAll. peers is sorted by name.
func (h *Heartbeat) hasSeenAllPeers(peers []model.Peer, members []Member) bool {
	for _, m := range members {
		i, heard := slices.BinarySearchFunc(peers, m.Name, func(p model.Peer, name string) int {
			return strings.Compare(p.NodeName, name)
		})
		switch {
		case !heard && !m.KnownDown && !m.NoAgent:
			return false
		case heard && peers[i].State < model.PeerDead && h.lastNumberFrom(m.Name)&electionV2Bit == 0:
			return false
		}
	}
	return len(members) > 0 // a large cluster has none
}

func (h *Heartbeat) lastNumberFrom(agent string) uint64 {
	if agent == h.cfg.Self.Name {
		return h.lastNumberSent
	}
	return h.replayGuardFor(agent).number
}
