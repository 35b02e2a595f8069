package model

import (
	"cmp"
	"hash/crc32"
	"iter"
	"strings"
)

// AgentServiceName is the name of the headless Service in minato's namespace that selects the agent pods. Its endpoints
// show which nodes have a live agent.
const AgentServiceName = "minato-agent"

// MaxSmallClusterNodes is the largest cluster in which every agent watches all Nodes, and sends heartbeats to all other
// agents. Neither scales further.
const MaxSmallClusterNodes = 100

// maxLeaderCandidates is the number of agents that take part in leader election.
const maxLeaderCandidates = 5

// agentKey orders nodes by a hash of their name. Nodes with consecutive names are often in the same rack or zone and
// fail together, so ordering by name would pick poor leader candidates.
type agentKey struct {
	hash uint32
	node string
}

func newAgentKey(node string) agentKey {
	return agentKey{hash: crc32.ChecksumIEEE([]byte(node)), node: node}
}

func (k agentKey) compare(other agentKey) int {
	return cmp.Or(cmp.Compare(k.hash, other.hash), strings.Compare(k.node, other.node))
}

// SetAgent records whether a node has a live agent.
func (e *Editor) SetAgent(node string, live bool) {
	if live {
		e.snapshot.agents = e.snapshot.agents.Set(newAgentKey(node), true)
	} else {
		e.snapshot.agents = e.snapshot.agents.Delete(newAgentKey(node))
	}
}

// AgentsKnown reports whether the snapshot knows which nodes run minato-agent. That needs the Service AgentServiceName
// with at least one ready endpoint.
func (s *Snapshot) AgentsKnown() bool { return s.agents.Len() > 0 }

// LacksAgent reports whether the node is known to have no live agent.
func (s *Snapshot) LacksAgent(node string) bool {
	live, _ := s.agents.Get(newAgentKey(node))
	return s.AgentsKnown() && !live
}

// IsLeaderCandidate reports whether the agent on a node is one of the few that may become the leader. All agents
// compute the same result, at a cost that does not grow with the cluster. If the live agents are unknown, every agent
// is a candidate.
func (s *Snapshot) IsLeaderCandidate(node string) bool {
	// The candidates are the first few live agents, in the order of their hashed node names.
	var rank int
	for agent := range s.agents.All() {
		if rank == maxLeaderCandidates {
			return false
		}
		if agent.node == node {
			return true
		}
		rank++
	}
	return s.Complete && rank == 0 // if no live agent is known, every agent is a candidate
}

// AgentNodes iterates over the nodes that may have a live agent, in an order that all agents share.
func (s *Snapshot) AgentNodes() iter.Seq[string] {
	return func(yield func(string) bool) {
		if !s.AgentsKnown() {
			for node := range s.Nodes() {
				if node.Ready && !yield(node.Name) {
					return
				}
			}
		}

		for agent := range s.agents.All() {
			if !yield(agent.node) {
				return
			}
		}
	}
}
