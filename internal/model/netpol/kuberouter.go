package netpol

import (
	"slices"

	"minato/internal/model"
)

// KubeRouterDeviation says why the engine of kube-router 2.1.0 departs from Decide for a connection. The result is
// empty if both agree. pods returns the pods of a namespace.
func KubeRouterDeviation(
	policies []model.NetworkPolicy, d Direction, c Connection, pods func(string) []model.Pod,
) (why string) {
	other := map[Direction]Direction{Egress: Ingress, Ingress: Egress}[d]
	_, peer := d.Endpoints(c)
	theirs := decideWith(policies, d, c, func(p model.NetworkPolicy) Tristate {
		a, reason := c.kubeRouterAllows(p, d, pods)
		if a != Yes && p.Ingress && p.Egress && peer.SelectedBy(p) == Yes {
			if opposite, _ := c.kubeRouterAllows(p, other, pods); opposite == Yes {
				a = Yes
				reason = "if a policy selects both pods, it applies the rules of each direction to the other one too"
			}
		}
		if a != c.allowedBy(p, d) {
			why = reason
		}
		return a
	})
	if ours := Decide(policies, d, c).Allowed; ours == Unknown || theirs.Allowed != ours.negate() {
		return ""
	}
	return why
}

// kubeRouterAllows is allowedBy as kube-router has it, with the reason for a difference. With an ipBlock, a named port
// of an egress rule allows nothing. Two differences in kube-router's source are not modelled: ::/0 covers only 2000::/3
// and fd00::/8, and pods that share one named port may get each other's other named ports.
func (c Connection) kubeRouterAllows(p model.NetworkPolicy, d Direction,
	pods func(string) []model.Pod) (a Tristate, why string) {
	rules, _ := d.Rules(p)
	_, peer := d.Endpoints(c)
	for _, r := range rules {
		selected := anyOf(r.Peers, func(q model.PolicyPeer) Tristate {
			return min(FromBool(!q.CIDR.IsValid()), peer.MatchesPeer(q, p.Namespace))
		})

		peers := peer.matchesAnyPeer(r.Peers, p.Namespace)
		ports := c.matchesAnyPort(r.Ports)
		if peers == Yes && selected == No && peer.isShadowedByExcept(r.Peers) {
			peers = No
			why = "the `except` of one ipBlock also applies to the wider ipBlocks of the same rule"
		}
		if selected == Yes && ports == No && c.hasOnlyUnresolvedPorts(p, d, r, pods) {
			ports = Yes
			why = "a rule allows all ports if none of its pods has one of its named ports"
		}

		if d == Egress && selected == No {
			// Names are resolved only for selected pods. A rule without peers takes the numbers from its own namespace.
			numbered := c
			numbered.To.Pod = &Pod{Labels: Labels{Complete: true}}
			if len(r.Peers) == 0 && slices.ContainsFunc(r.Ports, func(p model.PolicyPort) bool { return p.Name != "" }) {
				for _, pod := range pods(p.Namespace) {
					if !pod.HostNetwork {
						numbered.To.Pod.Ports = append(numbered.To.Pod.Ports, pod.Ports...)
					}
				}
			}

			if theirs := numbered.matchesAnyPort(r.Ports); theirs != ports && peers != No {
				ports = theirs
				why = "it resolves a named port of an egress rule without selectors in another way"
			}
		}
		a = max(a, min(peers, ports))
	}
	return a, why
}

// hasOnlyUnresolvedPorts reports whether a rule has only named ports that none of its servers has. It looks only at the namespace
// of this connection's server.
func (c Connection) hasOnlyUnresolvedPorts(p model.NetworkPolicy, d Direction, r model.PolicyRule,
	pods func(string) []model.Pod) bool {
	if c.To.Pod == nil || slices.ContainsFunc(r.Ports, func(port model.PolicyPort) bool { return port.Name == "" }) {
		return false
	}

	return !slices.ContainsFunc(pods(c.To.Pod.Namespace), func(pod model.Pod) bool {
		server := Endpoint{Pod: &Pod{
			Namespace:       c.To.Pod.Namespace,
			NamespaceLabels: c.To.Pod.NamespaceLabels,
			Labels:          Labels{Known: pod.Labels, Complete: true},
		}}
		meant := server.SelectedBy(p)
		if d == Egress {
			meant = server.matchesAnyPeer(r.Peers, p.Namespace)
		}
		return meant != No && !pod.HostNetwork && slices.ContainsFunc(pod.Ports, func(own model.Port) bool {
			return slices.Contains(r.Ports, model.PolicyPort{Name: own.Name, Protocol: own.Protocol})
		})
	})
}

// isShadowedByExcept reports whether the narrowest range of the peers that holds the end's address is an exception.
func (e Endpoint) isShadowedByExcept(peers []model.PolicyPeer) (hidden bool) {
	bits := -1
	for _, p := range peers {
		if e.inPrefix(p.CIDR) == Yes && p.CIDR.Bits() >= bits {
			bits = p.CIDR.Bits()
			hidden = false
		}
		for _, except := range p.Except {
			if e.inPrefix(except) == Yes && except.Bits() >= bits {
				bits = except.Bits()
				hidden = true
			}
		}
	}
	return hidden
}
