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

// findNearMatch looks for a typo in a selector that matches no pod of a namespace. nearMatch describes a workload with
// a similar label, or is empty. matchesNone is true only if the selector is known to match no pod.
func (e *Evaluator) findNearMatch(s model.Selector, namespace string) (nearMatch string, matchesNone bool) {
	var needed []string
	for _, label := range requiredLabels(s) {
		needed = append(needed, label[0]+"="+label[1])
	}

	if len(needed) == 0 || e.cluster.SearchBudgetExhausted() {
		return "", false
	}
	selected, known := e.cluster.Pods.SelectedPods(namespace, strings.Join(needed, ","))
	if !known || len(selected) > 0 {
		return "", false
	}

	pods := e.workloadsIn(namespace)
	e.cluster.ChargeSearchBudget(len(pods))
	for _, pod := range pods {
		if similarLabel := FindMisspelledLabel(s, pod.Labels); similarLabel != "" {
			return fmt.Sprintf("%s has %s", pod.Workload(), similarLabel), true
		}
	}
	return "", true
}

// FindMisspelledLabel handles a selector that misses a pod by exactly one label. If the pod has that label with a
// different spelling, it returns the pod's version as key=value, and otherwise "".
func FindMisspelledLabel(s model.Selector, labels map[string]string) string {
	missed := slices.DeleteFunc(requiredLabels(s), func(l [2]string) bool { return labels[l[0]] == l[1] })
	if len(missed) != 1 {
		return ""
	}

	key, value := missed[0][0], missed[0][1]
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		// Values that differ only in a number, such as v1 and v2, are not a typo.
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
	for _, label := range requiredLabels(*peer.Namespaces) {
		if label[0] == netpol.NamespaceNameLabel {
			return label[1]
		}
	}
	return ""
}

// podSelectorFieldPath returns the path of the field that selects the pods to which a policy applies.
func podSelectorFieldPath(p model.NetworkPolicy) string { return cmp.Or(p.Field, "spec.podSelector") }

// findMisspelledSelectors returns a Misconfiguration for each selector of a policy that matches no pod because of a
// typo.
func (e *Evaluator) findMisspelledSelectors(p model.NetworkPolicy) (mistakes []Misconfiguration) {
	check := func(s model.Selector, namespace, field string) {
		if namespace == "" {
			return
		}
		if near, _ := e.findNearMatch(s, namespace); near != "" {
			text := fmt.Sprintf("the selector %s matches no pod, but %s", s, near)
			o := newOutage(model.PolicySelectsNothing, outageLikely, text, "correct the selector, or the label")
			o.Cause.Namespace = namespace
			mistakes = append(mistakes, Misconfiguration{Outage: o, Policy: p.Ref(), Field: field})
		}
	}

	check(p.Pods, p.Namespace, podSelectorFieldPath(p))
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
	return mistakes
}

// diagnoseUnmatchedPolicy looks for a policy that would allow a denied connection, but whose podSelector matches no pod
// at all. That policy was probably meant to select the subject pod.
func (e *Evaluator) diagnoseUnmatchedPolicy(d netpol.Direction, subject *netpol.Pod,
	allows func([]model.NetworkPolicy) bool) model.Finding {
	policies := e.policiesIn(subject.Namespace)
	if e.cluster.SearchBudgetExhausted() {
		return model.Finding{}
	}

	e.cluster.ChargeSearchBudget(len(policies))
	for _, p := range policies {
		// Clear the selector in this copy of the policy, so that it selects every pod, and test whether that helps.
		selector := p.Pods
		p.Pods = nil
		if p.Namespace == "" || !subject.Labels.Complete || !allows([]model.NetworkPolicy{p}) {
			continue
		}

		similarLabel := FindMisspelledLabel(selector, subject.Labels.Known)
		if _, applies := d.Rules(p); !applies || p.NonIsolating {
			continue
		}
		nearMatch, matchesNone := e.findNearMatch(selector, p.Namespace)
		// Do not blame the policy if its selector more closely resembles the labels of another workload.
		if matchesNone && (similarLabel != "" || nearMatch == "") {
			return model.PolicyMismatch.Findingf("%s would allow it, but its selector %s matches no pod", p.Ref(), selector).
				Fixf("change the selector of %s to a label of the pod: %s", p.Ref(), cmp.Or(similarLabel, subject.Labels.String()))
		}
	}
	return model.Finding{}
}

// diagnoseMisspelledPeer finds a rule whose selector or DNS name almost matches the peer of a denied connection. It
// also recognizes a toFQDNs rule that lacks the DNS rule that Cilium needs.
func (ev evaluation) diagnoseMisspelledPeer(protocol model.Protocol) model.Finding {
	c := ev.connection(protocol)
	remote, peer := ev.remotePeer(&c)
	for _, p := range ev.Policies {
		rules, _ := ev.direction.Rules(p)
		for _, rule := range rules {
			for _, wanted := range rule.Peers {
				switch {
				case peer.Pod != nil && FindMisspelledLabel(wanted.Pods, peer.Pod.Labels.Known) != "":
					return model.PolicyMismatch.Findingf("a rule of %s asks for %s, but %s has %s", p.Ref(), wanted.Pods, remote.name,
						FindMisspelledLabel(wanted.Pods, peer.Pod.Labels.Known))
				case peer.DNSName == "" || wanted.FQDN == "":
				case netpol.MatchFQDN(wanted.FQDN, peer.DNSName) == netpol.Yes && !netpol.ProxiesDNS(ev.candidates, c.From):
					return model.PolicyMismatch.Findingf("%s has toFQDNs, but no rule lets Cilium see the DNS queries", p.Ref()).
						Fixf("add `rules: {dns: [{matchPattern: \"*\"}]}` to the rule for port 53")
				case typo.IsSimilar(wanted.FQDN, peer.DNSName):
					return model.PolicyMismatch.Findingf("a rule of %s allows the similar name %s", p.Ref(), wanted.FQDN)
				}
			}
		}
	}
	return model.Finding{}
}
