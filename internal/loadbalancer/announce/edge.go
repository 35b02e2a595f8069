package announce

import (
	"slices"

	"minato/internal/model"
)

// This file lets a node without a pod announce an address with direct server return. That happens only if no node that
// the L2Advertisements select has a pod, as when they select the nodes at the edge of a network.

// allowsEdgeAnnouncer reports whether nodes without a pod may announce the address, and unselected nodes may get connections.
func (c *election) allowsEdgeAnnouncer() bool { return c.electionV2 && c.usesDSR() }

func (c *election) usesDSR() bool {
	return slices.ContainsFunc(c.services, func(s *model.Service) bool { return s.DSR })
}

// reasonForNodeWithoutPod says why a selected node without a pod does not announce the address.
func (c *election) reasonForNodeWithoutPod(in cluster, n candidate) Reason {
	isUnselected := func(host string) bool {
		node := in.NodeByName(host)
		return node != nil && !permissionForNode(node, c.advertisements).granted
	}

	switch {
	case c.winner.node != "" || !c.usesDSR() || !slices.ContainsFunc(c.endpointNodes, isUnselected):
		return NoLocalEndpoint
	case !c.electionV2:
		return AgentsTooOld
	case !n.supportsDSR:
		return NoDSRSupport
	}
	return NoLocalEndpoint
}

// bestEdgeNode returns the best selected node that can pass packets on. It is zero unless some node can receive them.
func (r *planRound) bestEdgeNode(c *election) (best score) {
	if !slices.ContainsFunc(r.allCandidates(), c.canReceiveDSR) {
		return score{}
	}
	for _, n := range r.allCandidates() {
		if s, why := c.scoreNode(n); why == 0 && n.supportsDSR && s.beats(best) {
			best = s
		}
	}
	return best
}

// canReceiveDSR reports whether a node can take connections that the announcing node passes on.
func (c *election) canReceiveDSR(n candidate) bool {
	if !n.supportsDSR || !c.hasLocalEndpoint(n) {
		return false
	}
	if _, why := c.scoreIgnoringSelectors(n); why != 0 {
		return false
	}

	for i, s := range c.services {
		if _, serves := c.rankNodeForServices(n.Node, c.services[i:i+1]); serves && s.DSR {
			return true
		}
	}
	return false
}

// scoreIgnoringSelectors is the score of a node if an L2Advertisement selected all nodes.
func (c *election) scoreIgnoringSelectors(n candidate) (score, Reason) {
	open := *c
	open.advertisements = []model.L2Advertisement{{}}
	return open.scoreNode(n)
}
