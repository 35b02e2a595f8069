package announce

import (
	"slices"

	"minato/internal/model"
)

// This file lets a node without a pod (an edge node) announce an address that uses direct server return, and forward
// its connections to the nodes with pods. That is needed if the L2Advertisements select only nodes without pods, such
// as the nodes at the edge of a network.

// allowsAnnouncerWithoutPod reports whether a node without a pod may announce the address, and forward its connections
// by DSR. The nodes that receive them need not be selected by an L2Advertisement.
func (e *election) allowsAnnouncerWithoutPod() bool { return e.useElectionV2 && e.usesDSR() }

// usesDSR reports whether any Service at the address requests direct server return.
func (e *election) usesDSR() bool {
	return slices.ContainsFunc(e.services, func(svc *model.Service) bool { return svc.DSR })
}

// reasonForNodeWithoutPod explains why a node does not announce the address if an L2Advertisement selects the node, but
// the node has no pod.
func (e *election) reasonForNodeWithoutPod(c cluster, cand candidate) Reason {
	isUnselected := func(name string) bool {
		node := c.NodeByName(name)
		return node != nil && !permissionForNode(node, e.advertisements).isNodeSelected
	}
	// A node without a pod is needed if no node has won, and the pods run on nodes that no L2Advertisement selects.
	needsEdgeNode := e.winner.node == "" && e.usesDSR() && slices.ContainsFunc(e.endpointNodes, isUnselected)

	switch {
	case !needsEdgeNode:
		return NoLocalEndpoint
	case !e.useElectionV2:
		return AgentsUnheard
	case !cand.supportsDSR:
		return NoDSRSupport
	}
	return NoLocalEndpoint
}

// bestNodeWithoutPod elects an announcer that only forwards connections by DSR, and so needs no pod. It returns the
// zero score if no L2Advertisement selects a node that supports DSR, or if no node could receive the connections.
func (r *planRound) bestNodeWithoutPod(e *election) score {
	if !slices.ContainsFunc(r.allCandidates(), e.canReceiveDSR) {
		return score{}
	}

	var best score
	for _, cand := range r.allCandidates() {
		s, reason := e.scoreNode(cand)
		if reason == 0 && cand.supportsDSR && s.beats(best) {
			best = s
		}
	}
	return best
}

// canReceiveDSR reports whether a node can accept the connections that the announcing node passes on.
func (e *election) canReceiveDSR(cand candidate) bool {
	if !cand.supportsDSR || !e.hasLocalEndpoint(cand) {
		return false
	}
	if _, reason := e.scoreIgnoringSelectors(cand); reason != 0 {
		return false
	}

	for i, svc := range e.services {
		_, canServe := e.rankNodeForServices(cand.Node, e.services[i:i+1])
		if canServe && svc.DSR {
			return true
		}
	}
	return false
}

// scoreIgnoringSelectors scores a node as if an L2Advertisement selected all nodes.
func (e *election) scoreIgnoringSelectors(cand candidate) (score, Reason) {
	unrestricted := *e
	unrestricted.advertisements = []model.L2Advertisement{{}}
	return unrestricted.scoreNode(cand)
}
