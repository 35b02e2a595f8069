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

// listWatch lets a reflector use a lister. The client says whether lists can be streamed.
func listWatch(client kubernetes.Interface, l lister) cache.ListerWatcher {
	if c, ok := client.(clients); ok {
		client = c.Interface
	}
	l = &restorable{lister: l}
	return cache.ToListWatcherWithWatchListSemantics(
		&cache.ListWatch{ListWithContextFunc: l.List, WatchFuncWithContext: l.Watch}, client)
}

// listerFor returns a lister that treats a missing kind and a missing right as the Input of a store says.
func (w *watcher) listerFor(s *store) lister {
	in := s.input
	var l lister = NewResourceClient(w.client, in.Kind, in.Query)
	if in.IsCustomResource() {
		l = &optional{
			client:   DynamicClient(w.client),
			kind:     in.GroupVersionResource(in.Versions[0]),
			versions: in.Versions,
			query:    in.Query,
			recheck:  w.recheck,
		}
	}

	// An API server that has just started refuses everything for a moment. That must withdraw and open no route.
	p := &permitted{lister: l, resource: in.Resource, recheck: w.recheck, doubts: 3}
	if in.Query.Namespace != "" {
		p.resource += " in " + in.Query.Namespace
	}

	switch in.OnForbidden {
	case source.ForbiddenWait:
		return l
	case source.ForbiddenFailClosed:
		return refusable{l, s.substitute}
	case source.ForbiddenReport:
		p.report = s.report
	case source.ForbiddenReportIfInstalled:
		p.report = s.report
		p.absent = func() bool {
			versions, err := NewReader(w.client).served(in.Kind)
			return len(versions) == 0 && err == nil
		}
	}
	return p
}

// refusable is a lister that reports when the account may not list the objects.
type refusable struct {
	lister
	refused func(error)
}

func (r refusable) List(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
	all, err := r.lister.List(ctx, o)
	if apierrors.IsForbidden(err) {
		r.refused(err)
	}
	return all, err
}

// permitted lists objects that the account may lack the right to read, because its manifests are older than the
// program. Then there are none, and the rest is served all the same. What was read earlier stays in force.
type permitted struct {
	lister
	resource string
	recheck  time.Duration
	report   func(refused bool) // is called when that changes, before the list arrives; may be nil
	absent   func() bool        // the API lacks the kind, so a refusal hides nothing; may be nil
	doubts   int                // how often List asks again before it believes a refusal

	read, refused, reported bool
}

func (p *permitted) List(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
	all, err := p.lister.List(MarkOptional(ctx), o)
	if err == nil {
		p.granted()
	}
	if !apierrors.IsForbidden(err) || p.read {
		return all, err
	}

	hides := p.absent == nil || !p.absent()
	if hides && p.doubts > 0 {
		p.doubts--
		if err := wake.Sleep(ctx, p.recheck/5); err != nil {
			return all, err
		}
		return p.List(ctx, o)
	}

	p.refused = true
	p.setReported(hides)
	return &unstructured.UnstructuredList{}, nil
}

func (p *permitted) granted() {
	p.read, p.refused = true, false
	p.setReported(false)
}

func (p *permitted) setReported(refused bool) {
	if refused == p.reported {
		return
	}
	p.reported = refused
	if refused {
		klog.InfoS("the account may not read a kind that Gateways or BGP need; install the manifests of this release",
			"resource", p.resource)
	}
	if p.report != nil {
		p.report(refused)
	}
}

// Watch waits for a while if List was refused, and then makes the reflector list again.
func (p *permitted) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	if p.refused && o.SendInitialEvents == nil {
		_ = wake.Sleep(ctx, 6*p.recheck) // if ctx has ended, so does the reflector
		return nil, apierrors.NewResourceExpired("the account may have the right by now")
	}
	w, err := p.lister.Watch(MarkOptional(ctx), o)
	if err == nil {
		p.granted()
	}
	return w, err
}
