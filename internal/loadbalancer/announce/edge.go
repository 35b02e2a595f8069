package announce

import (
	"slices"

	"minato/internal/model"
)

// This file lets a node without a pod announce an address with direct server return. That happens only if no node that
// the L2Advertisements select has a pod, as when they select the nodes at the edge of a network.

// mayPassOn reports whether nodes without a pod may announce the address, and unselected nodes may get connections.
func (c *choice) mayPassOn() bool { return c.electionV2 && c.isDirect() }

func (c *choice) isDirect() bool {
	return slices.ContainsFunc(c.services, func(s *model.Service) bool { return s.DSR })
}

// whyNotWithoutPod says why a selected node without a pod does not announce the address.
func (c *choice) whyNotWithoutPod(in cluster, n candidate) Reason {
	isUnselected := func(host string) bool {
		node := in.NodeByName(host)
		return node != nil && !permit(node, c.allowed).granted
	}

	switch {
	case c.best.node != "" || !c.isDirect() || !slices.ContainsFunc(c.hosts, isUnselected):
		return NoLocalEndpoint
	case !c.electionV2:
		return AgentsTooOld
	case !n.spreads:
		return NoDSRSupport
	}
	return NoLocalEndpoint
}

// bestWithoutPod returns the best selected node that can pass packets on. It is zero unless some node can receive them.
func (r *round) bestWithoutPod(c *choice) (best score) {
	if !slices.ContainsFunc(r.candidates(), c.receives) {
		return score{}
	}
	for _, n := range r.candidates() {
		if s, why := c.score(n); why == 0 && n.spreads && s.beats(best) {
			best = s
		}
	}
	return best
}

// receives reports whether a node can take connections that the announcing node passes on.
func (c *choice) receives(n candidate) bool {
	if !n.spreads || !c.isHost(n) {
		return false
	}
	if _, why := c.scoreAnywhere(n); why != 0 {
		return false
	}

	for i, s := range c.services {
		if _, serves := c.rank(n.Node, c.services[i:i+1]); serves && s.DSR {
			return true
		}
	}
	return false
}

// scoreAnywhere is the score of a node if an L2Advertisement selected all nodes.
func (c *choice) scoreAnywhere(n candidate) (score, Reason) {
	open := *c
	open.allowed = []model.L2Advertisement{{}}
	return open.score(n)
}
