package policy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/text/typo"
)

// findNearMatch checks whether a selector matches no pod in a namespace. If so, matchesNone is true, and nearMatch
// describes a workload with a similar label, if there is one.
func (f *Evaluator) nearMiss(s model.Selector, namespace string) (near string, none bool) {
	var needed []string
	for _, label := range neededLabels(s) {
		needed = append(needed, label[0]+"="+label[1])
	}

	if len(needed) == 0 || f.world.SearchBudgetExhausted() {
		return "", false
	}
	selected, known := f.world.Pods.SelectedPods(namespace, strings.Join(needed, ","))
	if !known || len(selected) > 0 {
		return "", false
	}

	pods := f.workloadsIn(namespace)
	f.world.ChargeSearchBudget(len(pods))
	for _, pod := range pods {
		if has := misspelledFor(s, pod.Labels); has != "" {
			return fmt.Sprintf("%s has %s", pod.Workload(), has), true
		}
	}
	return "", true
}

// findMisspelledLabel returns, as key=value, the label that differs only by a typo from the one that a selector
// requires. It returns "" unless exactly one required label is missing.
func misspelledFor(s model.Selector, labels map[string]string) string {
	missed := slices.DeleteFunc(neededLabels(s), func(l [2]string) bool { return labels[l[0]] == l[1] })
	if len(missed) != 1 {
		return ""
	}

	key, value := missed[0][0], missed[0][1]
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		// such as v1 and v2, which is not a typo
		numbered := strings.Trim(labels[k], "0123456789") == strings.Trim(value, "0123456789")
		if (k == key && typo.IsSimilar(labels[k], value) && !numbered) || (labels[k] == value && typo.IsSimilar(k, key)) {
			return k + "=" + labels[k]
		}
	}
	return ""
}

// peerNamespace returns the namespace in which a peer selects pods, or "" if there may be several.
func peerNamespace(p model.NetworkPolicy, peer model.PolicyPeer) string {
	if peer.Namespaces == nil {
		return p.Namespace
	}
	for _, label := range neededLabels(*peer.Namespaces) {
		if label[0] == netpol.NamespaceNameLabel {
			return label[1]
		}
	}
	return ""
}

// selectorField returns the path of the field that selects the pods to which a policy applies.
func selectorField(p model.NetworkPolicy) string { return cmp.Or(p.Field, "spec.podSelector") }

// findMisspelledSelectors returns a Misconfiguration for each selector of a policy that matches no pod because of a
// typo.
func (f *Evaluator) misspelled(p model.NetworkPolicy) (all []Misconfiguration) {
	check := func(s model.Selector, namespace, field string) {
		if namespace == "" {
			return
		}
		if near, _ := f.nearMiss(s, namespace); near != "" {
			o := outage(model.PolicySelectsNothing, outageLikely, fmt.Sprintf("the selector %s matches no pod, but %s", s, near),
				"correct the selector, or the label")
			o.Cause.Namespace = namespace
			all = append(all, Misconfiguration{Outage: o, Policy: p.Ref(), Field: field})
		}
	}

	check(p.Pods, p.Namespace, selectorField(p))
	for _, d := range netpol.Directions() {
		rules, applies := d.Rules(p)
		if !applies {
			continue
		}
		for _, rule := range rules {
			for _, peer := range rule.Peers {
				check(peer.Pods, peerNamespace(p, peer), "spec."+string(d))
			}
		}
	}
	return all
}

// diagnoseUnmatchedPolicy finds a policy whose podSelector matches no pod, and that would allow a denied connection if
// it selected the subject pod.
func (f *Evaluator) unselected(d netpol.Direction, subject *netpol.Pod,
	allows func([]model.NetworkPolicy) bool) model.Finding {
	all := f.policies(subject.Namespace)
	if f.world.SearchBudgetExhausted() {
		return model.Finding{}
	}

	f.world.ChargeSearchBudget(len(all))
	for _, p := range all {
		selector := p.Pods
		p.Pods = nil
		if p.Namespace == "" || !subject.Labels.Complete || !allows([]model.NetworkPolicy{p}) {
			continue
		}

		has := misspelledFor(selector, subject.Labels.Known)
		if _, applies := d.Rules(p); !applies || p.NonIsolating {
			continue
		}
		near, none := f.nearMiss(selector, p.Namespace)
		if none && (has != "" || near == "") {
			return model.PolicyMismatch.Findingf("%s would allow it, but its selector %s matches no pod", p.Ref(), selector).
				Fixf("change the selector of %s to a label of the pod: %s", p.Ref(), cmp.Or(has, subject.Labels.String()))
		}
	}
	return model.Finding{}
}

// diagnoseMisspelledPeer finds a rule whose selector or DNS name almost matches the peer of a denied connection. It
// also recognizes a toFQDNs rule that lacks the DNS rule that Cilium needs.
func (j judgement) misspelledPeer(protocol model.Protocol) model.Finding {
	c := j.connection(protocol)
	who, peer := j.peer(&c)
	for _, p := range j.Policies {
		rules, _ := j.direction.Rules(p)
		for _, rule := range rules {
			for _, wanted := range rule.Peers {
				switch {
				case peer.Pod != nil && misspelledFor(wanted.Pods, peer.Pod.Labels.Known) != "":
					return model.PolicyMismatch.Findingf("a rule of %s asks for %s, but %s has %s", p.Ref(), wanted.Pods, who.name,
						misspelledFor(wanted.Pods, peer.Pod.Labels.Known))
				case peer.Name == "" || wanted.FQDN == "":
				case netpol.MatchFQDN(wanted.FQDN, peer.Name) == netpol.Yes && !netpol.ProxiesDNS(j.policies, c.From):
					return model.PolicyMismatch.Findingf("%s has toFQDNs, but no rule lets Cilium see the DNS queries", p.Ref()).
						Fixf("add `rules: {dns: [{matchPattern: \"*\"}]}` to the rule for port 53")
				case typo.IsSimilar(wanted.FQDN, peer.Name):
					return model.PolicyMismatch.Findingf("a rule of %s allows the similar name %s", p.Ref(), wanted.FQDN)
				}
			}
		}
	}
	return model.Finding{}
}
