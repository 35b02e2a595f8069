package netpol

import (
	"slices"

	"minato/internal/model"
)

// KubeRouterDeviation explains why kube-router 2.1.0 would allow a connection that Decide denies, or the reverse. It
// returns "" if the two agree, or if either verdict is Unknown. pods must return the pods of a namespace.
func KubeRouterDeviation(
	policies []model.NetworkPolicy, d Direction, c Connection, pods func(string) []model.Pod,
) (why string) {
	opposite := Egress
	if d == Egress {
		opposite = Ingress
	}
	_, peer := d.Endpoints(c)

	// Evaluate the policies as kube-router does. The callback also sets why whenever a policy deviates from the API
	// specification.
	kubeRouterDecision := decideWith(policies, d, c, func(policy model.NetworkPolicy) Tristate {
		allowed, reason := c.kubeRouterAllows(policy, d, pods)

		mixesDirections := policy.Ingress && policy.Egress && peer.SelectedBy(policy) == Yes
		if allowed != Yes && mixesDirections {
			if allowedOpposite, _ := c.kubeRouterAllows(policy, opposite, pods); allowedOpposite == Yes {
				allowed = Yes
				reason = "if a policy selects both pods, it applies the rules of each direction to the other one too"
			}
		}

		if allowed != c.allowedBy(policy, d) {
			why = reason
		}
		return allowed
	})

	specDecision := Decide(policies, d, c)
	if specDecision.Allowed == Unknown || kubeRouterDecision.Allowed != specDecision.Allowed.negate() {
		return ""
	}
	return why
}

// kubeRouterAllows reports whether kube-router allows the connection under one policy. If it applies a quirk that
// deviates from the API specification, why describes the last such quirk. For example, an egress rule with an ipBlock
// and a named port allows nothing.
//
// Two quirks in kube-router's source are not modeled: ::/0 covers only 2000::/3 and fd00::/8, and pods that share one
// named port may get each other's remaining named ports.
func (c Connection) kubeRouterAllows(
	policy model.NetworkPolicy, d Direction, pods func(string) []model.Pod,
) (allowed Tristate, why string) {
	rules, _ := d.Rules(policy)
	_, peer := d.Endpoints(c)
	for _, rule := range rules {
		// Match the rule as specified. selectorMatch is like peerMatch, but ignores ipBlocks.
		peerMatch := peer.matchesAnyPeer(rule.Peers, policy.Namespace)
		portMatch := c.matchesAnyPort(rule.Ports)
		selectorMatch := anyOf(rule.Peers, func(p model.PolicyPeer) Tristate {
			if p.CIDR.IsValid() {
				return No
			}
			return peer.MatchesPeer(p, policy.Namespace)
		})

		// The peer matches only through an ipBlock, and a more specific except range contains it.
		if peerMatch == Yes && selectorMatch == No && peer.isLongestMatchAnException(rule.Peers) {
			peerMatch = No
			why = "the `except` of one ipBlock also applies to the wider ipBlocks of the same rule"
		}

		// The peer is a selected pod, and the rule has only named ports that no pod declares.
		if selectorMatch == Yes && portMatch == No && c.hasOnlyUnresolvedPorts(policy, d, rule, pods) {
			portMatch = Yes
			why = "a rule allows all ports if none of its pods has one of its named ports"
		}

		// The server is not a selected pod, so kube-router does not look up named ports in it.
		if d == Egress && selectorMatch == No {
			actualPortMatch := c.kubeRouterEgressPortMatch(rule, policy.Namespace, pods)
			if actualPortMatch != portMatch && peerMatch != No {
				portMatch = actualPortMatch
				why = "it resolves a named port of an egress rule without selectors in another way"
			}
		}

		allowed = max(allowed, min(peerMatch, portMatch)) // for a Tristate, max is OR and min is AND
	}
	return allowed, why
}

// kubeRouterEgressPortMatch matches the ports of an egress rule that does not select the server as a pod. kube-router
// resolves named ports only for selected pods, except that a rule without peers takes the port numbers from the pods in
// the policy's namespace.
func (c Connection) kubeRouterEgressPortMatch(
	rule model.PolicyRule, namespace string, pods func(string) []model.Pod,
) Tristate {
	// Build a stand-in server that has only the named ports which kube-router would find.
	server := &Pod{Labels: Labels{Complete: true}}
	hasNamedPort := slices.ContainsFunc(rule.Ports, func(port model.PolicyPort) bool { return port.Name != "" })
	if len(rule.Peers) == 0 && hasNamedPort {
		for _, pod := range pods(namespace) {
			if !pod.HostNetwork {
				server.Ports = append(server.Ports, pod.Ports...)
			}
		}
	}

	c.To.Pod = server // c is a copy, so the caller's connection is unchanged
	return c.matchesAnyPort(rule.Ports)
}

// hasOnlyUnresolvedPorts reports whether all ports of a rule are named, and none of the rule's server pods declares any
// of them. It considers only pods in the namespace of this connection's server.
func (c Connection) hasOnlyUnresolvedPorts(
	policy model.NetworkPolicy, d Direction, rule model.PolicyRule, pods func(string) []model.Pod,
) bool {
	hasNumericPort := slices.ContainsFunc(rule.Ports, func(port model.PolicyPort) bool { return port.Name == "" })
	if c.To.Pod == nil || hasNumericPort {
		return false
	}

	isNamedInRule := func(port model.Port) bool {
		return slices.Contains(rule.Ports, model.PolicyPort{Name: port.Name, Protocol: port.Protocol})
	}
	for _, pod := range pods(c.To.Pod.Namespace) {
		server := Endpoint{Pod: &Pod{
			Namespace:       c.To.Pod.Namespace,
			NamespaceLabels: c.To.Pod.NamespaceLabels,
			Labels:          Labels{Known: pod.Labels, Complete: true},
		}}
		// The servers of a rule are the policy's own pods for ingress, and the rule's peers for egress.
		isServer := server.SelectedBy(policy)
		if d == Egress {
			isServer = server.matchesAnyPeer(rule.Peers, policy.Namespace)
		}

		if isServer != No && !pod.HostNetwork && slices.ContainsFunc(pod.Ports, isNamedInRule) {
			return false
		}
	}
	return true
}

// isLongestMatchAnException reports whether the longest prefix in peers that contains the endpoint's address is an "except"
// range rather than the CIDR of an ipBlock.
func (e Endpoint) isLongestMatchAnException(peers []model.PolicyPeer) bool {
	shadowed := false
	longestBits := -1
	for _, peer := range peers {
		if e.inPrefix(peer.CIDR) == Yes && peer.CIDR.Bits() >= longestBits {
			longestBits = peer.CIDR.Bits()
			shadowed = false
		}
		for _, except := range peer.Except {
			if e.inPrefix(except) == Yes && except.Bits() >= longestBits {
				longestBits = except.Bits()
				shadowed = true
			}
		}
	}
	return shadowed
}
