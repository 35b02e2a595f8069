package announce

import (
	"slices"

	"minato/internal/model"
)

// cluster is a snapshot, with what it takes to judge one node without a look at the others.
type cluster struct {
	*model.Snapshot
	includedNodes int  // nodes without the label that excludes them
	electionV2    bool // see allSupportElectionV2
}

func (c cluster) withChanges(s *model.Snapshot, changes model.Changes) cluster {
	c.Snapshot = s
	for _, n := range changes.NodeChanges {
		if n.Old != nil && !n.Old.NoLoadBalancers {
			c.includedNodes--
		}
		if n.New != nil && !n.New.NoLoadBalancers {
			c.includedNodes++
		}
	}

	if changes.Peers {
		c.electionV2 = allSupportElectionV2(s.Peers)
	}
	return c
}

// allSupportElectionV2 reports whether the rules of sharing.go and edge.go may choose the announcer. Each agent computes
// the election alone, so all that may announce must have said that they know these rules.
//
// One agent that has heard them all speaks for the others. So an agent agrees with the rest although it has started
// after a node has died, or does not hear one of the nodes.
func allSupportElectionV2(peers []model.Peer) (known bool) {
	for _, p := range peers {
		if p.State >= model.PeerDead {
			continue // those that start later never learn its version
		}
		if !p.ElectionV2 {
			return false
		}
		known = known || p.SeenAllPeers
	}
	return known
}

// candidate is a node with the reason why it cannot announce any address, 0 when it can.
type candidate struct {
	*model.Node
	unfitReason Reason
	// onlyExcluded says that nothing but its label keeps it from announcing.
	onlyExcluded  bool
	lanInterfaces *model.LANInterfaces // see model.Peer
	supportsDSR   bool                 // the same
}

// isRecoveringOrLeaving reports whether the node announces only if no other node can. After a pause of the whole machine, all are
// new.
func (c candidate) isRecoveringOrLeaving() bool {
	return c.unfitReason == NodeRecovering || c.unfitReason == NodeLeaving
}

// evaluateNode judges a node. The label that excludes a node does not count where every node has it, as in a cluster of one.
//
// An agent that is heard is alive, even if its pod is not ready yet, and agents that do not read the agents' Service
// expect it to announce. An agent that hears only itself knows that the others do not hear it.
func (c cluster) evaluateNode(n *model.Node) candidate {
	result := candidate{Node: n}
	state := model.PeerHealthy
	heard := false
	if i := slices.IndexFunc(c.Peers, func(p model.Peer) bool { return p.NodeName == n.Name }); i >= 0 {
		result.lanInterfaces = c.Peers[i].Interfaces
		state = c.Peers[i].State
		heard = len(c.Peers) > 1
		result.supportsDSR = c.Peers[i].SupportsDSR
	}

	switch {
	case !n.Ready:
		result.unfitReason = NodeNotReady
	case state >= model.PeerDead:
		result.unfitReason = NodeDead
	case state == model.PeerPartitioned:
		result.unfitReason = NodePartitioned
	case n.NoLoadBalancers && c.includedNodes > 0:
		result.unfitReason, result.onlyExcluded = ExcludedByLabel, heard || !c.LacksAgent(n.Name)
	case !heard && c.LacksAgent(n.Name):
		result.unfitReason = NoAgent
	case state == model.PeerNew:
		result.unfitReason = NodeRecovering
	case n.Leaving:
		result.unfitReason = NodeLeaving
	}
	return result
}

// rank orders the nodes that can forward connections. A node announces an address only if no other node has a better
// rank.
type rank int

const (
	rankReady              rank = iota // it has a ready endpoint
	rankReadyDemoted                   // the same, but the node is new or leaving
	rankTerminating                    // its endpoints serve, but will soon be gone
	rankTerminatingDemoted             // the same, and the node is new or leaving
	rankSharesOnly                     // it serves only ports with shares, as every node does
	rankSharesOnlyDemoted              // the same, and the node is new or leaving
	numRanks
)
