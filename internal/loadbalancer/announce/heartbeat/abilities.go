package heartbeat

import "minato/internal/model"

// SetSpreads tells the other agents whether they may pass packets to this node; see model.Peer.Spreads.
func (h *Heartbeat) SetSpreads(spreads bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	switch {
	case spreads:
		h.sent |= spreadsBit
	case h.sent&spreadsBit != 0:
		h.sent &^= spreadsBit
		h.session = newSession() // within a session, a lower number is a replay
	}
}

// addAbilities also keeps the word of an agent that has stopped, because its rules stay. The mutex is held.
func (h *Heartbeat) addAbilities(peers []model.Peer) {
	for i, p := range peers {
		number := h.sent
		if p.NodeName != h.cfg.Self.Name {
			number = h.guard(p.NodeName).number
		}
		peers[i].Spreads = number&spreadsBit != 0
		peers[i].ElectionV2 = number&electionBit != 0
	}
}
