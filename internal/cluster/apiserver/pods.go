package apiserver

import (
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/tools/cache"
)

// PodIndex finds pods by their addresses. Its methods are safe for concurrent use.
type PodIndex struct{ pods cache.SharedIndexInformer }

const podAddrIndex = "pods by namespace and address"

// newPodIndex adds the index to the shared informer of pods. It must be called before the informers start.
func newPodIndex(inf informers.SharedInformerFactory) (*PodIndex, error) {
	pods := inf.Core().V1().Pods().Informer()
	return &PodIndex{pods}, pods.AddIndexers(cache.Indexers{podAddrIndex: podAddrKeys})
}

// podAddrKeys returns NAMESPACE/IP for each address of a running or pending pod.
func podAddrKeys(o any) (keys []string, _ error) {
	p, ok := o.(*corev1.Pod)
	if !ok {
		return nil, nil
	}
	switch p.Status.Phase {
	case corev1.PodSucceeded, corev1.PodFailed, corev1.PodUnknown:
		return nil, nil
	}

	for _, ip := range p.Status.PodIPs {
		keys = append(keys, p.Namespace+"/"+ip.IP)
	}
	return keys, nil
}

// HasSynced reports whether all pods have been read once. Before that, HasPod may return false for an existing pod.
func (i *PodIndex) HasSynced() bool { return i.pods.HasSynced() }

// HasPod reports whether a running or pending pod of the namespace has the address, by the same rule as CoreDNS. DNS
// may call it for every query.
func (i *PodIndex) HasPod(namespace, addr string) bool {
	pods, err := i.pods.GetIndexer().IndexKeys(podAddrIndex, namespace+"/"+addr)
	return err == nil && len(pods) > 0
}

// withoutManagedFields removes the managed fields from an object, to save memory: no component here reads them.
func withoutManagedFields(obj any) (any, error) {
	if o, ok := obj.(interface {
		SetManagedFields([]metav1.ManagedFieldsEntry)
	}); ok {
		o.SetManagedFields(nil)
	}
	return obj, nil
}
