package heartbeat

import "minato/internal/model"

// SetSpreads tells the other agents that they may pass packets to this node; see model.Peer.Spreads.
func (h *Heartbeat) SetSpreads() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sent |= spreadsBit
}

// addSpreads also keeps the word of an agent that has stopped, because its rules stay. The mutex is held.
func (h *Heartbeat) addSpreads(peers []model.Peer) {
	for i, p := range peers {
		number := h.sent
		if p.NodeName != h.cfg.Self.Name {
			number = h.guard(p.NodeName).number
		}
		peers[i].Spreads = number&spreadsBit != 0
	}
}
