package announce

import (
	"slices"

	"minato/internal/model"
)

// cluster is a snapshot plus the cluster-wide facts that are needed to evaluate one node without scanning the others.
type cluster struct {
	*model.Snapshot
	numNonExcludedNodes int  // the number of nodes without the exclude-from-external-load-balancers label
	useElectionV2       bool // all agents support the second version of the election; see allSupportElectionV2
}

// withChanges returns a copy of c that is updated to the given snapshot.
func (c cluster) withChanges(snapshot *model.Snapshot, changes model.Changes) cluster {
	c.Snapshot = snapshot
	for _, change := range changes.NodeChanges {
		if change.Old != nil && !change.Old.NoLoadBalancers {
			c.numNonExcludedNodes--
		}
		if change.New != nil && !change.New.NoLoadBalancers {
			c.numNonExcludedNodes++
		}
	}

	if changes.Peers {
		c.useElectionV2 = allSupportElectionV2(snapshot.Peers)
	}
	return c
}

// allSupportElectionV2 reports whether the election may use the rules in sharing.go and edge.go. Each agent computes
// the election on its own, so every agent that may announce must have advertised support for these rules.
//
// The peers listed here may be incomplete, so at least one of them must report that it has seen all agents. That need
// not be this agent, which may have started after a node died, or may receive no heartbeats from one node.
func allSupportElectionV2(peers []model.Peer) bool {
	anySeenAll := false
	for _, peer := range peers {
		if peer.State >= model.PeerDead {
			continue // agents that start later never learn a dead peer's version
		}
		if !peer.ElectionV2 {
			return false
		}
		anySeenAll = anySeenAll || peer.SeenAllPeers
	}
	return anySeenAll
}

// candidate is a node together with the state that affects its election for any address.
type candidate struct {
	*model.Node
	unfitReason Reason // why the node should not announce any address; 0 if it is fit
	// unfitOnlyByLabel is true if only the exclude-from-external-load-balancers label keeps the node from announcing.
	unfitOnlyByLabel bool
	lanInterfaces    *model.LANInterfaces // copied from the node's model.Peer
	supportsDSR      bool                 // copied from the node's model.Peer
}

// isRecoveringOrLeaving reports whether the node should announce only if no other node can. Such nodes are not ruled
// out, because all nodes are recovering after the whole machine has been paused.
func (c candidate) isRecoveringOrLeaving() bool {
	return c.unfitReason == NodeRecovering || c.unfitReason == NodeLeaving
}

// evaluateNode determines whether a node is fit to announce addresses. The exclude-from-external-load-balancers label
// is ignored if every node has it, as in a single-node cluster.
func (c cluster) evaluateNode(node *model.Node) candidate {
	result := candidate{Node: node}
	state := model.PeerHealthy
	hasHeartbeats := false

	i := slices.IndexFunc(c.Peers, func(peer model.Peer) bool { return peer.NodeName == node.Name })
	if i >= 0 {
		result.lanInterfaces = c.Peers[i].Interfaces
		result.supportsDSR = c.Peers[i].SupportsDSR
		state = c.Peers[i].State
		hasHeartbeats = len(c.Peers) > 1 // an agent that hears only itself is not heard by the others either
	}

	switch {
	case !node.Ready:
		result.unfitReason = NodeNotReady
	case state >= model.PeerDead: // dead or stopped
		result.unfitReason = NodeDead
	case state == model.PeerPartitioned:
		result.unfitReason = NodePartitioned
	case node.NoLoadBalancers && c.numNonExcludedNodes > 0:
		result.unfitReason = ExcludedByLabel
		result.unfitOnlyByLabel = hasHeartbeats || !c.LacksAgent(node.Name)
	case !hasHeartbeats && c.LacksAgent(node.Name):
		// Heartbeats outweigh the API here: an agent whose pod is not ready yet still counts as alive, because agents that do
		// not read the agents' Service expect it to announce.
		result.unfitReason = NoAgent
	case state == model.PeerNew:
		result.unfitReason = NodeRecovering
	case node.Terminating:
		result.unfitReason = NodeLeaving
	}
	return result
}

// rank orders the nodes that can forward connections; lower is better. A node announces an address only if no other
// node has a better rank.
type rank int

// Each rank is followed by its demoted variant, for nodes that are recovering, leaving or only a last resort. A node's
// rank is the sum of its endpoint rank and its demotion, so the order of these constants matters.
const (
	rankReady rank = iota // the node has a ready endpoint
	rankReadyDemoted
	rankTerminating // the node's endpoints are serving, but terminating
	rankTerminatingDemoted
	rankDelegatedPortsOnly // the node serves only ports that lead to other Services (Service.Shares), as every node does
	rankDelegatedPortsOnlyDemoted
	numRanks
)
