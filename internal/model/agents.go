package model

import (
	"cmp"
	"hash/crc32"
	"strings"
)

// AgentServiceName is the name of the headless Service, in the installation's namespace, that selects the agents' pods.
// Its endpoints say which nodes have a live agent.
const AgentServiceName = "minato-agent"

// MaxHeartbeatNodes is how many nodes a cluster can have with heartbeats, because each agent sends them to all others.
// Above that, only the conditions of the Nodes say which of them work.
const MaxHeartbeatNodes = 100

// maxLeaderCandidates is how many agents stand for election.
const maxLeaderCandidates = 5

// agentKey orders the nodes by a hash. Names that follow each other are often in one rack or zone, and fail together.
type agentKey struct {
	hash uint32
	node string
}

func newAgentKey(node string) agentKey { return agentKey{crc32.ChecksumIEEE([]byte(node)), node} }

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

// AgentsKnown reports whether the API says which nodes have a live agent. It does not if the agents have no Service, or
// if none of them is ready.
func (s *Snapshot) AgentsKnown() bool { return s.agents.Len() > 0 }

// LacksAgent reports whether the API says that a node has no live agent.
func (s *Snapshot) LacksAgent(node string) bool {
	live, _ := s.agents.Get(newAgentKey(node))
	return s.AgentsKnown() && !live
}

// IsLeaderCandidate reports whether the agent of a node is one of the few that may become the leader. All agents come
// to the same result. If the live agents are not known, every agent stands. The cost does not grow with the cluster.
func (s *Snapshot) IsLeaderCandidate(node string) bool {
	rank := 0
	for k := range s.agents.All() {
		if k.node == node || rank == maxLeaderCandidates {
			return rank < maxLeaderCandidates
		}
		rank++
	}
	return s.Complete && rank == 0
}
