package kube

import (
	"context"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"minato/internal/source"
	"minato/internal/sys/wake"
)

// defaultRecheckInterval is how often the API is asked for a missing kind if the account may not watch the kind's definition.
const defaultRecheckInterval = 10 * time.Second

// crdForbiddenTTL is how long a refusal counts. An API server that has just started can refuse everything for a moment.
const crdForbiddenTTL = time.Hour

var crdResource = schema.GroupVersionResource{
	Group:    "apiextensions.k8s.io",
	Version:  "v1",
	Resource: "customresourcedefinitions",
}

// customResourceLister lists and watches a kind that the API may not have. As long as it does not, there are no objects, and the
// watch of the kind's definition takes the place of that of its objects. One reflector uses it.
type customResourceLister struct {
	client          dynamic.Interface
	kind            schema.GroupVersionResource
	versions        []string // that will do, the best one first; none: only that of kind
	query           source.Query
	recheckInterval time.Duration
	kindExists      bool      // the API had the kind when it was last asked
	crdForbiddenAt  time.Time // when the API last forbade to watch the definition
}

// List returns an empty list without a resource version if the API does not have the kind.
func (l *customResourceLister) List(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
	list, err := inAnyVersion(l, func(r dynamic.ResourceInterface) (*unstructured.UnstructuredList, error) {
		return r.List(ctx, withSelectors(opts, l.query))
	})
	l.kindExists = !apierrors.IsNotFound(err)
	if !l.kindExists {
		return &unstructured.UnstructuredList{}, nil
	}
	return list, err
}

// Watch waits until the API has the kind. A watch without a resource version begins with all objects.
func (l *customResourceLister) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	o = withSelectors(o, l.query)
	for {
		w, err := inAnyVersion(l, func(r dynamic.ResourceInterface) (watch.Interface, error) { return r.Watch(ctx, o) })
		if !apierrors.IsNotFound(err) || o.SendInitialEvents != nil { // the latter is a list, and List follows if it fails
			l.kindExists = true
			return w, err
		}
		if l.kindExists {
			return nil, apierrors.NewResourceExpired("the API no longer has this kind") // List finds no objects now
		}

		pause := l.recheckInterval
		if l.waitForCRD(ctx) {
			pause /= 20 // an API server serves a kind a moment after its definition says so
		}
		if wake.Sleep(ctx, pause) != nil {
			return nil, apierrors.NewResourceExpired("the watch has ended")
		}
	}
}

// inAnyVersion sends a request in the best version that the API has.
func inAnyVersion[T any](l *customResourceLister, send func(dynamic.ResourceInterface) (T, error)) (T, error) {
	answer, err := send(l.client.Resource(l.kind).Namespace(l.query.Namespace))
	for _, version := range l.versions {
		if version != l.kind.Version && apierrors.IsNotFound(err) {
			answer, err = send(l.client.Resource(l.kind.GroupResource().WithVersion(version)).Namespace(l.query.Namespace))
		}
	}
	return answer, err
}

// waitForCRD returns true when the kind is defined, and false when the watch for that fails or ends.
func (l *customResourceLister) waitForCRD(ctx context.Context) bool {
	if time.Since(l.crdForbiddenAt) < crdForbiddenTTL {
		return false
	}

	name := l.kind.GroupResource().String()
	w, err := l.client.Resource(crdResource).Watch(ctx, withSelectors(metav1.ListOptions{}, source.Query{Name: name}))
	if apierrors.IsForbidden(err) {
		if l.crdForbiddenAt.IsZero() {
			klog.InfoS("the account may not watch a missing CustomResourceDefinition, so the agent polls for it",
				"name", name, "every", l.recheckInterval)
		}
		l.crdForbiddenAt = time.Now()
	}

	if err != nil {
		return false
	}
	defer w.Stop()

	for {
		select {
		case <-ctx.Done():
			return false
		case e, open := <-w.ResultChan():
			if !open || e.Type == watch.Error {
				return false
			}
			u, ok := e.Object.(*unstructured.Unstructured)
			if ok && e.Type != watch.Deleted && crdServesVersion(u, l.kind.Version, l.versions) {
				return true
			}
		}
	}
}

// partialCRD has the fields of a CustomResourceDefinition that say whether its kind can be used.
type partialCRD struct {
	Spec struct {
		Versions []struct {
			Name   string `json:"name"`
			Served bool   `json:"served"`
		} `json:"versions"`
	} `json:"spec"`
	Status struct {
		Conditions []metav1.Condition `json:"conditions"`
	} `json:"status"`
}

// crdServesVersion reports whether a definition is in force, and has a version or one of some others.
func crdServesVersion(u *unstructured.Unstructured, version string, otherVersions []string) bool {
	var crd partialCRD
	if runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &crd) != nil {
		return false
	}
	for _, v := range crd.Spec.Versions {
		if v.Served && (v.Name == version || slices.Contains(otherVersions, v.Name)) {
			return meta.IsStatusConditionTrue(crd.Status.Conditions, "Established")
		}
	}
	return false
}

// runOptionalReflector runs a reflector until ctx ends. If the API forbids its objects or does not have them, runOptionalReflector calls
// unavailable once, and asks again only after long pauses.
func runOptionalReflector(ctx context.Context, r *cache.Reflector, long time.Duration, unavailable func(error)) {
	ctx = MarkOptional(ctx)
	for said, backoff := false, newWatchBackoff(); ; {
		start := time.Now()
		err := r.ListAndWatchWithContext(ctx)
		if time.Since(start) > time.Minute {
			backoff = newWatchBackoff()
		}

		pause := backoff.Step()
		if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
			pause = long
			if !said {
				unavailable(err)
			}
			said = true
		}

		if wake.Sleep(ctx, pause) != nil {
			return
		}
	}
}
