package kube

import (
	"context"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/klog/v2"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/gateway"
	"minato/internal/sys/wake"
)

// gatewayAPI watches the kinds of the Gateway API that the API has, now or later. Without a client, there are none.
func (w *watcher) gatewayAPI(b *source.Builder, client dynamic.Interface, recheck time.Duration) {
	if client == nil {
		return
	}
	b.Update(func(b *source.Batch) { b.GatewayAPI.Await() })
	w.needCAs = true
	for _, k := range gateway.AllKinds() {
		l := &optional{client: client, kind: k.In(k.Versions[0]), versions: k.Versions, recheck: recheck}
		p := &permitted[*unstructured.UnstructuredList]{lister: l, empty: &unstructured.UnstructuredList{},
			resource: k.Resource, recheck: recheck}
		objects := func(b *source.Batch) *source.Objects[*gateway.Object] { return b.GatewayAPI[k.Name] }
		if k.Group != model.GatewayGroup {
			// An API server that has just started can refuse everything for a moment, which must open no route.
			p.report, p.doubts = reportRefusal(w.queue, objects), 3
			p.absent = func() bool { return lacks(w.client, k) }
		}
		follow(w, p, readGatewayObject, objects)
	}
}

// lacks reports whether the API surely lacks a kind.
func lacks(client kubernetes.Interface, k gateway.Kind) bool {
	version, err := ServedVersion(client, k)
	return version == "" && err == nil
}

// ServedVersion returns the best version in which the API has a kind; empty if it has none. Every account may ask.
func ServedVersion(client kubernetes.Interface, k gateway.Kind) (string, error) {
	for _, version := range k.Versions {
		switch all, err := client.Discovery().ServerResourcesForGroupVersion(k.In(version).GroupVersion().String()); {
		case apierrors.IsNotFound(err):
		case err != nil:
			return "", err
		case slices.ContainsFunc(all.APIResources, func(r metav1.APIResource) bool { return r.Name == k.Resource }):
			return version, nil
		}
	}
	return "", nil
}

// readGatewayObject ignores an object that does not fit the types. It comes from a definition that is not upstream's.
func readGatewayObject(u *unstructured.Unstructured) (*gateway.Object, bool) {
	o, err := source.ReadGateway(u)
	if err != nil {
		klog.ErrorS(err, "an object of the Gateway API is ignored", "kind", u.GetKind(), "name", klog.KObj(u))
	}
	return o, err == nil
}

// permitted lists objects that the account may lack the right to read, because its manifests are older than the
// program. Then there are none, and the rest is served all the same. What was read earlier stays in force.
type permitted[L runtime.Object] struct {
	lister[L]
	empty    L
	resource string
	recheck  time.Duration
	report   func(refused bool) // is called when that changes, before the list arrives; may be nil
	absent   func() bool        // the API lacks the kind, so a refusal hides nothing; may be nil
	doubts   int                // how often List asks again before it believes a refusal

	read, refused, reported bool
}

func (p *permitted[L]) List(ctx context.Context, o metav1.ListOptions) (L, error) {
	all, err := p.lister.List(AsOptional(ctx), o)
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
	return p.empty, nil
}

func (p *permitted[L]) granted() {
	p.read, p.refused = true, false
	p.setReported(false)
}

func (p *permitted[L]) setReported(refused bool) {
	if refused == p.reported {
		return
	}
	if p.reported = refused; refused {
		klog.InfoS("the account may not read a kind that Gateways or BGP need; install the manifests of this release",
			"resource", p.resource)
	}
	if p.report != nil {
		p.report(refused)
	}
}

// Watch waits for a while if List was refused, and then makes the reflector list again.
func (p *permitted[L]) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	if p.refused && o.SendInitialEvents == nil {
		_ = wake.Sleep(ctx, 6*p.recheck) // if ctx has ended, so does the reflector
		return nil, apierrors.NewResourceExpired("the account may have the right by now")
	}
	w, err := p.lister.Watch(AsOptional(ctx), o)
	if err == nil {
		p.granted()
	}
	return w, err
}
