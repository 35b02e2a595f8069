package netpol

import (
	"regexp"

	"minato/internal/model"
)

// MisnamedLabel is a label such as name=shop in a namespaceSelector. Kubernetes sets only NameLabel.
type MisnamedLabel struct {
	Label, Namespace string
	Rule, Peer       int
}

// nameLabelPattern leaves out the labels that controllers such as Flux add by themselves.
var nameLabelPattern = regexp.MustCompile(`(?i)^((app\.)?(kubernetes|k8s)\.io/|networking/)?(metadata[./])?` +
	`(name|ns|namespace[-._]?(name)?)$`)

// MisnamedLabels returns those of a policy in one direction.
func MisnamedLabels(p model.NetworkPolicy, d Direction) (all []MisnamedLabel) {
	rules, isolates := d.Rules(p)
	for i, rule := range rules {
		for j, peer := range rule.Peers {
			if peer.Namespaces == nil || !isolates {
				continue
			}
			for _, r := range *peer.Namespaces {
				for _, value := range r.Values {
					if value != "" && !r.Not && r.Key != NamespaceNameLabel && nameLabelPattern.MatchString(r.Key) {
						all = append(all, MisnamedLabel{r.Key, value, i, j})
					}
				}
			}
		}
	}
	return all
}

// PodRequirements returns what the rules of policies ask of the labels of their peers.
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
