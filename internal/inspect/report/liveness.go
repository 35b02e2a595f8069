package report

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// Heartbeat is what the reporting agent knows about the agent on Node. There is one for the reporting agent too.
type Heartbeat struct {
	Node       string               `json:"node"`
	State      string               `json:"state"`
	Interfaces *model.LANInterfaces `json:"links,omitempty"`
	// model.Peer explains these flags.
	Unheard            bool `json:"unheard,omitempty"`
	SupportsDSR        bool `json:"spreads,omitempty"`
	SeenAllPeers       bool `json:"heardAll,omitempty"`
	ComparesInterfaces bool `json:"comparesLinks,omitempty"`
	// ElectionV2 is always true. Scripts may read it.
	ElectionV2 bool `json:"electionV2,omitempty"`
}

// The states of a Heartbeat.
const (
	HeartbeatAlive    = "heard"
	HeartbeatNew      = "new"     // alive, but only for a short time so far
	HeartbeatIsolated = "cut off" // the agent receives no heartbeats from most other agents
	HeartbeatDead     = "silent"
	HeartbeatStopped  = "stopped" // the agent has stopped, but its node has not failed
)

var heartbeatStateByPeerState = [...]string{
	model.PeerHealthy:     HeartbeatAlive,
	model.PeerNew:         HeartbeatNew,
	model.PeerPartitioned: HeartbeatIsolated,
	model.PeerDead:        HeartbeatDead,
	model.PeerStopped:     HeartbeatStopped,
}

func newHeartbeat(p model.Peer) Heartbeat {
	return Heartbeat{
		Node:               p.NodeName,
		State:              heartbeatStateByPeerState[p.State],
		Interfaces:         p.Interfaces,
		Unheard:            p.Unheard,
		SupportsDSR:        p.SupportsDSR,
		SeenAllPeers:       p.SeenAllPeers,
		ComparesInterfaces: p.ComparesInterfaces,
		ElectionV2:         true,
	}
}

// peer is the reverse of newHeartbeat. It returns false for a state that only a newer release knows.
func (h Heartbeat) peer() (model.Peer, bool) {
	state := slices.Index(heartbeatStateByPeerState[:], h.State)
	return model.Peer{
		NodeName:           h.Node,
		State:              model.PeerState(state),
		Interfaces:         h.Interfaces,
		Unheard:            h.Unheard,
		SupportsDSR:        h.SupportsDSR,
		SeenAllPeers:       h.SeenAllPeers,
		ComparesInterfaces: h.ComparesInterfaces,
	}, state >= 0
}

// SetLiveness adds an agent's record to its report.
func (p *Pod) SetLiveness(record model.Liveness) {
	for _, peer := range record.Peers {
		p.Heartbeats = append(p.Heartbeats, newHeartbeat(peer))
	}
	if record.Unlisted != nil {
		p.OtherAgents = new(newHeartbeat(*record.Unlisted))
	}

	p.InDoubt = record.InDoubt()
	for _, addr := range slices.SortedFunc(maps.Keys(record.Corrections), netip.Addr.Compare) {
		if record.Corrections[addr] == model.StandIn {
			p.StandsInFor = append(p.StandsInFor, addr)
		} else {
			p.Yields = append(p.Yields, addr)
		}
	}
}

// Liveness returns the record of the agent on a node, as far as plans need it.
func (p *Pod) Liveness(node string) model.Liveness {
	record := model.Liveness{Self: node, Corrections: map[netip.Addr]model.Correction{}}
	for _, h := range p.Heartbeats {
		if peer, ok := h.peer(); ok {
			record.Peers = append(record.Peers, peer)
		}
	}
	if p.OtherAgents != nil {
		unlisted, _ := p.OtherAgents.peer()
		record.Unlisted = &unlisted
	}

	if p.InDoubt {
		record.Standing = model.CutOff
	}
	for _, addr := range p.StandsInFor {
		record.Corrections[addr] = model.StandIn
	}
	for _, addr := range p.Yields {
		record.Corrections[addr] = model.Yield
	}
	return record
}

// DoubtReason is the reason of the Event that has a DoubtWarning.
const DoubtReason = "HeartbeatsFail"

// DoubtWarning says that the agents on some nodes are in doubt, and what to check.
func DoubtWarning(nodes string) string {
	return fmt.Sprintf("heartbeats fail between %s and half of the other agents or more, so ARP and NDP decide who "+
		"announces an IP; if the nodes are up, open UDP port %d between them", nodes, model.HeartbeatPort)
}
