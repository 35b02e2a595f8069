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

// held are the objects of a whole cluster, with indexes for questions about every Service.
type held struct {
	all        []model.Pod
	byName     map[model.ObjectName]model.Pod
	byLabel    map[labelKey][]int // indexes of all
	byAddr     map[netip.Addr][]int
	byNode     map[string][]int
	configMaps map[model.ObjectName]*corev1.ConfigMap
	slices     map[string]map[string]string
	policies   map[string][]model.NetworkPolicy
	labels     map[string]map[string]string // of namespaces
}

// labelKey is a label in a namespace. An empty namespace stands for all, and so does an empty label.
type labelKey struct{ namespace, label string }

// Add makes p answer from objects instead of asking the API. It ignores objects of other kinds.
func (p *Lookup) Add(objects ...runtime.Object) {
	if p.held == nil {
		p.held = &held{
			byName:     map[model.ObjectName]model.Pod{},
			byLabel:    map[labelKey][]int{},
			slices:     map[string]map[string]string{},
			policies:   map[string][]model.NetworkPolicy{},
			labels:     map[string]map[string]string{},
			byAddr:     map[netip.Addr][]int{},
			byNode:     map[string][]int{},
			configMaps: map[model.ObjectName]*corev1.ConfigMap{},
		}
	}

	h := p.held
	for _, o := range objects {
		switch o := o.(type) {
		case *corev1.Pod:
			pod := kube.ConvertPod(o)
			h.addPod(pod)
			p.samples.add(o, pod)
		case *corev1.ConfigMap:
			h.configMaps[model.NameOf(o)] = o
		case *corev1.Namespace:
			h.labels[o.Name] = kube.NamespaceLabels(o)
		case *discoveryv1.EndpointSlice:
			if h.slices[o.Namespace] == nil {
				h.slices[o.Namespace] = map[string]string{}
			}
			h.slices[o.Namespace][o.Name] = o.Labels[discoveryv1.LabelServiceName]
		case *networkingv1.NetworkPolicy:
			policy, err := kube.ConvertNetworkPolicy(o)
			p.err = errors.Join(p.err, err)
			if err == nil {
				h.policies[o.Namespace] = append(h.policies[o.Namespace], policy)
				h.policies[""] = append(h.policies[""], policy)
			}
		default:
			p.addWebhooks(o)
		}
	}
}

func (h *held) addPod(o model.Pod) {
	keys := []labelKey{{o.Namespace, ""}}
	for k, v := range o.Labels {
		keys = append(keys, labelKey{o.Namespace, k + "=" + v}, labelKey{"", k + "=" + v})
	}

	for _, k := range keys {
		h.byLabel[k] = append(h.byLabel[k], len(h.all))
	}

	for _, a := range []netip.Addr{o.Addr, o.SecondaryAddr} {
		if a.IsValid() {
			h.byAddr[a] = append(h.byAddr[a], len(h.all))
		}
	}

	h.byNode[o.Node] = append(h.byNode[o.Node], len(h.all))
	h.all, h.byName[model.ObjectName{Namespace: o.Namespace, Name: o.Name}] = append(h.all, o), o
}

func (h *held) pick(indexes []int) (pods []model.Pod) {
	for _, i := range indexes {
		pods = append(pods, h.all[i])
	}
	return pods
}

// selected visits only the pods with the rarest label of the selector.
func (h *held) selected(namespace, selector string) (pods []model.Pod) {
	wanted := strings.Split(selector, ",")
	rarest := slices.MinFunc(wanted, func(a, b string) int {
		return len(h.byLabel[labelKey{namespace, a}]) - len(h.byLabel[labelKey{namespace, b}])
	})
	for _, i := range h.byLabel[labelKey{namespace, rarest}] {
		if selector == "" || h.all[i].Matches(selector) {
			pods = append(pods, h.all[i])
		}
	}
	return pods
}

// Preload reads the objects of all namespaces at once, for questions about all Services. If the account may not, p
// keeps asking for each namespace.
func (p *Lookup) Preload() {
	if p.held != nil {
		return
	}

	all := &Lookup{}
	all.Add()
	for _, k := range []source.Kind{source.NetworkPolicyKind, source.NamespaceKind, source.PodKind} {
		if kube.ClientReader(p.Client).Each(p.Ctx, k, source.Query{}, func(o source.Object) { all.Add(o) }) != nil {
			return
		}
	}

	all.held.slices = nil // they are rarely needed, so Slices asks for them
	p.held = all.held
	p.samples = all.samples
	p.err = errors.Join(p.err, all.err)
}
