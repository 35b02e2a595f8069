// Package podlookup finds the pods, policies and Events that explain needs beyond a snapshot. It asks the API on
// demand, or answers from objects that were read before.
package podlookup

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/kubernetes"

	"minato/internal/gather/facts"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
)

// Lookup queries the API for pods and related objects, which a snapshot lacks: it knows pods only as backends. A Lookup
// caches its results, so use a new one for each user request. It is not safe for concurrent use.
//
// If a request fails, the method returns an empty result. ForbiddenResources then names what the account may not read,
// and Err returns any other error.
type Lookup struct {
	Ctx    context.Context
	Client kubernetes.Interface // if nil, only the objects passed to Add are known
	// FallbackNamespaces are searched if the account may not list the pods of all namespaces.
	FallbackNamespaces []string

	preloaded          *objectIndex // set by Add or Preload
	podsByQuery        map[source.Query]podList
	policies           map[string][]model.NetworkPolicy
	namespaceLabels    map[string]map[string]string
	sliceOwners        map[string]map[string]string
	placeholderPods    map[string][]model.Pod
	webhooks           map[model.ServiceName][]facts.Webhook
	newestPods         newestPodByWorkload
	forbiddenResources []string
	err                error
}

type podList struct {
	pods    []model.Pod
	wasRead bool
}

// Err returns the errors of all requests so far, except permission errors.
func (p *Lookup) Err() error { return p.err }

// ForbiddenResources names the resources that were needed but may not be read, such as "pods in namespace shop".
func (p *Lookup) ForbiddenResources() []string { return p.forbiddenResources }

// recordError stores err for Err or ForbiddenResources, and reports whether it is non-nil.
func (p *Lookup) recordError(err error, resource, namespace string) bool {
	scope := source.DescribeScope(resource, namespace)
	switch {
	case err == nil:
		return false
	case !apierrors.IsForbidden(err):
		p.err = errors.Join(p.err, fmt.Errorf("list %s: %w", scope, err))
	case !slices.Contains(p.forbiddenResources, scope):
		p.forbiddenResources = append(p.forbiddenResources, scope)
	}
	return true
}

// IsForbidden reports whether listing a kind in a namespace was denied.
func (p *Lookup) IsForbidden(k source.Kind, namespace string) bool {
	return slices.Contains(p.forbiddenResources, source.DescribeScope(k.Resource, namespace))
}

// forEachObject yields the objects of a query, and reports whether they could be read.
func forEachObject[O source.Object](p *Lookup, k source.Kind, q source.Query, yield func(O)) bool {
	err := kube.ClientReader(p.Client).Each(p.Ctx, k, q, func(o source.Object) { yield(o.(O)) })
	return !p.recordError(err, k.Resource, q.Namespace)
}

// Pod returns a pod by name.
func (p *Lookup) Pod(namespace, name string) (model.Pod, bool) {
	if p.preloaded != nil {
		pod, ok := p.preloaded.byName[model.ObjectName{Namespace: namespace, Name: name}]
		return pod, ok
	}
	pods, _ := p.listPods(source.Query{Namespace: namespace, Fields: "metadata.name=" + fields.EscapeValue(name)})
	return findPod(pods, func(pod model.Pod) bool { return pod.Name == name })
}

// PodByIP returns the pod that has an IP address. It ignores terminated and hostNetwork pods.
func (p *Lookup) PodByIP(a netip.Addr) (model.Pod, bool) {
	ownsIP := func(pod model.Pod) bool {
		return (pod.Addr == a || pod.SecondaryAddr == a) && !pod.HostNetwork && !pod.IsTerminated()
	}
	if p.preloaded != nil {
		return findPod(p.preloaded.podsAt(p.preloaded.byAddr[a]), ownsIP)
	}
	return findPod(p.listPodsEverywhere(source.Query{Fields: "status.podIP=" + a.String()}), ownsIP)
}

func findPod(pods []model.Pod, match func(model.Pod) bool) (model.Pod, bool) {
	if i := slices.IndexFunc(pods, match); i >= 0 {
		return pods[i], true
	}
	return model.Pod{}, false
}

// PodsInNamespace returns the pods of a namespace.
func (p *Lookup) PodsInNamespace(namespace string) []model.Pod {
	pods, _ := p.SelectedPods(namespace, "")
	return pods
}

