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

// PolicySubject has what NetworkPolicies can ask about a pod or a namespace.
type PolicySubject struct {
	UID    string
	Labels map[string]string
	Ports  []model.Port
}

// Policy is a NetworkPolicy with the UID for its Events.
type Policy struct {
	UID string
	model.NetworkPolicy
}

// Tracker follows all objects of a kind that no snapshot has. It is safe for concurrent use, and its values are
// immutable.
type Tracker[V Policy | PolicySubject] struct {
	kind    source.Kind
	convert func(source.Object) *V
	notify  func()

	mu             sync.Mutex
	objects        map[model.ObjectName]*V
	changed        map[model.ObjectName]*V
	version        uint64        // of the last event; 0 before the first list
	versionChanged chan struct{} // closed and replaced when version changes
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

// TrackPolicies returns a Tracker that calls notify when there are changes. That must not block.
func TrackPolicies(notify func()) *Tracker[Policy] {
	return newTracker(source.NetworkPolicyKind, notify, func(o source.Object) *Policy {
		p, err := ConvertNetworkPolicy(o.(*networkingv1.NetworkPolicy))
		if err != nil {
			klog.ErrorS(err, "a NetworkPolicy isolates its pods, but grants nothing")
			p = netpol.FailClosed(p)
		}
		return &Policy{string(o.GetUID()), p}
	})
}

// TrackPods is TrackPolicies for pods.
func TrackPods(notify func()) *Tracker[PolicySubject] {
	return newTracker(source.PodKind, notify, func(o source.Object) *PolicySubject {
		uid := cmp.Or(o.GetAnnotations()[corev1.MirrorPodAnnotationKey], string(o.GetUID())) // as its sandbox has it
		return &PolicySubject{uid, o.GetLabels(), ConvertPod(o.(*corev1.Pod)).Ports}
	})
}

// TrackNamespaces is TrackPolicies for namespaces.
func TrackNamespaces(notify func()) *Tracker[PolicySubject] {
	return newTracker(source.NamespaceKind, notify, func(o source.Object) *PolicySubject {
		return &PolicySubject{Labels: NamespaceLabels(o.(*corev1.Namespace))}
	})
}

// HasPolicies reports whether a cluster has a NetworkPolicy.
func HasPolicies(ctx context.Context, client API) (bool, error) {
	list, err := client.NetworkingV1().NetworkPolicies("").List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil {
		return false, fmt.Errorf("list the NetworkPolicies: %w", err)
	}
	return len(list.Items) > 0, nil
}

// Run watches the API until ctx ends.
func (t *Tracker[V]) Run(ctx context.Context, client API) {
	cache.NewReflectorWithOptions(newListWatch(client, NewResourceClient(client, t.kind, source.Query{})), t.kind.NewObject(),
		trackerStore[V]{t}, cache.ReflectorOptions{Name: t.kind.Resource, Backoff: newWatchBackoff()}).RunWithContext(ctx)
}

// WaitForSync returns when the Tracker has all objects, and has seen the write whose version lastWrite returns.
func (t *Tracker[V]) WaitForSync(ctx context.Context, lastWrite func(group, resource string) uint64) error {
	for wanted := max(lastWrite(t.kind.Group, t.kind.Resource), 1); ; {
		t.mu.Lock()
		version := t.version
		advanced := t.versionChanged
		t.mu.Unlock()
		if version >= wanted {
			return nil
		}
		select {
		case <-advanced:
		case <-ctx.Done():
			return fmt.Errorf("wait for the newest %s: %w", t.kind.Resource, context.Cause(ctx))
		}
	}
}

// Get returns nil if there is no such object.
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

// TakeChanges returns the objects that have changed since the last call. Deleted ones are nil.
func (t *Tracker[V]) TakeChanges() (changed map[model.ObjectName]*V) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.changed) > 0 {
		changed = t.changed
		t.changed = map[model.ObjectName]*V{}
	}
	return changed
}

// setLocked records a version of an object. The mutex is held.
func (t *Tracker[V]) setLocked(name model.ObjectName, v *V) {
	if reflect.DeepEqual(t.objects[name], v) {
		return
	}
	t.objects[name], t.changed[name] = v, v
	if v == nil {
		delete(t.objects, name)
	}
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
	for _, obj := range list {
		listed[model.NameOf(obj.(source.Object))] = s.convert(obj.(source.Object))
	}
	defer s.UpdateResourceVersion(version)

	s.mu.Lock()
	defer s.mu.Unlock()

	for name := range s.objects {
		s.setLocked(name, listed[name])
	}

	for name, v := range listed {
		s.setLocked(name, v)
	}
	return nil
}

// UpdateResourceVersion is called by the reflector after each event.
func (s trackerStore[V]) UpdateResourceVersion(version string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	number, _ := strconv.ParseUint(version, 10, 64) // the API's versions are numbers
	s.version = max(number, 1)
	close(s.versionChanged)
	s.versionChanged = make(chan struct{})
}

// NamespaceLabels includes the label that the API gives to every namespace.
func NamespaceLabels(ns *corev1.Namespace) map[string]string {
	return labels.Merge(labels.Set{corev1.LabelMetadataName: ns.Name}, ns.Labels)
}
