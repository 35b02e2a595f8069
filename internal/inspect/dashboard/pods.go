package dashboard

import (
	"cmp"
	"slices"

	"minato/internal/model"
)

// ClientPods lists the pods that the user can choose as the client of a connection to explain.
type ClientPods struct {
	Pods         []Pod `json:"pods"`
	MatchingPods int   `json:"matching"` // number of pods that match the search text; at most MaxPods are listed
}

// Pod is one entry of ClientPods.
type Pod struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Node      string `json:"node"`
}

// listClientPods returns the running pods whose namespace, name, address, node or labels contain the search text. Pods
// that are not endpoints come first, because the page shows them nowhere else. Pods in kube-system or on the host
// network come last.
func listClientPods(s *model.Snapshot, pods []model.Pod, f filter) ClientPods {
	endpoints := map[string]bool{}
	for svc := range s.Services() {
		for b := range svc.AllBackends() {
			endpoints[b.Pod] = true
		}
	}

	// Group the pods: 0 for ordinary pods, 1 for endpoints, 2 for kube-system and the host network.
	var ranks [3][]Pod
	for _, p := range pods {
		name := p.Namespace + "/" + p.Name
		if !p.Addr.IsValid() || p.IsTerminated() || !f.includesNamespace(p.Namespace) {
			continue
		}
		if !anyContains(f.text, name, p.Addr.String(), p.Node) && !anyLabelContains(p, f.text) {
			continue
		}

		rank := 0
		if p.Namespace == "kube-system" || p.HostNetwork {
			rank = 2
		} else if endpoints[name] {
			rank = 1
		}
		ranks[rank] = append(ranks[rank], Pod{p.Namespace, p.Name, p.Node})
	}

	sorted := []Pod{}
	for _, rank := range ranks {
		slices.SortFunc(rank, func(a, b Pod) int {
			return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
		})
		sorted = append(sorted, rank...)
	}
	return ClientPods{Pods: sorted[:min(len(sorted), MaxPods)], MatchingPods: len(sorted)}
}

// anyLabelContains reports whether one of the pod's labels, written as "key=value", contains text.
func anyLabelContains(p model.Pod, text string) bool {
	for key, value := range p.Labels {
		if anyContains(text, key+"="+value) {
			return true
		}
	}
	return false
}
