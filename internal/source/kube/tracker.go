package kube

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"strconv"
	"sync"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/source"
)

// PolicySubject holds the properties of a pod or a namespace that NetworkPolicies can select on.
type PolicySubject struct {
	UID    string
	Labels map[string]string
	Ports  []model.Port
}

// Policy is a converted NetworkPolicy, with the UID that Events about it need.
type Policy struct {
	UID string
	model.NetworkPolicy
}

// Tracker watches all objects of a kind that is not part of snapshots. It is safe for concurrent use. The values that
// it returns must not be modified.
type Tracker[V Policy | PolicySubject] struct {
	kind    source.Kind
	convert func(source.Object) *V
	notify  func()

	mu              sync.Mutex
	objects         map[model.ObjectName]*V
	changed         map[model.ObjectName]*V
	resourceVersion uint64        // resource version of the last event; 0 before the first list
	versionChanged  chan struct{} // closed and replaced when version changes
}

func newTracker[V Policy | PolicySubject](k source.Kind, notify func(), convert func(source.Object) *V) *Tracker[V] {
	return &Tracker[V]{
		kind:           k,
		convert:        convert,
		notify:         notify,
		objects:        map[model.ObjectName]*V{},
		changed:        map[model.ObjectName]*V{},
		versionChanged: make(chan struct{}),
	}
}

// TrackPolicies returns a Tracker for NetworkPolicies. It calls notify after each change; notify must not block.
func TrackPolicies(notify func()) *Tracker[Policy] {
	return newTracker(source.NetworkPolicyKind, notify, func(obj source.Object) *Policy {
		policy, err := ConvertNetworkPolicy(obj.(*networkingv1.NetworkPolicy))
		if err != nil {
			klog.ErrorS(err, "a NetworkPolicy isolates its pods, but grants nothing")
			policy = netpol.FailClosed(policy)
		}
		return &Policy{UID: string(obj.GetUID()), NetworkPolicy: policy}
	})
}

// TrackPods is like TrackPolicies, but tracks pods.
func TrackPods(notify func()) *Tracker[PolicySubject] {
	return newTracker(source.PodKind, notify, func(obj source.Object) *PolicySubject {
		// For a static pod, the container runtime knows the UID in the mirror annotation, not the UID of the API object.
		uid := cmp.Or(obj.GetAnnotations()[corev1.MirrorPodAnnotationKey], string(obj.GetUID()))
		pod := ConvertPod(obj.(*corev1.Pod))
		return &PolicySubject{UID: uid, Labels: obj.GetLabels(), Ports: pod.Ports}
	})
}

// TrackNamespaces is like TrackPolicies, but tracks namespaces.
func TrackNamespaces(notify func()) *Tracker[PolicySubject] {
	return newTracker(source.NamespaceKind, notify, func(obj source.Object) *PolicySubject {
		return &PolicySubject{Labels: NamespaceLabels(obj.(*corev1.Namespace))}
	})
}

// HasNetworkPolicies reports whether the cluster has at least one NetworkPolicy.
func HasNetworkPolicies(ctx context.Context, client API) (bool, error) {
	list, err := client.NetworkingV1().NetworkPolicies("").List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil {
		return false, fmt.Errorf("list the NetworkPolicies: %w", err)
	}
	return len(list.Items) > 0, nil
}

// Run lists and watches the objects until ctx is canceled.
func (t *Tracker[V]) Run(ctx context.Context, client API) {
	listWatch := newListWatch(client, NewResourceClient(client, t.kind, source.Query{}))
	opts := cache.ReflectorOptions{Name: t.kind.Resource, Backoff: newWatchBackoff()}
	reflector := cache.NewReflectorWithOptions(listWatch, t.kind.NewObject(), trackerStore[V]{t}, opts)
	reflector.RunWithContext(ctx)
}

// WaitForSync blocks until the Tracker has read its initial list, and has reached the resource version that lastWrite
// returns for its kind.
func (t *Tracker[V]) WaitForSync(ctx context.Context, lastWrite func(group, resource string) uint64) error {
	// Wait for at least version 1, because 0 means that the initial list has not been read.
	minVersion := max(lastWrite(t.kind.Group, t.kind.Resource), 1)
	for {
		t.mu.Lock()
		version := t.resourceVersion
		versionChanged := t.versionChanged
		t.mu.Unlock()

		if version >= minVersion {
			return nil
		}

		select {
		case <-versionChanged:
		case <-ctx.Done():
			return fmt.Errorf("wait for the newest %s: %w", t.kind.Resource, context.Cause(ctx))
		}
	}
}

// Get returns the named object, or nil if it does not exist.
func (t *Tracker[V]) Get(name model.ObjectName) *V {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.objects[name]
}

// Len returns the number of objects.
func (t *Tracker[V]) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.objects)
}

// TakeChanges returns the objects that have changed since the last call. A deleted object has a nil value.
func (t *Tracker[V]) TakeChanges() (changed map[model.ObjectName]*V) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.changed) > 0 {
		changed = t.changed
		t.changed = map[model.ObjectName]*V{}
	}
	return changed
}

// setLocked stores a new version of an object, or deletes the object if value is nil. t.mu must be held.
func (t *Tracker[V]) setLocked(name model.ObjectName, value *V) {
	if reflect.DeepEqual(t.objects[name], value) {
		return
	}

	if value == nil {
		delete(t.objects, name)
	} else {
		t.objects[name] = value
	}
	t.changed[name] = value
	t.notify()
}

// trackerStore is the cache.ReflectorStore of a Tracker.
type trackerStore[V Policy | PolicySubject] struct{ *Tracker[V] }

func (s trackerStore[V]) Add(obj any) error { return s.Update(obj) }
func (s trackerStore[V]) Resync() error     { return nil }

func (s trackerStore[V]) Update(obj any) error {
	v := s.convert(obj.(source.Object))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setLocked(model.NameOf(obj.(source.Object)), v)
	return nil
}

func (s trackerStore[V]) Delete(obj any) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setLocked(model.NameOf(obj.(source.Object)), nil)
	return nil
}

func (s trackerStore[V]) Replace(list []any, version string) error {
	listed := map[model.ObjectName]*V{}
	for _, item := range list {
		obj := item.(source.Object)
		listed[model.NameOf(obj)] = s.convert(obj)
	}

	defer s.UpdateResourceVersion(version) // runs after the mutex is released

	s.mu.Lock()
	defer s.mu.Unlock()

	for name := range s.objects {
		s.setLocked(name, listed[name]) // deletes an object that is not in the list
	}
	for name, value := range listed {
		s.setLocked(name, value)
	}
	return nil
}

// UpdateResourceVersion records the latest resource version, and wakes up WaitForSync. The reflector calls it after
// each event.
func (s trackerStore[V]) UpdateResourceVersion(version string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	number, _ := strconv.ParseUint(version, 10, 64) // the API server's resource versions are numbers
	// Store at least 1, because 0 means that the initial list has not been read.
	s.resourceVersion = max(number, 1)

	close(s.versionChanged)
	s.versionChanged = make(chan struct{})
}

// NamespaceLabels returns the labels of a namespace, including kubernetes.io/metadata.name, which the API server adds
// to every namespace.
func NamespaceLabels(ns *corev1.Namespace) map[string]string {
	return labels.Merge(labels.Set{corev1.LabelMetadataName: ns.Name}, ns.Labels)
}
