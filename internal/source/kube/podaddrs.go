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

// PodIPWatcher tracks the IPs of all pods, for the Corefile option "pods verified". It is separate from snapshots, so
// that Services never wait for the list of pods. The zero value is ready to use, and is safe for concurrent use.
type PodIPWatcher struct {
	mu    sync.RWMutex
	index *podIndex // nil before the first list
}

// Run watches all pods until ctx is canceled.
func (p *PodIPWatcher) Run(ctx context.Context, client kubernetes.Interface) {
	pods := pagedPodLister{NewResourceClient(client, source.PodKind, source.Query{})}
	opts := cache.ReflectorOptions{Name: "pod addresses", Backoff: newWatchBackoff()}
	reflector := cache.NewReflectorWithOptions(newListWatch(client, pods), &corev1.Pod{}, podAddrsStore{p}, opts)
	reflector.RunWithContext(ctx)
}

// Synced reports whether the initial list of pods has been read.
func (p *PodIPWatcher) Synced() bool {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.index != nil
}

// HasPodIP reports whether a pod in namespace has the IP addr.
func (p *PodIPWatcher) HasPodIP(namespace, addr string) bool {
	ip, _ := netip.ParseAddr(addr) // an invalid address matches no pod

	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.index != nil && p.index.podCounts[namespacedAddr{namespace, ip}] > 0
}

type namespacedAddr struct {
	namespace string
	addr      netip.Addr
}

// podIndex indexes the IPs of pods.
type podIndex struct {
	addrsByPod map[model.ObjectName][]netip.Addr
	podCounts  map[namespacedAddr]int // number of pods with each IP; hostNetwork pods share one
}

// setAddrs replaces the IPs of the named pod. An empty addrs removes the pod.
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

// slimPod is an immutable runtime.Object that holds only the name and IPs of a pod.
type slimPod struct {
	name  model.ObjectName
	addrs []netip.Addr
}

func (*slimPod) GetObjectKind() schema.ObjectKind { return schema.EmptyObjectKind }
func (p *slimPod) DeepCopyObject() runtime.Object { return p }

// toSlimPod converts a pod, or returns obj unchanged if it is already a slimPod. A finished pod has no IPs, because it
// has released them.
func toSlimPod(obj runtime.Object) *slimPod {
	pod, ok := obj.(*corev1.Pod)
	if !ok {
		return obj.(*slimPod)
	}

	out := &slimPod{name: model.NameOf(pod)}
	if IsPodFinished(pod) {
		return out
	}

	for _, ip := range pod.Status.PodIPs {
		if addr, err := netip.ParseAddr(ip.IP); err == nil {
			out.addrs = append(out.addrs, addr)
		}
	}
	return out
}

// pagedPodLister converts each page of a list to slimPods, so that only one page of full pods is in memory at a time.
// It matters for API servers that cannot stream a list.
type pagedPodLister struct{ ResourceClient }

func (l pagedPodLister) List(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
	opts.ResourceVersion = "" // with resource version "0", the API server ignores the limit
	opts.Limit = cmp.Or(opts.Limit, pageSize)
	page, err := l.ResourceClient.List(ctx, opts)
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

// Replace swaps in a new index. It builds the index without holding the lock, because a blocked DNS query for a pod
// could also delay the queries for Services behind it.
func (s podAddrsStore) Replace(list []any, _ string) error {
	index := &podIndex{addrsByPod: map[model.ObjectName][]netip.Addr{}, podCounts: map[namespacedAddr]int{}}
	for _, obj := range list {
		pod := toSlimPod(obj.(runtime.Object))
		index.setAddrs(pod.name, pod.addrs)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.index = index
	return nil
}

// Transformer makes the reflector convert the pods of a streamed list as they arrive.
func (podAddrsStore) Transformer() cache.TransformFunc {
	return func(obj any) (any, error) { return toSlimPod(obj.(runtime.Object)), nil }
}
