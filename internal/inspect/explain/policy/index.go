package policy

import (
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// policyIndex finds the few policies of a namespace that may select a pod. It maps a label (key and value) to the
// positions of policies that require the label. Policies that require none are under the zero key.
type policyIndex map[[2]string][]int

// newPolicyIndex indexes each policy under the least common label that it requires.
func indexOf(all []model.NetworkPolicy) policyIndex {
	uses := map[[2]string]int{}
	index := policyIndex{}
	for _, p := range all {
		for _, label := range neededLabels(p.Pods) {
			uses[label]++
		}
	}

	for i, p := range all {
		var rarest [2]string
		if labels := neededLabels(p.Pods); len(labels) > 0 {
			rarest = slices.MinFunc(labels, func(a, b [2]string) int { return uses[a] - uses[b] })
		}
		index[rarest] = append(index[rarest], i)
	}
	return index
}

// requiredLabels returns the labels, as key and value, that a pod must have to match a selector.
func neededLabels(s model.Selector) (all [][2]string) {
	for _, r := range s {
		if len(r.Values) == 1 && !r.Not && r.Key != model.ServiceAccountLabel && r.Key != model.UnknownLabel {
			all = append(all, [2]string{r.Key, r.Values[0]})
		}
	}
	return all
}

// candidatePolicies returns the policies that may select a pod, in their original order. It may include some that do
// not.
func (f *Evaluator) policiesOf(pod *netpol.Pod) (some []model.NetworkPolicy) {
	all := f.policies(pod.Namespace)
	if len(all) == 0 || !pod.Labels.Complete {
		return all
	}

	index := f.selectors(pod.Namespace)
	found := slices.Clone(index[[2]string{}])
	for key, value := range pod.Labels.Known {
		found = append(found, index[[2]string{key, value}]...)
	}

	slices.Sort(found)
	for _, i := range found {
		some = append(some, all[i])
	}
	return some
}
