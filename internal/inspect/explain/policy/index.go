package policy

import (
	"slices"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// policyIndex maps a label (key and value) to the indexes of the policies whose podSelector requires that label. This
// avoids testing every policy against every pod. Policies that require no label are stored under the empty key.
type policyIndex map[[2]string][]int

// newPolicyIndex stores each policy under one of its required labels: the one that the fewest policies share.
func newPolicyIndex(policies []model.NetworkPolicy) policyIndex {
	uses := map[[2]string]int{}
	index := policyIndex{}
	for _, p := range policies {
		for _, label := range requiredLabels(p.Pods) {
			uses[label]++
		}
	}

	for i, p := range policies {
		var rarest [2]string
		if labels := requiredLabels(p.Pods); len(labels) > 0 {
			rarest = slices.MinFunc(labels, func(a, b [2]string) int { return uses[a] - uses[b] })
		}
		index[rarest] = append(index[rarest], i)
	}
	return index
}

// requiredLabels returns the labels, as key and value, that a pod must have to match a selector.
func requiredLabels(s model.Selector) (labels [][2]string) {
	for _, r := range s {
		if len(r.Values) == 1 && !r.Not && r.Key != model.ServiceAccountLabel && r.Key != model.UnknownLabel {
			labels = append(labels, [2]string{r.Key, r.Values[0]})
		}
	}
	return labels
}

// candidatePolicies returns the policies that may select a pod, in their original order. It may include some that do
// not.
func (e *Evaluator) candidatePolicies(pod *netpol.Pod) (candidates []model.NetworkPolicy) {
	policies := e.policiesIn(pod.Namespace)
	if len(policies) == 0 || !pod.Labels.Complete {
		return policies
	}

	// Collect the policies that require no label, and those stored under any label of the pod.
	index := e.policyIndexIn(pod.Namespace)
	positions := slices.Clone(index[[2]string{}])
	for key, value := range pod.Labels.Known {
		positions = append(positions, index[[2]string{key, value}]...)
	}

	slices.Sort(positions)
	for _, i := range positions {
		candidates = append(candidates, policies[i])
	}
	return candidates
}
