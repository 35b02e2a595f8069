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

	// Evaluate the policies as kube-router does. If that changes the result of a policy, record the reason in why.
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

// kubeRouterAllows reports whether kube-router allows the connection under one policy. If kube-router deviates from the
// API specification here, why says how. For example, its egress rules with an ipBlock and a named port allow nothing.
//
// Two deviations are not modeled. kube-router treats ::/0 as 2000::/3 plus fd00::/8. And if several pods share one
// named port, it may mix up their other named ports.
func (c Connection) kubeRouterAllows(
	policy model.NetworkPolicy, d Direction, pods func(string) []model.Pod,
) (allowed Tristate, why string) {
	rules, _ := d.Rules(policy)
	_, peer := d.Endpoints(c)
	for _, rule := range rules {
		// Start with the result that the API specifies. selectorMatch considers only pod and namespace selectors.
		peerMatch := peer.matchesAnyPeer(rule.Peers, policy.Namespace)
		portMatch := c.matchesAnyPort(rule.Ports)
		selectorMatch := anyOf(rule.Peers, func(p model.PolicyPeer) Tristate {
			if p.CIDR.IsValid() {
				return No
			}
			return peer.MatchesPeer(p, policy.Namespace)
		})

		// kube-router uses the longest matching prefix across all ipBlocks of a rule, including their exceptions.
		if peerMatch == Yes && selectorMatch == No && peer.isLongestMatchAnException(rule.Peers) {
			peerMatch = No
			why = "the `except` of one ipBlock also applies to the wider ipBlocks of the same rule"
		}

		// kube-router ignores a rule's named ports if none of its pods declares them.
		if selectorMatch == Yes && portMatch == No && c.hasOnlyUnresolvedPorts(policy, d, rule, pods) {
			portMatch = Yes
			why = "a rule allows all ports if none of its pods has one of its named ports"
		}

		// In egress rules, kube-router looks up named ports only in the pods that a selector matches.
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

// kubeRouterEgressPortMatch reports whether kube-router matches the port of an egress rule whose selectors do not match
// the server. Named ports then never match, with one exception: for a rule without peers, kube-router looks them up in
// all pods of the policy's namespace.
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

	c.To.Pod = server
	return c.matchesAnyPort(rule.Ports)
}

// hasOnlyUnresolvedPorts reports whether a rule has only named ports, and no destination pod of the rule declares any
// of them. It checks only the pods in the namespace of the connection's destination.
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
		// An ingress rule protects the pods that the policy selects. An egress rule leads to the pods in its peers.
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

// isLongestMatchAnException finds the longest prefix in the peers' ipBlocks that contains the endpoint's address, and
// reports whether that prefix is an "except" range.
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
