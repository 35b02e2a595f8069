package kube

import (
	"cmp"
	"context"
	"net/netip"
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"minato/internal/model"
	"minato/internal/source"
)

// PodIPWatcher follows the addresses of all pods, for "pods verified". It is apart from the snapshots, so Services
// never wait for it. The zero value is ready; it is safe for concurrent use.
type PodIPWatcher struct {
	mu    sync.RWMutex
	index *podIndex // nil before the first list
}

// Run watches the API until ctx ends.
func (p *PodIPWatcher) Run(ctx context.Context, client kubernetes.Interface) {
	pods := pagedPodLister{NewResourceClient(client, source.PodKind, source.Query{})}
	cache.NewReflectorWithOptions(newListWatch(client, pods), &corev1.Pod{}, podAddrsStore{p},
		cache.ReflectorOptions{Name: "pod addresses", Backoff: newWatchBackoff()}).RunWithContext(ctx)
}

// Synced reports whether all pods were listed.
func (p *PodIPWatcher) Synced() bool {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.index != nil
}

// Has reports whether a pod of the namespace has the address.
func (p *PodIPWatcher) Has(namespace, addr string) bool {
	a, _ := netip.ParseAddr(addr) // no pod has an invalid one
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.index != nil && p.index.podCounts[namespacedAddr{namespace, a}] > 0
}

type namespacedAddr struct {
	namespace string
	addr      netip.Addr
}

type podIndex struct {
	addrsByPod map[model.ObjectName][]netip.Addr
	podCounts  map[namespacedAddr]int // pods with hostNetwork share an address
}

func (p *podIndex) setAddrs(name model.ObjectName, addrs []netip.Addr) {
	for _, a := range p.addrsByPod[name] {
		key := namespacedAddr{name.Namespace, a}
		p.podCounts[key]--
		if p.podCounts[key] == 0 {
			delete(p.podCounts, key)
		}
	}

	for _, a := range addrs {
		p.podCounts[namespacedAddr{name.Namespace, a}]++
	}

	if len(addrs) == 0 {
		delete(p.addrsByPod, name)
	} else {
		p.addrsByPod[name] = addrs
	}
}

// slimPod is an immutable runtime.Object with all that is kept of a pod.
type slimPod struct {
	name  model.ObjectName
	addrs []netip.Addr
}

func (*slimPod) GetObjectKind() schema.ObjectKind { return schema.EmptyObjectKind }
func (p *slimPod) DeepCopyObject() runtime.Object { return p }

// toSlimPod converts a pod, unless that was done before. One that has ended no longer has its addresses.
func toSlimPod(obj runtime.Object) *slimPod {
	pod, ok := obj.(*corev1.Pod)
	if !ok {
		return obj.(*slimPod)
	}
	out := &slimPod{name: model.NameOf(pod)}
	for _, ip := range pod.Status.PodIPs {
		if a, err := netip.ParseAddr(ip.IP); err == nil && !IsPodFinished(pod) {
			out.addrs = append(out.addrs, a)
		}
	}
	return out
}

// pagedPodLister keeps only one page of whole pods in memory, for API servers that cannot stream a list.
type pagedPodLister struct{ ResourceClient }

func (p pagedPodLister) List(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
	// with the version 0, the API ignores the limit
	o.ResourceVersion = ""
	o.Limit = cmp.Or(o.Limit, pageSize)
	page, err := p.ResourceClient.List(ctx, o)
	if err != nil {
		return nil, err
	}
	pods := page.(*corev1.PodList)
	out := &internalversion.List{ListMeta: pods.ListMeta}
	for i := range pods.Items {
		out.Items = append(out.Items, toSlimPod(&pods.Items[i]))
	}
	return out, nil
}

// podAddrsStore is the cache.ReflectorStore of PodIPWatcher.
type podAddrsStore struct{ *PodIPWatcher }

func (s podAddrsStore) Add(obj any) error { return s.Update(obj) }
func (s podAddrsStore) Resync() error     { return nil }

func (s podAddrsStore) Delete(obj any) error {
	return s.Update(&slimPod{name: model.NameOf(obj.(*corev1.Pod))})
}

func (s podAddrsStore) Update(obj any) error {
	pod := toSlimPod(obj.(runtime.Object))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.index.setAddrs(pod.name, pod.addrs)
	return nil
}

// Replace builds the new index without the lock, because queries for Services may wait behind one for a pod.
func (s podAddrsStore) Replace(list []any, _ string) error {
	index := &podIndex{map[model.ObjectName][]netip.Addr{}, map[namespacedAddr]int{}}
	for _, obj := range list {
		pod := toSlimPod(obj.(runtime.Object))
		index.setAddrs(pod.name, pod.addrs)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.index = index
	return nil
}

// Transformer converts the pods of a streamed list one by one.
func (podAddrsStore) Transformer() cache.TransformFunc {
	return func(obj any) (any, error) { return toSlimPod(obj.(runtime.Object)), nil }
}
