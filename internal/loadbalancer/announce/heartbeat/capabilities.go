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
	h.setBit(spreadsBit, spreads)
}

// setBit changes a bit of the numbers of this agent's messages. The mutex is held.
func (h *Heartbeat) setBit(bit uint64, set bool) {
	switch {
	case set:
		h.sent |= bit
	case h.sent&bit != 0:
		h.sent &^= bit
		h.session = newSession() // within a session, a lower number is a replay
	}
}

// addAbilities also keeps the word of an agent that has stopped, because its rules stay. The mutex is held.
func (h *Heartbeat) addAbilities(peers []model.Peer, members []Member) {
	h.setBit(heardAllBit, h.heardAll(peers, members))

	for i, p := range peers {
		number := h.lastNumber(p.NodeName)
		peers[i].SupportsDSR = number&spreadsBit != 0
		peers[i].ElectionV2 = number&electionBit != 0
		peers[i].SeenAllPeers = number&heardAllBit != 0
	}
}

// heardAll computes this agent's model.Peer.HeardAll. peers is sorted by name.
func (h *Heartbeat) heardAll(peers []model.Peer, members []Member) bool {
	for _, m := range members {
		i, heard := slices.BinarySearchFunc(peers, m.Name, func(p model.Peer, name string) int {
			return strings.Compare(p.NodeName, name)
		})
		switch {
		case !heard && !m.KnownDown && !m.NoAgent:
			return false
		case heard && peers[i].State < model.PeerDead && h.lastNumber(m.Name)&electionBit == 0:
			return false
		}
	}
	return len(members) > 0 // a large cluster has none
}

func (h *Heartbeat) lastNumber(agent string) uint64 {
	if agent == h.cfg.Self.Name {
		return h.sent
	}
	return h.guard(agent).number
}
