package netpol

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
)

// DescribeRules describes the rules of a policy in one direction, one phrase for each.
func DescribeRules(p model.NetworkPolicy, d Direction) (phrases []string) {
	rules, _ := d.Rules(p)
	for _, r := range rules {
		if r.Implied {
			continue
		}

		var peers, ports []string
		for _, peer := range r.Peers {
			peers = append(peers, describePeer(peer, p.Namespace))
		}

		for _, port := range r.Ports {
			ports = append(ports, describePort(port))
		}

		var parts []string
		if len(peers) > 0 {
			parts = append(parts, d.PeerField()+" "+strings.Join(peers, " or "))
		}

		if len(ports) > 0 && len(peers) == 0 {
			parts = append(parts, "to port "+strings.Join(ports, " or "))
		} else if len(ports) > 0 {
			parts = append(parts, "at "+strings.Join(ports, ", "))
		}
		phrases = append(phrases, cmp.Or(strings.Join(parts, " "), d.PeerField()+" anywhere"))
	}
	return phrases
}

// PeerField is the field with the peers of a rule.
func (d Direction) PeerField() string {
	if d == Egress {
		return "to"
	}
	return "from"
}

func describePeer(p model.PolicyPeer, namespace string) string {
	if p.CIDR.IsValid() {
		text := p.CIDR.String()
		separator := " except "
		for _, except := range p.Except {
			text = text + separator + except.String()
			separator = ", "
		}
		return text
	}

	if p.Entity != "" {
		return cmp.Or(p.FQDN, string(p.Entity))
	}

	text := "pods"
	if len(p.Pods) > 0 {
		text += " with " + p.Pods.String()
	}

	if p.Namespaces != nil {
		switch s := *p.Namespaces; {
		case len(s) == 0:
			return text + " in any namespace"
		case len(s) > 1 || s[0].Key != NamespaceNameLabel || s[0].Not || len(s[0].Values) != 1:
			return text + " in namespaces with " + s.String()
		default:
			namespace = s[0].Values[0]
		}
	}
	return text + " in namespace " + namespace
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

// MissingLabels returns the labels that the namespace of a pod lacks, so that the first rule whose pod selector matches
// does not select it. It is empty if there is no such rule, or if the rule asks for another namespace by its name.
func MissingLabels(policies []model.NetworkPolicy, d Direction, pod *Pod) string {
	for _, p := range policies {
		rules, _ := d.Rules(p)
		for _, r := range rules {
			for _, peer := range r.Peers {
				if peer.Namespaces == nil || pod.Labels.matchSelector(peer.Pods) != Yes {
					continue
				}
				missing := slices.DeleteFunc(slices.Clone(*peer.Namespaces),
					func(r model.Requirement) bool { return pod.NamespaceLabels.matchSelector(model.Selector{r}) == Yes })
				if len(missing) > 0 && !slices.ContainsFunc(missing, func(r model.Requirement) bool {
					return r.Key == NamespaceNameLabel
				}) {
					return missing.String()
				}
			}
		}
	}
	return ""
}
