package podlookup

import (
	"errors"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// objectIndex holds the objects of a whole cluster. Its indexes make it cheap to look up the pods of every Service.
type objectIndex struct {
	pods            []model.Pod
	byName          map[model.ObjectName]model.Pod
	byLabel         map[labelKey][]int // byLabel, byAddr and byNode hold indexes into pods
	byAddr          map[netip.Addr][]int
	byNode          map[string][]int
	configMaps      map[model.ObjectName]*corev1.ConfigMap
	sliceOwners     map[string]map[string]string
	policies        map[string][]model.NetworkPolicy
	namespaceLabels map[string]map[string]string // by namespace
}

// labelKey is a "key=value" label in a namespace. An empty namespace or label matches all.
type labelKey struct{ namespace, label string }

func newObjectIndex() *objectIndex {
	return &objectIndex{
		byName:          map[model.ObjectName]model.Pod{},
		byLabel:         map[labelKey][]int{},
		sliceOwners:     map[string]map[string]string{},
		policies:        map[string][]model.NetworkPolicy{},
		namespaceLabels: map[string]map[string]string{},
		byAddr:          map[netip.Addr][]int{},
		byNode:          map[string][]int{},
		configMaps:      map[model.ObjectName]*corev1.ConfigMap{},
	}
}

// Add makes p answer from the given objects instead of asking the API. It ignores kinds that a Lookup does not serve.
func (p *Lookup) Add(objects ...runtime.Object) {
	if p.preloaded == nil {
		p.preloaded = newObjectIndex()
	}

	index := p.preloaded
	for _, o := range objects {
		switch o := o.(type) {
		case *corev1.Pod:
			pod := kube.ConvertPod(o)
			index.addPod(pod)
			p.newestPods.add(o, pod)
		case *corev1.ConfigMap:
			index.configMaps[model.NameOf(o)] = o
		case *corev1.Namespace:
			index.namespaceLabels[o.Name] = kube.NamespaceLabels(o)
		case *discoveryv1.EndpointSlice:
			if index.sliceOwners[o.Namespace] == nil {
				index.sliceOwners[o.Namespace] = map[string]string{}
			}
			index.sliceOwners[o.Namespace][o.Name] = o.Labels[discoveryv1.LabelServiceName]
		case *networkingv1.NetworkPolicy:
			policy, err := kube.ConvertNetworkPolicy(o)
			p.err = errors.Join(p.err, err)
			if err == nil {
				index.policies[o.Namespace] = append(index.policies[o.Namespace], policy)
				index.policies[""] = append(index.policies[""], policy)
			}
		default:
			p.addWebhooks(o)
		}
	}
}

func (h *objectIndex) addPod(pod model.Pod) {
	keys := []labelKey{{pod.Namespace, ""}}
	for k, v := range pod.Labels {
		keys = append(keys, labelKey{pod.Namespace, k + "=" + v}, labelKey{"", k + "=" + v})
	}

	for _, k := range keys {
		h.byLabel[k] = append(h.byLabel[k], len(h.pods))
	}

	for _, a := range []netip.Addr{pod.Addr, pod.SecondaryAddr} {
		if a.IsValid() {
			h.byAddr[a] = append(h.byAddr[a], len(h.pods))
		}
	}

	h.byNode[pod.Node] = append(h.byNode[pod.Node], len(h.pods))
	h.byName[model.ObjectName{Namespace: pod.Namespace, Name: pod.Name}] = pod
	h.pods = append(h.pods, pod)
}

func (h *objectIndex) podsAt(indexes []int) (pods []model.Pod) {
	for _, i := range indexes {
		pods = append(pods, h.pods[i])
	}
	return pods
}

// selectPods returns the pods that match a selector. For speed, it checks only the pods that have the selector's rarest
// label.
func (h *objectIndex) selectPods(namespace, selector string) (pods []model.Pod) {
	wanted := strings.Split(selector, ",")
	rarest := slices.MinFunc(wanted, func(a, b string) int {
		return len(h.byLabel[labelKey{namespace, a}]) - len(h.byLabel[labelKey{namespace, b}])
	})
	for _, i := range h.byLabel[labelKey{namespace, rarest}] {
		if selector == "" || h.pods[i].Matches(selector) {
			pods = append(pods, h.pods[i])
		}
	}
	return pods
}

// Preload reads the objects of all namespaces at once, which is faster when every Service will be examined. If the
// account may not do that, p keeps sending a request for each namespace.
func (p *Lookup) Preload() {
	if p.preloaded != nil {
		return
	}

	// Collect into a scratch Lookup, so that p stays unchanged if one of the lists fails.
	loaded := &Lookup{preloaded: newObjectIndex()}
	for _, k := range []source.Kind{source.NetworkPolicyKind, source.NamespaceKind, source.PodKind} {
		err := kube.ClientReader(p.Client).Each(p.Ctx, k, source.Query{}, func(o source.Object) { loaded.Add(o) })
		if err != nil {
			return
		}
	}

	// All lists succeeded, so adopt the results. EndpointSlices are rarely needed and were not listed; a nil map makes
	// ServicesBySliceName read them on demand.
	loaded.preloaded.sliceOwners = nil
	p.preloaded = loaded.preloaded
	p.newestPods = loaded.newestPods
	p.err = errors.Join(p.err, loaded.err)
}
