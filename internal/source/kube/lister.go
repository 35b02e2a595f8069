package kube

import (
	"context"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"minato/internal/source"
	"minato/internal/sys/wake"
)

// lister sends the list and watch requests of one reflector.
type lister interface {
	List(context.Context, metav1.ListOptions) (runtime.Object, error)
	Watch(context.Context, metav1.ListOptions) (watch.Interface, error)
}

// newListWatch adapts a lister for a reflector, and adds detection of etcd restores. client is only used to find out
// whether lists can be streamed.
func newListWatch(client kubernetes.Interface, l lister) cache.ListerWatcher {
	if c, ok := client.(extendedClient); ok {
		client = c.Interface
	}

	l = &restoreAwareLister{lister: l}
	listWatch := &cache.ListWatch{ListWithContextFunc: l.List, WatchFuncWithContext: l.Watch}
	return cache.ToListWatcherWithWatchListSemantics(listWatch, client)
}

// forbiddenRetries is how many times a forbidden list is retried before it is treated as empty. An API server that has
// just started can briefly reject all requests, and an empty list could remove routes or their protection.
const forbiddenRetries = 3

// listerFor returns the lister for the Input of a store. It handles a missing CRD, and handles a missing permission as
// the Input's OnForbidden says.
func (w *watcher) listerFor(store *reflectorStore) lister {
	in := store.input
	var base lister = NewResourceClient(w.client, in.Kind, in.Query)
	if in.IsCustomResource() {
		base = &customResourceLister{
			client:          DynamicClient(w.client),
			kind:            in.GroupVersionResource(in.Versions[0]),
			versions:        in.Versions,
			query:           in.Query,
			recheckInterval: w.recheckInterval,
		}
	}

	lenient := &lenientLister{
		lister:              base,
		resourceDescription: in.Resource,
		recheckInterval:     w.recheckInterval,
		retriesLeft:         forbiddenRetries,
	}
	if in.Query.Namespace != "" {
		lenient.resourceDescription += " in " + in.Query.Namespace
	}

	switch in.OnForbidden {
	case source.ForbiddenWait:
		return base
	case source.ForbiddenFailClosed:
		return failClosedLister{lister: base, onForbidden: store.storePlaceholder}
	case source.ForbiddenReport:
		lenient.reportForbidden = store.reportForbidden
	case source.ForbiddenReportIfInstalled:
		lenient.reportForbidden = store.reportForbidden
		lenient.isKindMissing = func() bool {
			versions, err := NewReader(w.client).servedVersion(in.Kind)
			return len(versions) == 0 && err == nil
		}
	}
	return lenient
}

// failClosedLister is a lister that calls onForbidden whenever RBAC forbids a list.
type failClosedLister struct {
	lister
	onForbidden func(error)
}

func (l failClosedLister) List(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
	list, err := l.lister.List(ctx, opts)
	if apierrors.IsForbidden(err) {
		l.onForbidden(err)
	}
	return list, err
}

// lenientLister is a lister that treats a forbidden list as empty, so that everything else is still served. Lists are
// forbidden when the RBAC manifests are older than the binary. Objects that were read earlier are kept.
type lenientLister struct {
	lister
	resourceDescription string // describes the objects in log messages
	recheckInterval     time.Duration
	reportForbidden     func(forbidden bool) // optional; called when the permission is lost or granted
	isKindMissing       func() bool          // optional; reports whether the kind's CRD is not installed
	retriesLeft         int

	everAllowed       bool // a list or watch has succeeded at least once
	lastListForbidden bool // List last returned an empty list in place of a Forbidden error
	reportedForbidden bool // the last value passed to reportForbidden
}

// List returns an empty list if the request is still forbidden after all retries, and has never been allowed.
func (l *lenientLister) List(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
	list, err := l.lister.List(MarkRequestsOptional(ctx), opts)
	if err == nil {
		l.markAllowed()
	}
	// If the list was allowed before, return the error, so that the reflector keeps the objects that it has.
	if !apierrors.IsForbidden(err) || l.everAllowed {
		return list, err
	}

	// A starting API server can briefly forbid everything, so retry unless the kind is not installed at all.
	objectsMayExist := l.isKindMissing == nil || !l.isKindMissing()
	if objectsMayExist && l.retriesLeft > 0 {
		l.retriesLeft--
		if err := wake.Sleep(ctx, l.recheckInterval/5); err != nil {
			return list, err
		}
		return l.List(ctx, opts)
	}

	l.lastListForbidden = true
	l.reportIfChanged(objectsMayExist)
	return &unstructured.UnstructuredList{}, nil
}

func (l *lenientLister) markAllowed() {
	l.everAllowed = true
	l.lastListForbidden = false
	l.reportIfChanged(false)
}

// reportIfChanged logs a missing permission and calls reportForbidden, unless forbidden is the same as last time.
func (l *lenientLister) reportIfChanged(forbidden bool) {
	if forbidden == l.reportedForbidden {
		return
	}
	l.reportedForbidden = forbidden

	if forbidden {
		klog.InfoS("the account may not read a kind that Gateways or BGP need; install the manifests of this release",
			"resource", l.resourceDescription)
	}
	if l.reportForbidden != nil {
		l.reportForbidden(forbidden)
	}
}

// Watch starts a watch. If the last list was forbidden, it waits instead, and then makes the reflector list again.
func (l *lenientLister) Watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
	// While lists are forbidden, wait and then list again. A watch with SendInitialEvents is itself a list.
	if l.lastListForbidden && opts.SendInitialEvents == nil {
		_ = wake.Sleep(ctx, 6*l.recheckInterval) // if ctx is canceled, the reflector stops anyway
		// An Expired error makes the reflector list again.
		return nil, apierrors.NewResourceExpired("the account may have the right by now")
	}

	w, err := l.lister.Watch(MarkRequestsOptional(ctx), opts)
	if err == nil {
		l.markAllowed()
	}
	return w, err
}
