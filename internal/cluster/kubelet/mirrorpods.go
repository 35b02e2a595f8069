//go:build linux

package kubelet

import (
	"maps"
	"sync"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	kubetypes "k8s.io/kubernetes/pkg/kubelet/types"

	"minato/internal/sys/wake"
)

// mirrorPods are the pods that represent the node's static pods in the API. It is safe for concurrent use.
type mirrorPods struct {
	changed wake.Signal
	synced  chan struct{} // closed when all mirror pods are known

	mu   sync.Mutex
	pods map[types.NamespacedName]*v1.Pod
}

func newMirrorPods() *mirrorPods {
	return &mirrorPods{changed: wake.New(), synced: make(chan struct{}), pods: make(map[types.NamespacedName]*v1.Pod)}
}

// isStatic reports whether pod is defined by a manifest file. It is false for mirror pods.
func isStatic(pod *v1.Pod) bool {
	return pod.Annotations[kubetypes.ConfigSourceAnnotationKey] == kubetypes.FileSource && !kubetypes.IsMirrorPod(pod)
}

// isMirrorOf reports whether mirror represents the static pod in the API.
func isMirrorOf(mirror, pod *v1.Pod) bool {
	return mirror.Annotations[kubetypes.ConfigMirrorAnnotationKey] == string(pod.UID)
}

func namespacedName(pod *v1.Pod) types.NamespacedName {
	return types.NamespacedName{Namespace: pod.Namespace, Name: pod.Name}
}

// set records a new or updated mirror pod.
func (m *mirrorPods) set(mirror *v1.Pod) {
	m.mu.Lock()
	m.pods[namespacedName(mirror)] = mirror
	m.mu.Unlock()
	m.changed.Notify()
}

// remove forgets a deleted mirror pod, unless another pod has already taken its name.
func (m *mirrorPods) remove(mirror *v1.Pod) {
	m.mu.Lock()
	if current := m.pods[namespacedName(mirror)]; current != nil && current.UID == mirror.UID {
		delete(m.pods, namespacedName(mirror))
	}
	m.mu.Unlock()
	m.changed.Notify()
}

func (m *mirrorPods) snapshot() map[types.NamespacedName]*v1.Pod {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.pods)
}

// objectUID returns the UID that a pod has in the API. For a static pod this is the UID of its mirror pod, and empty
// while there is none.
func (m *mirrorPods) objectUID(pod *v1.Pod) types.UID {
	if !isStatic(pod) {
		return pod.UID
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if mirror := m.pods[namespacedName(pod)]; mirror != nil && isMirrorOf(mirror, pod) {
		return mirror.UID
	}
	return ""
}