// SelectedPods returns the pods of a namespace that match the selector of a Service. known is false if they cannot be
// read.
func (p *Lookup) SelectedPods(namespace, selector string) (pods []model.Pod, known bool) {
	if p.preloaded != nil {
		return p.preloaded.selectPods(namespace, selector), true
	}
	return p.listPods(source.Query{Namespace: namespace, Labels: selector})
}

// PodsMatching returns the pods of all namespaces that match the selector of a Service.
func (p *Lookup) PodsMatching(selector string) []model.Pod {
	if p.preloaded != nil {
		return p.preloaded.selectPods("", selector)
	}
	return p.listPodsEverywhere(source.Query{Labels: selector})
}

// PodsOnNode returns the pods on a node that have not terminated.
func (p *Lookup) PodsOnNode(node string) (pods []model.Pod) {
	if p.preloaded != nil {
		pods = p.preloaded.podsAt(p.preloaded.byNode[node])
	} else {
		pods = p.listPodsEverywhere(source.Query{Fields: "spec.nodeName=" + node})
	}
	return slices.DeleteFunc(pods, func(pod model.Pod) bool { return pod.Node != node || pod.IsTerminated() })
}

// listPodsEverywhere lists pods cluster-wide or, if that fails, in each of p.Namespaces.
func (p *Lookup) listPodsEverywhere(q source.Query) []model.Pod {
	pods, known := p.listPods(q)
	if known {
		return pods
	}

	for _, namespace := range p.FallbackNamespaces {
		q.Namespace = namespace
		inNamespace, _ := p.listPods(q)
		pods = append(pods, inNamespace...)
	}
	return pods
}

// listPods returns the pods that match a query, and whether they could be read. The caller may modify the result.
func (p *Lookup) listPods(q source.Query) (pods []model.Pod, known bool) {
	l := memoize(&p.podsByQuery, q, func() (l podList) {
		l.wasRead = forEachObject(p, source.PodKind, q, func(o *corev1.Pod) {
			pod := kube.ConvertPod(o)
			l.pods = append(l.pods, pod)
			p.newestPods.add(o, pod)
		})
		return l
	})
	return slices.Clone(l.pods), l.wasRead
}

// memoize returns the value for key, and computes and stores it on first use. It allocates the map if necessary.
func memoize[K comparable, V any](m *map[K]V, key K, compute func() V) V {
	v, ok := (*m)[key]
	if !ok {
		if *m == nil {
			*m = map[K]V{}
		}
		v = compute()
		(*m)[key] = v
	}
	return v
}

// ServicesBySliceName maps the name of each EndpointSlice in a namespace to the Service that its label names.
func (p *Lookup) ServicesBySliceName(namespace string) map[string]string {
	if p.preloaded != nil && p.preloaded.sliceOwners != nil {
		return p.preloaded.sliceOwners[namespace]
	}
	return memoize(&p.sliceOwners, namespace, func() map[string]string {
		owners := map[string]string{}
		add := func(o *discoveryv1.EndpointSlice) { owners[o.Name] = o.Labels[discoveryv1.LabelServiceName] }
		if !forEachObject(p, source.EndpointSliceKind, source.Query{Namespace: namespace}, add) {
			return nil
		}
		return owners
	})
}

// NetworkPolicies returns the NetworkPolicies of a namespace, or of all namespaces if it is empty.
func (p *Lookup) NetworkPolicies(namespace string) []model.NetworkPolicy {
	if p.preloaded != nil {
		return slices.Clone(p.preloaded.policies[namespace])
	}
	return slices.Clone(memoize(&p.policies, namespace, func() (policies []model.NetworkPolicy) {
		forEachObject(p, source.NetworkPolicyKind, source.Query{Namespace: namespace}, func(o *networkingv1.NetworkPolicy) {
			policy, err := kube.ConvertNetworkPolicy(o)
			p.err = errors.Join(p.err, err)
			if err == nil {
				policies = append(policies, policy)
			}
		})
		return policies
	}))
}

// NamespaceLabels returns the labels of a namespace.
func (p *Lookup) NamespaceLabels(namespace string) (labels map[string]string, known bool) {
	if p.preloaded != nil {
		labels, known = p.preloaded.namespaceLabels[namespace]
		return labels, known
	}
	labels = memoize(&p.namespaceLabels, namespace, func() map[string]string {
		o, err := p.Client.CoreV1().Namespaces().Get(p.Ctx, namespace, metav1.GetOptions{})
		if err != nil {
			return nil
		}
		return kube.NamespaceLabels(o)
	})
	return labels, labels != nil
}
