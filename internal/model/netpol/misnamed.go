package netpol

import (
	"regexp"

	"minato/internal/model"
)

// MisnamedLabel is a common mistake in a namespaceSelector: a label such as name=shop that is meant to select a
// namespace by name. Kubernetes sets only kubernetes.io/metadata.name automatically.
type MisnamedLabel struct {
	Label, Namespace string
	Rule, Peer       int // indexes of the rule in the policy, and of the peer in the rule
}

// nameLabelPattern matches label keys that users mistake for a namespace's name, such as "name" or "namespace". It does
// not match the labels that controllers such as Flux add automatically.
var nameLabelPattern = regexp.MustCompile(`(?i)^((app\.)?(kubernetes|k8s)\.io/|networking/)?(metadata[./])?` +
	`(name|ns|namespace[-._]?(name)?)$`)

// MisnamedLabels returns the misnamed labels in the policy's rules for direction d.
func MisnamedLabels(p model.NetworkPolicy, d Direction) []MisnamedLabel {
	rules, isolates := d.Rules(p)
	if !isolates {
		return nil
	}

	var labels []MisnamedLabel
	for ruleIndex, rule := range rules {
		for peerIndex, peer := range rule.Peers {
			if peer.Namespaces == nil {
				continue
			}
			for _, r := range *peer.Namespaces {
				for _, namespace := range intendedNamespaces(r) {
					labels = append(labels, MisnamedLabel{Label: r.Key, Namespace: namespace, Rule: ruleIndex, Peer: peerIndex})
				}
			}
		}
	}
	return labels
}

// intendedNamespaces returns the namespaces that a requirement tries to select through a misnamed label, if any.
func intendedNamespaces(r model.Requirement) []string {
	if r.Not || r.Key == NamespaceNameLabel || !nameLabelPattern.MatchString(r.Key) {
		return nil
	}

	var namespaces []string
	for _, value := range r.Values {
		if value != "" {
			namespaces = append(namespaces, value)
		}
	}
	return namespaces
}

// PodRequirements returns the requirements of all pod selectors in the policies' peers for direction d.
func PodRequirements(policies []model.NetworkPolicy, d Direction) (requirements []model.Requirement) {
	for _, p := range policies {
		rules, _ := d.Rules(p)
		for _, rule := range rules {
			for _, peer := range rule.Peers {
				requirements = append(requirements, peer.Pods...)
			}
		}
	}
	return requirements
}
