package netpol

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// DescribeRules returns one human-readable phrase for each of the policy's rules in direction d. It skips the rules
// that minato added itself.
func DescribeRules(p model.NetworkPolicy, d Direction) (phrases []string) {
	rules, _ := d.Rules(p)
	for _, rule := range rules {
		if !rule.AddedByMinato {
			phrases = append(phrases, describeRule(rule, d, p.Namespace))
		}
	}
	return phrases
}

// describeRule returns a phrase such as "from pods in namespace web at 80/tcp".
func describeRule(rule model.PolicyRule, d Direction, namespace string) string {
	var peers, ports []string
	for _, peer := range rule.Peers {
		peers = append(peers, describePeer(peer, namespace))
	}
	for _, port := range rule.Ports {
		ports = append(ports, describePort(port))
	}

	if len(peers) == 0 {
		if len(ports) == 0 {
			return d.PeerField() + " anywhere"
		}
		return "to port " + strings.Join(ports, " or ")
	}

	parts := []string{d.PeerField(), strings.Join(peers, " or ")}
	if len(ports) > 0 {
		parts = append(parts, "at "+strings.Join(ports, ", "))
	}
	return strings.Join(parts, " ")
}

// PeerField returns the name of the field that lists a rule's peers: "to" for egress, and "from" for ingress.
func (d Direction) PeerField() string {
	if d == Egress {
		return "to"
	}
	return "from"
}

// describePeer returns a phrase such as "pods with app=web in namespace shop". namespace is the policy's namespace.
func describePeer(peer model.PolicyPeer, namespace string) string {
	if peer.CIDR.IsValid() {
		exceptions := strings.Join(model.Strings(peer.Except), ", ")
		return peer.CIDR.String() + model.PrefixIfNotEmpty(" except ", exceptions)
	}
	if peer.Entity != "" {
		return cmp.Or(peer.FQDN, string(peer.Entity))
	}

	pods := "pods"
	if len(peer.Pods) > 0 {
		pods += " with " + peer.Pods.String()
	}

	// Without a namespaceSelector, the peer is in the policy's own namespace.
	if peer.Namespaces != nil {
		selector := *peer.Namespaces
		if len(selector) == 0 {
			return pods + " in any namespace"
		}
		if !selectsOneNamespaceByName(selector) {
			return pods + " in namespaces with " + selector.String()
		}
		namespace = selector[0].Values[0]
	}
	return pods + " in namespace " + namespace
}

func selectsOneNamespaceByName(s model.Selector) bool {
	return len(s) == 1 && s[0].Key == NamespaceNameLabel && !s[0].Not && len(s[0].Values) == 1
}

func describePort(p model.PolicyPort) string {
	switch {
	case p.Name != "":
		return fmt.Sprintf("%q/%s", p.Name, p.Protocol)
	case p.First == p.Last:
		return fmt.Sprintf("%d/%s", p.First, p.Protocol)
	}
	return fmt.Sprintf("%d-%d/%s", p.First, p.Last, p.Protocol)
}

func (l Labels) String() string {
	var pairs []string
	for _, key := range slices.Sorted(maps.Keys(l.Known)) {
		pairs = append(pairs, key+"="+l.Known[key])
	}
	return strings.Join(pairs, ",")
}

// MissingLabels returns the labels that the pod's namespace lacks for a rule to allow the pod, as a selector string. It
// uses the first rule whose podSelector matches the pod, skipping rules that name another namespace. It returns "" if
// there is no such rule.
func MissingLabels(policies []model.NetworkPolicy, d Direction, pod *Pod) string {
	for _, policy := range policies {
		rules, _ := d.Rules(policy)
		for _, rule := range rules {
			for _, peer := range rule.Peers {
				if missing := missingNamespaceLabels(peer, pod); len(missing) > 0 {
					return missing.String()
				}
			}
		}
	}
	return ""
}

// missingNamespaceLabels returns the requirements in the peer's namespaceSelector that the pod's namespace does not
// meet. It returns nil if adding labels to the namespace would not make the peer match.
func missingNamespaceLabels(peer model.PolicyPeer, pod *Pod) model.Selector {
	if peer.Namespaces == nil || pod.Labels.matchSelector(peer.Pods) != Yes {
		return nil
	}

	var missing model.Selector
	for _, r := range *peer.Namespaces {
		if pod.NamespaceLabels.matchRequirement(r) == Yes {
			continue
		}
		if r.Key == NamespaceNameLabel {
			return nil // the rule asks for another namespace by name
		}
		missing = append(missing, r)
	}
	return missing
}
