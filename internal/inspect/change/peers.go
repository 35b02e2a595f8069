package change

import (
	"fmt"
	"maps"
	"slices"

	"minato/internal/inspect/explain/check"
	"minato/internal/model"
)

// comparePolicyPeers warns about the policies in which a peer that selected pods was replaced by one that selects none.
// It judges only peers in the policy's own namespace.
func (c *comparison) comparePolicyPeers() {
	for _, cluster := range c.after.Merged {
		old := c.findOldCluster(cluster)
		if old == nil {
			continue
		}

		oldPeers := map[model.ObjectRef]map[string]model.Selector{}
		for _, policy := range old.World.Pods.NetworkPolicies("") {
			oldPeers[policy.Ref()] = localPeers(policy)
		}

		reported := cluster.objectsWithCode(model.PolicySelectsNothing)
		var added []check.Entry
		for _, policy := range cluster.World.Pods.NetworkPolicies("") {
			before, after := oldPeers[policy.Ref()], localPeers(policy)
			lost := findPeerOnlyIn(before, after, func(s model.Selector) bool { return selectsPod(cluster, policy, s) })
			unmatched := findPeerOnlyIn(after, before, func(s model.Selector) bool { return !selectsPod(cluster, policy, s) })
			if lost != "" && unmatched != "" && !reported[policy.Ref()] {
				added = append(added, newEntry(check.Doubtful, model.PolicySelectsNothing, policy.Ref(),
					fmt.Sprintf("a rule selected the pods with %s before, and now has %s, which matches none in the files",
						lost, unmatched)))
			}
		}
		c.add(cluster, added)
	}
}

// localPeers returns a policy's selectors for pods of its own namespace, by their text.
func localPeers(policy model.NetworkPolicy) map[string]model.Selector {
	selectors := map[string]model.Selector{}
	for _, rule := range slices.Concat(policy.IngressRules, policy.EgressRules) {
		for _, peer := range rule.Peers {
			if peer.Namespaces == nil && len(peer.Pods) > 0 {
				selectors[peer.Pods.String()] = peer.Pods
			}
		}
	}
	return selectors
}

// findPeerOnlyIn returns the text of the first selector of a that b lacks and that passes a test, or "".
func findPeerOnlyIn(a, b map[string]model.Selector, passes func(model.Selector) bool) string {
	for _, text := range slices.Sorted(maps.Keys(a)) {
		if b[text] == nil && passes(a[text]) {
			return text
		}
	}
	return ""
}

func selectsPod(cluster *Cluster, policy model.NetworkPolicy, selector model.Selector) bool {
	pods := cluster.World.Pods.PodsInNamespace(policy.Namespace)
	return slices.ContainsFunc(pods, func(pod model.Pod) bool { return selector.Matches(pod.Labels) })
}
