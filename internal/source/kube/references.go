package kube

import (
	"context"
	"errors"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"

	"minato/internal/model"
	"minato/internal/source"
)

// maxWatchesByName is how many objects of one Input and namespace get a watch of their own. Such a watch spares minato
// all the objects that nothing refers to, but costs about 0.5 MB with its share of the API server. Above the limit, one
// namespaceWatch replaces them all.
const maxWatchesByName = 8

// errReadTimeout is the problem of a referenced object that has not been read within watcher.recheckInterval.
var errReadTimeout = errors.New("the API has not answered minato's request for it")

// references follows the objects of one Input that the snapshots refer to, such as password Secrets.
type references struct {
	*watcher
	input       source.Input
	byNamespace map[string]*namespaceRefs
	running     sync.WaitGroup
}

// namespaceRefs holds the referenced objects of one namespace.
type namespaceRefs struct {
	byName     map[string]*reference
	shared     *namespaceWatch // nil while each object has a watch of its own
	stopShared context.CancelFunc
}

// reference counts the references to one object.
type reference struct {
	name      model.ObjectName
	count     int
	stopWatch context.CancelFunc // nil if the object has never had a watch of its own
	deadline  time.Time          // for the first read; zero during the initial sync
}

// watchReferenced watches each object of an Input for as long as the snapshots refer to it, until ctx is canceled.
func (w *watcher) watchReferenced(ctx context.Context, b *source.Builder, in source.Input) {
	changed, cancel := b.Subscribe()
	defer cancel()

	r := &references{watcher: w, input: in, byNamespace: map[string]*namespaceRefs{}}
	defer r.running.Wait()
	for _, name := range in.StaticRefs {
		r.add(ctx, name)
	}

	var recent []*reference // ordered by deadline
	last := model.EmptySnapshot()
	for {
		next := b.Current()
		added, removed := in.DiffRefs(last, next)
		// Add before removing, so that a watch is not restarted when one reference replaces another.
		for _, name := range added {
			if ref := r.add(ctx, name); ref.count == 1 && next.IngressesSynced && next.GatewayAPI.Synced {
				ref.deadline = time.Now().Add(w.recheckInterval)
				recent = append(recent, ref)
			}
		}
		for _, name := range removed {
			r.remove(name)
		}
		last = next

		var expired <-chan time.Time
		recent = r.expire(recent)
		if len(recent) > 0 {
			expired = time.After(time.Until(recent[0].deadline))
		}

		select {
		case <-changed:
		case <-expired:
		case <-ctx.Done():
			return
		}
	}
}

// add counts a reference, and starts to follow its object if it is the first one.
func (r *references) add(ctx context.Context, name model.ObjectName) *reference {
	namespace := r.byNamespace[name.Namespace]
	if namespace == nil {
		namespace = &namespaceRefs{byName: map[string]*reference{}}
		r.byNamespace[name.Namespace] = namespace
	}
	if ref := namespace.byName[name.Name]; ref != nil {
		ref.count++
		return ref
	}

	ref := &reference{name: name, count: 1}
	namespace.byName[name.Name] = ref
	switch {
	case namespace.shared != nil:
		namespace.shared.follow(name)
	case len(namespace.byName) > maxWatchesByName:
		r.shareWatch(ctx, name.Namespace)
	default:
		watchCtx, stop := context.WithCancel(ctx)
		ref.stopWatch = stop
		r.running.Go(func() { r.watchByName(watchCtx, r.input, name) })
	}
	return ref
}

// shareWatch replaces the watches of single objects in a namespace with one namespaceWatch.
func (r *references) shareWatch(ctx context.Context, name string) {
	namespace := r.byNamespace[name]
	shared := newNamespaceWatch(r.watcher, r.input, name)
	for _, ref := range namespace.byName {
		if ref.stopWatch != nil {
			ref.stopWatch()
		}
		shared.follow(ref.name)
	}

	watchCtx, stop := context.WithCancel(ctx)
	namespace.shared = shared
	namespace.stopShared = stop
	r.running.Go(func() { shared.run(watchCtx) })
}

// remove drops a reference. With the last one, it also drops the object.
func (r *references) remove(name model.ObjectName) {
	namespace := r.byNamespace[name.Namespace]
	ref := namespace.byName[name.Name]
	ref.count--
	if ref.count > 0 {
		return
	}

	delete(namespace.byName, name.Name)
	if namespace.shared != nil {
		namespace.shared.unfollow(name)
	} else {
		ref.stopWatch()
	}
	r.queue.push(unthrottled, func(batch *source.Batch) { r.input.Delete(batch, name) })

	if len(namespace.byName) == 0 {
		delete(r.byNamespace, name.Namespace)
		if namespace.shared != nil {
			namespace.stopShared()
		}
	}
}

// expire stores a placeholder for each object that is still unread at its deadline, and returns the later references.
// An Ingress or route keeps its last version while it waits for an object, and that must not last.
func (r *references) expire(recent []*reference) []*reference {
	for len(recent) > 0 && !time.Now().Before(recent[0].deadline) {
		if ref := recent[0]; ref.count > 0 {
			r.queue.push(unthrottled, func(b *source.Batch) { r.input.StoreUnreadable(b, ref.name, errReadTimeout) })
		}
		recent = recent[1:]
	}
	return recent
}

// watchByName watches one object of an Input until ctx is canceled.
func (w *watcher) watchByName(ctx context.Context, in source.Input, name model.ObjectName) {
	in.Query = source.QueryByName(name)
	in.Converter = cancelableConverter{Converter: in.Converter, ctx: ctx}
	store := newReflectorStore(w.queue, in)
	store.watchedName = name

	// There may be thousands of these watches, so they keep the longer default backoff of client-go.
	w.newReflector(in, currentLister{lister: w.listerFor(store)}, store, nil).RunWithContext(ctx)
}

// currentLister lists the latest state, instead of whatever the API server has in its cache. An object that was created
// just before the reference to it could otherwise seem to be missing.
type currentLister struct {
	lister
	onList func() // optional; called before a list begins
}

func (l currentLister) List(ctx context.Context, opts metav1.ListOptions) (runtime.Object, error) {
	if opts.Continue == "" {
		l.beginList(&opts)
	}
	return l.lister.List(ctx, opts)
}

func (l currentLister) Watch(ctx context.Context, opts metav1.ListOptions) (watch.Interface, error) {
	if opts.SendInitialEvents != nil { // a streamed list
		l.beginList(&opts)
	}
	return l.lister.Watch(ctx, opts)
}

func (l currentLister) beginList(opts *metav1.ListOptions) {
	opts.ResourceVersion = ""
	if l.onList != nil {
		l.onList()
	}
}

// cancelableConverter stores nothing once its watch is canceled. A late event would otherwise restore an object that
// nothing watches any longer, and the next reference would briefly get its outdated passwords or allowlist.
type cancelableConverter struct {
	source.Converter
	ctx context.Context
}

func (c cancelableConverter) Store(b *source.Batch, obj source.Converted) {
	if c.ctx.Err() == nil {
		c.Converter.Store(b, obj)
	}
}

func (c cancelableConverter) StoreResponse(
	b *source.Batch, name model.ObjectName, objects []source.Converted, readErr error,
) {
	if c.ctx.Err() == nil {
		c.Converter.StoreResponse(b, name, objects, readErr)
	}
}
