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

// defaultRecheckInterval is how often to check whether a CRD has been installed, if RBAC forbids watching the CRD.
const defaultRecheckInterval = 10 * time.Second

// crdForbiddenTTL is how long to wait before retrying a forbidden CRD watch. It is retried at all because an API server
// that has just started can briefly reject all requests.
const crdForbiddenTTL = time.Hour

var crdResource = schema.GroupVersionResource{
	Group:    "apiextensions.k8s.io",
	Version:  "v1",
	Resource: "customresourcedefinitions",
}

// customResourceLister lists and watches a kind whose CRD may not be installed. While the CRD is missing, the list is
// empty, and the lister watches for the CRD instead. It must be used by only one reflector.
type customResourceLister struct {
	client          dynamic.Interface
	kind            schema.GroupVersionResource
	versions        []string // acceptable versions in order of preference; if empty, only kind.Version
	query           source.Query
	recheckInterval time.Duration
	kindExists      bool      // the API served the kind at the last request
	crdForbiddenAt  time.Time // when watching the CRD was last forbidden
}

// List lists the objects. If the API does not serve the kind, it returns an empty list without a resource version.
func (l *customResourceLister) List(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
	list, err := tryEachAPIVersion(l, func(r dynamic.ResourceInterface) (*unstructured.UnstructuredList, error) {
		return r.List(ctx, withSelectors(opts, l.query))
	})

	l.kindExists = !apierrors.IsNotFound(err)
	if !l.kindExists {
		return &unstructured.UnstructuredList{}, nil
	}
	return list, err
}

// Watch waits until the kind's CRD is installed, and then starts a watch. It misses no objects that were created
// meanwhile, because a watch without a resource version first sends all existing objects.
func (l *customResourceLister) Watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
	opts = withSelectors(opts, l.query)
	// Do not wait for the CRD during a streamed list. Its failure makes the reflector call List, which handles that case.
	isStreamedList := opts.SendInitialEvents != nil
	startWatch := func(r dynamic.ResourceInterface) (watch.Interface, error) { return r.Watch(ctx, opts) }

	for {
		w, err := tryEachAPIVersion(l, startWatch)
		if !apierrors.IsNotFound(err) || isStreamedList {
			l.kindExists = true
			return w, err
		}
		if l.kindExists {
			// The CRD was deleted. Make the reflector list again, which removes the objects.
			return nil, apierrors.NewResourceExpired("the API no longer has this kind")
		}

		// The kind is not installed. Wait for its CRD, or poll if the CRD cannot be watched.
		delay := l.recheckInterval
		established := l.waitForCRD(ctx)
		if established {
			delay /= 20 // the API server starts serving a kind shortly after its CRD is established
		}
		if err := wake.Sleep(ctx, delay); err != nil {
			return nil, apierrors.NewResourceExpired("the watch has ended")
		}
	}
}

// tryEachAPIVersion sends a request in each acceptable version of the kind, until one does not fail with NotFound.
func tryEachAPIVersion[T any](l *customResourceLister, send func(dynamic.ResourceInterface) (T, error)) (T, error) {
	result, err := send(l.client.Resource(l.kind).Namespace(l.query.Namespace))
	for _, version := range l.versions {
		if version != l.kind.Version && apierrors.IsNotFound(err) {
			resource := l.kind.GroupResource().WithVersion(version)
			result, err = send(l.client.Resource(resource).Namespace(l.query.Namespace))
		}
	}
	return result, err
}

// waitForCRD watches the CRD of the kind. It returns true once the CRD is established, and false if the watch fails or
// ends first.
func (l *customResourceLister) waitForCRD(ctx context.Context) bool {
	if time.Since(l.crdForbiddenAt) < crdForbiddenTTL {
		return false
	}

	name := l.kind.GroupResource().String()
	opts := withSelectors(metav1.ListOptions{}, source.Query{Name: name})
	w, err := l.client.Resource(crdResource).Watch(ctx, opts)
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
		case event, open := <-w.ResultChan():
			if !open || event.Type == watch.Error {
				return false
			}
			crd, ok := event.Object.(*unstructured.Unstructured)
			if ok && event.Type != watch.Deleted && crdServesVersion(crd, l.kind.Version, l.versions) {
				return true
			}
		}
	}
}

// partialCRD holds the fields of a CustomResourceDefinition that show whether its kind can be used.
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

// crdServesVersion reports whether a CRD is established, and serves version or one of otherVersions.
func crdServesVersion(u *unstructured.Unstructured, version string, otherVersions []string) bool {
	var crd partialCRD
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &crd); err != nil {
		return false
	}

	for _, v := range crd.Spec.Versions {
		if v.Served && (v.Name == version || slices.Contains(otherVersions, v.Name)) {
			return meta.IsStatusConditionTrue(crd.Status.Conditions, "Established")
		}
	}
	return false
}

// runOptionalReflector runs a reflector until ctx is canceled. If the API forbids its objects or does not serve their
// kind, it calls onUnavailable once, and retries every retryInterval.
func runOptionalReflector(
	ctx context.Context, reflector *cache.Reflector, retryInterval time.Duration, onUnavailable func(error),
) {
	ctx = MarkRequestsOptional(ctx)
	backoff := newWatchBackoff()
	var reported bool

	for {
		startedAt := time.Now()
		err := reflector.ListAndWatchWithContext(ctx)
		// A watch that ran for a while was healthy, so start the backoff over.
		if time.Since(startedAt) > time.Minute {
			backoff = newWatchBackoff()
		}

		delay := backoff.Step()
		if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
			delay = retryInterval
			if !reported {
				onUnavailable(err)
				reported = true
			}
		}

		if err := wake.Sleep(ctx, delay); err != nil {
			return
		}
	}
}
