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

// lister sends the requests of one reflector.
type lister interface {
	List(context.Context, metav1.ListOptions) (runtime.Object, error)
	Watch(context.Context, metav1.ListOptions) (watch.Interface, error)
}

// newListWatch lets a reflector use a lister. The client says whether lists can be streamed.
func newListWatch(client kubernetes.Interface, l lister) cache.ListerWatcher {
	if c, ok := client.(extendedClient); ok {
		client = c.Interface
	}
	l = &restoreAwareLister{lister: l}
	return cache.ToListWatcherWithWatchListSemantics(
		&cache.ListWatch{ListWithContextFunc: l.List, WatchFuncWithContext: l.Watch}, client)
}

// listerFor returns a lister that treats a missing kind and a missing right as the Input of a store says.
func (w *watcher) listerFor(s *reflectorStore) lister {
	in := s.input
	var l lister = NewResourceClient(w.client, in.Kind, in.Query)
	if in.IsCustomResource() {
		l = &customResourceLister{
			client:          DynamicClient(w.client),
			kind:            in.GroupVersionResource(in.Versions[0]),
			versions:        in.Versions,
			query:           in.Query,
			recheckInterval: w.recheckInterval,
		}
	}

	// An API server that has just started refuses everything for a moment. That must withdraw and open no route.
	p := &lenientLister{lister: l, resource: in.Resource, recheckInterval: w.recheckInterval, retriesLeft: 3}
	if in.Query.Namespace != "" {
		p.resource += " in " + in.Query.Namespace
	}

	switch in.OnForbidden {
	case source.ForbiddenWait:
		return l
	case source.ForbiddenFailClosed:
		return failClosedLister{l, s.storePlaceholder}
	case source.ForbiddenReport:
		p.reportForbidden = s.reportForbidden
	case source.ForbiddenReportIfInstalled:
		p.reportForbidden = s.reportForbidden
		p.isKindMissing = func() bool {
			versions, err := NewReader(w.client).servedVersion(in.Kind)
			return len(versions) == 0 && err == nil
		}
	}
	return p
}

// failClosedLister is a lister that reports when the account may not list the objects.
type failClosedLister struct {
	lister
	onForbidden func(error)
}

func (r failClosedLister) List(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
	all, err := r.lister.List(ctx, o)
	if apierrors.IsForbidden(err) {
		r.onForbidden(err)
	}
	return all, err
}

// lenientLister lists objects that the account may lack the right to read, because its manifests are older than the
// program. Then there are none, and the rest is served all the same. What was read earlier stays in force.
type lenientLister struct {
	lister
	resource        string
	recheckInterval time.Duration
	reportForbidden func(refused bool) // is called when that changes, before the list arrives; may be nil
	isKindMissing   func() bool        // the API lacks the kind, so a refusal hides nothing; may be nil
	retriesLeft     int                // how often List asks again before it believes a refusal

	everAllowed, forbidden, reported bool
}

func (l *lenientLister) List(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
	all, err := l.lister.List(MarkOptional(ctx), o)
	if err == nil {
		l.markAllowed()
	}
	if !apierrors.IsForbidden(err) || l.everAllowed {
		return all, err
	}

	hides := l.isKindMissing == nil || !l.isKindMissing()
	if hides && l.retriesLeft > 0 {
		l.retriesLeft--
		if err := wake.Sleep(ctx, l.recheckInterval/5); err != nil {
			return all, err
		}
		return l.List(ctx, o)
	}

	l.forbidden = true
	l.setReported(hides)
	return &unstructured.UnstructuredList{}, nil
}

func (l *lenientLister) markAllowed() {
	l.everAllowed, l.forbidden = true, false
	l.setReported(false)
}

func (l *lenientLister) setReported(forbidden bool) {
	if forbidden == l.reported {
		return
	}
	l.reported = forbidden
	if forbidden {
		klog.InfoS("the account may not read a kind that Gateways or BGP need; install the manifests of this release",
			"resource", l.resource)
	}
	if l.reportForbidden != nil {
		l.reportForbidden(forbidden)
	}
}

// Watch waits for a while if List was refused, and then makes the reflector list again.
func (l *lenientLister) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	if l.forbidden && o.SendInitialEvents == nil {
		_ = wake.Sleep(ctx, 6*l.recheckInterval) // if ctx has ended, so does the reflector
		return nil, apierrors.NewResourceExpired("the account may have the right by now")
	}
	w, err := l.lister.Watch(MarkOptional(ctx), o)
	if err == nil {
		l.markAllowed()
	}
	return w, err
}
