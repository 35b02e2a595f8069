package announce

import (
	"slices"

	"minato/internal/model"
)

// cluster is a snapshot, with what it takes to judge one node without a look at the others.
type cluster struct {
	*model.Snapshot
	included   int  // nodes without the label that excludes them
	electionV2 bool // see allKnowElectionV2
}

func (c cluster) next(s *model.Snapshot, changes model.Changes) cluster {
	c.Snapshot = s
	for _, n := range changes.NodeChanges {
		if n.Old != nil && !n.Old.NoLoadBalancers {
			c.included--
		}
		if n.New != nil && !n.New.NoLoadBalancers {
			c.included++
		}
	}

	if changes.Peers {
		c.electionV2 = allKnowElectionV2(s.Peers)
	}
	return c
}

// allKnowElectionV2 reports whether the rules of sharing.go and edge.go may choose the announcer. Each agent computes
// the election alone, so all that may announce must have said that they know these rules.
//
// One agent that has heard them all speaks for the others. So an agent agrees with the rest although it has started
// after a node has died, or does not hear one of the nodes.
func allKnowElectionV2(peers []model.Peer) (known bool) {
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
	unfit Reason
	// onlyExcluded says that nothing but its label keeps it from announcing.
	onlyExcluded bool
	links        *model.LANInterfaces // see model.Peer
	spreads      bool                 // the same
}

// reluctant reports whether the node announces only if no other node can. After a pause of the whole machine, all are
// new.
func (c candidate) reluctant() bool { return c.unfit == NodeRecovering || c.unfit == NodeLeaving }

// judge judges a node. The label that excludes a node does not count where every node has it, as in a cluster of one.
//
// An agent that is heard is alive, even if its pod is not ready yet, and agents that do not read the agents' Service
// expect it to announce. An agent that hears only itself knows that the others do not hear it.
func (c cluster) judge(n *model.Node) candidate {
	judged := candidate{Node: n}
	state := model.PeerHealthy
	heard := false
	if i := slices.IndexFunc(c.Peers, func(p model.Peer) bool { return p.NodeName == n.Name }); i >= 0 {
		judged.links = c.Peers[i].Interfaces
		state = c.Peers[i].State
		heard = len(c.Peers) > 1
		judged.spreads = c.Peers[i].SupportsDSR
	}

	switch {
	case !n.Ready:
		judged.unfit = NodeNotReady
	case state >= model.PeerDead:
		judged.unfit = NodeDead
	case state == model.PeerPartitioned:
		judged.unfit = NodePartitioned
	case n.NoLoadBalancers && c.included > 0:
		judged.unfit, judged.onlyExcluded = ExcludedByLabel, heard || !c.LacksAgent(n.Name)
	case !heard && c.LacksAgent(n.Name):
		judged.unfit = NoAgent
	case state == model.PeerNew:
		judged.unfit = NodeRecovering
	case n.Leaving:
		judged.unfit = NodeLeaving
	}
	return judged
}

// rank orders the nodes that can forward connections. A node announces an address only if no other node has a better
// rank.
type rank int

const (
	ready                rank = iota // it has a ready endpoint
	readyReluctant                   // the same, but the node is new or leaving
	terminating                      // its endpoints serve, but will soon be gone
	terminatingReluctant             // the same, and the node is new or leaving
	onlyShares                       // it serves only ports with shares, as every node does
	onlySharesReluctant              // the same, and the node is new or leaving
	ranks
)
