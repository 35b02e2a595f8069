package announce

import "minato/internal/model"

// cluster is a snapshot plus the cluster-wide facts that are needed to evaluate one node without scanning the others.
type cluster struct {
	*model.Snapshot
	numNonExcludedNodes int  // the number of nodes without the exclude-from-external-load-balancers label
	useElectionV2       bool // all agents apply the election rules in sharing.go and edge.go
	comparesInterfaces  bool // all live agents have model.Peer.ComparesInterfaces
}

// withChanges returns a copy of c that is updated to the given snapshot.
func (c cluster) withChanges(snapshot *model.Snapshot, changes model.Changes) cluster {
	c.Snapshot = snapshot
	for _, change := range changes.NodeChanges {
		if change.Old != nil && !change.Old.ExcludedFromLoadBalancers {
			c.numNonExcludedNodes--
		}
		if change.New != nil && !change.New.ExcludedFromLoadBalancers {
			c.numNonExcludedNodes++
		}
	}

	if changes.PeersChanged {
		// This agent may not know every other agent, for example if one node's heartbeats do not reach it. So it is enough
		// that one agent does.
		c.useElectionV2 = false
		c.comparesInterfaces = true
		for peer := range snapshot.Liveness.LiveAgents() {
			c.useElectionV2 = c.useElectionV2 || peer.SeenAllPeers
			c.comparesInterfaces = c.comparesInterfaces && peer.ComparesInterfaces
		}
	}
	return c
}

// candidate is a node with its health and capabilities, which are the same in the elections for all addresses.
type candidate struct {
	*model.Node
	unfitReason Reason // why the node should not announce any address; 0 if it is fit
	// unfitOnlyByLabel is true if only the exclude-from-external-load-balancers label keeps the node from announcing.
	unfitOnlyByLabel bool
	lanInterfaces    *model.LANInterfaces // copied from the node's model.Peer
	supportsDSR      bool                 // copied from the node's model.Peer
}

// isRecoveringOrLeaving reports whether the node has only just come back, or is being removed. Such a node announces
// only if no other node can. It is not ruled out, because all nodes may be recovering at once, for example after the
// machine that hosts them was paused.
func (c candidate) isRecoveringOrLeaving() bool {
	return c.unfitReason == NodeRecovering || c.unfitReason == NodeLeaving
}

// evaluateNode determines whether a node is fit to announce addresses. The exclude-from-external-load-balancers label
// is ignored if every node has it, as in a single-node cluster.
func (c cluster) evaluateNode(node *model.Node) candidate {
	peer, _ := c.Liveness.Peer(node.Name)
	state := peer.State
	result := candidate{Node: node, lanInterfaces: peer.Interfaces, supportsDSR: peer.SupportsDSR}

	// An agent that hears only itself is not heard by the others either.
	hasHeartbeats := !peer.Unheard && len(c.Liveness.Peers) > 1

	switch {
	case !node.Ready:
		result.unfitReason = NodeNotReady
	case state >= model.PeerDead: // dead or stopped
		result.unfitReason = NodeDead
	case state == model.PeerPartitioned:
		result.unfitReason = NodePartitioned
	case node.ExcludedFromLoadBalancers && c.numNonExcludedNodes > 0:
		result.unfitReason = ExcludedByLabel
		result.unfitOnlyByLabel = hasHeartbeats || !c.LacksAgent(node.Name)
	case !hasHeartbeats && c.LacksAgent(node.Name):
		// An agent that sends heartbeats counts as alive, even if its pod is not ready yet. Some agents do not watch the
		// readiness of agent pods, and all agents must elect the same node.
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

// A node's rank depends on its endpoints. It is demoted by one step if the node is recovering, leaving, or excluded by
// label. The code adds ranks, as in rankTerminating + rankReadyDemoted == rankTerminatingDemoted, so their order
// matters.
const (
	rankReady rank = iota // the node has a ready endpoint
	rankReadyDemoted
	rankTerminating // the node's endpoints are serving, but terminating
	rankTerminatingDemoted
	rankDelegatedPortsOnly // the node serves only ports that forward to other Services' endpoints (Service.Shares)
	rankDelegatedPortsOnlyDemoted
	numRanks
)
