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

// nearMiss says so if a selector matches no pod of a namespace, and one that has a similar label; it is empty
// otherwise. none is true also without such a pod.
func (f *Evaluator) nearMiss(s model.Selector, namespace string) (near string, none bool) {
	var needed []string
	for _, label := range neededLabels(s) {
		needed = append(needed, label[0]+"="+label[1])
	}

	if len(needed) == 0 || f.world.SearchBudgetExhausted() {
		return "", false
	}
	if pods, known := f.world.Pods.SelectedPods(namespace, strings.Join(needed, ",")); !known || len(pods) > 0 {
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

// misspelledFor returns the label of a pod that differs by a typing error from the only one that a selector misses.
func misspelledFor(s model.Selector, labels map[string]string) string {
	missed := slices.DeleteFunc(neededLabels(s), func(l [2]string) bool { return labels[l[0]] == l[1] })
	if len(missed) != 1 {
		return ""
	}
	key, value := missed[0][0], missed[0][1]
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		numbered := strings.Trim(labels[k], "0123456789") == strings.Trim(value, "0123456789") // as v1 and v2 are
		if (k == key && typo.IsSimilar(labels[k], value) && !numbered) || (labels[k] == value && typo.IsSimilar(k, key)) {
			return k + "=" + labels[k]
		}
	}
	return ""
}

// peerNamespace returns the only namespace in which a peer selects pods; empty if there may be several.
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

// selectorField is the place of a policy's own selector.
func selectorField(p model.NetworkPolicy) string { return cmp.Or(p.Field, "spec.podSelector") }

// misspelled returns a Mistake for each selector of a policy that misses its pods by a typing error.
func (f *Evaluator) misspelled(p model.NetworkPolicy) (all []Misconfiguration) {
	check := func(s model.Selector, namespace, field string) {
		if namespace == "" {
			return
		}
		if near, _ := f.nearMiss(s, namespace); near != "" {
			o := outage(model.PolicySelectsNothing, false, fmt.Sprintf("the selector %s matches no pod, but %s", s, near),
				"correct the selector, or the label")
			o.Cause.Namespace = namespace
			all = append(all, Misconfiguration{o, p.Ref(), field})
		}
	}

	check(p.Pods, p.Namespace, selectorField(p))
	for _, d := range netpol.Directions() {
		rules, applies := d.Rules(p)
		for _, rule := range rules {
			for _, peer := range rule.Peers {
				if applies {
					check(peer.Pods, peerNamespace(p, peer), "spec."+string(d))
				}
			}
		}
	}
	return all
}

// unselected names a policy that would allow a denied connection if it selected its pod, and that selects none at all.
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
		if near, none := f.nearMiss(selector, p.Namespace); none && (has != "" || near == "") {
			return model.PolicyMismatch.Findingf("%s would allow it, but its selector %s matches no pod", p.Ref(), selector).
				Fixf("change the selector of %s to a label of the pod: %s", p.Ref(), cmp.Or(has, subject.Labels.String()))
		}
	}
	return model.Finding{}
}

// misspelledPeer names a selector or a DNS name in a rule that misses the peer of a denied connection narrowly.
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
