package kube

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/tools/cache"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/sys/wake"
)

const (
	// maxReadsByName is the number of new references above which one list of the namespace is cheaper than a request each.
	maxReadsByName = 16
	// readRetryDelay is the pause after a failed read of a new reference.
	readRetryDelay = time.Second
)

// namespaceWatch follows any number of named objects with one watch of their namespace, and discards all other objects.
// So it has to read an object separately if the reference to it is newer than the watch's list.
type namespaceWatch struct {
	*watcher
	input      source.Input // its Query selects the namespace
	wakeReader wake.Signal

	// mu also orders the edits for the Builder, so that none is queued after its object was unfollowed.
	mu        sync.Mutex
	clock     int                      // counts the calls of follow and the lists, to order them
	listedAt  int                      // when the last list began; 0 before the first one
	followed  map[model.ObjectName]int // since when each object is followed
	unreadFor map[model.ObjectName]int // the objects that the reader must read, with the time of the request
}

func newNamespaceWatch(w *watcher, in source.Input, namespace string) *namespaceWatch {
	in.Query = source.Query{Namespace: namespace}
	return &namespaceWatch{
		watcher:    w,
		input:      in,
		wakeReader: wake.New(),
		followed:   map[model.ObjectName]int{},
		unreadFor:  map[model.ObjectName]int{},
	}
}

// run watches the namespace and reads new references until ctx is canceled.
func (n *namespaceWatch) run(ctx context.Context) {
	var reader sync.WaitGroup
	defer reader.Wait()
	reader.Go(func() { n.readNewReferences(ctx) })

	client := NewResourceClient(n.client, n.input.Kind, n.input.Query)
	closeAll := func(err error) { n.storeForbidden(n.followed, err) }
	lister := currentLister{lister: failClosedLister{lister: client, onForbidden: closeAll}, onList: n.beginList}
	n.newReflector(n.input, lister, n, newWatchBackoff()).RunWithContext(ctx)
}

func (n *namespaceWatch) follow(name model.ObjectName) {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.clock++
	n.followed[name] = n.clock
	if n.listedAt > 0 { // otherwise the first list covers the object
		n.requestRead(name)
	}
}

func (n *namespaceWatch) unfollow(name model.ObjectName) {
	n.mu.Lock()
	defer n.mu.Unlock()

	delete(n.followed, name)
	delete(n.unreadFor, name)
}

func (n *namespaceWatch) beginList() {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.clock++
	n.listedAt = n.clock
}

// requestRead makes the reader read an object, and discard the result of any earlier request. n.mu must be held.
func (n *namespaceWatch) requestRead(name model.ObjectName) {
	n.clock++
	n.unreadFor[name] = n.clock
	n.wakeReader.Notify()
}

// store queues an object, or a placeholder if obj is nil, provided that the object is followed. n.mu must be held.
func (n *namespaceWatch) store(name model.ObjectName, obj source.Converted) {
	if n.followed[name] == 0 {
		return
	}
	delete(n.unreadFor, name)

	var objects []source.Converted
	if obj != nil {
		objects = append(objects, obj)
	}
	n.queue.push(unthrottled, func(b *source.Batch) { n.input.StoreResponse(b, name, objects, nil) })
}

// storeForbidden queues a placeholder for each of the objects, because RBAC forbids reading them. Keeping the last
// version would hide every later change. objects is one of the maps that n.mu protects.
func (n *namespaceWatch) storeForbidden(objects map[model.ObjectName]int, readErr error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	for name := range objects {
		n.queue.push(unthrottled, func(b *source.Batch) { n.input.StoreResponse(b, name, nil, readErr) })
	}
}

// readNewReferences serves the requests of requestRead until ctx is canceled.
func (n *namespaceWatch) readNewReferences(ctx context.Context) {
	for {
		select {
		case <-n.wakeReader:
		case <-ctx.Done():
			return
		}

		n.mu.Lock()
		requests := maps.Clone(n.unreadFor)
		n.mu.Unlock()

		if err := n.readAll(ctx, requests); err != nil {
			if apierrors.IsForbidden(err) { // the watch still follows the other objects
				n.storeForbidden(n.unreadFor, err)
			}
			_ = wake.Sleep(ctx, readRetryDelay) // if ctx is canceled, the loop ends anyway
			n.wakeReader.Notify()
		}
	}
}

func (n *namespaceWatch) readAll(ctx context.Context, requests map[model.ObjectName]int) error {
	if len(requests) > maxReadsByName {
		return n.read(ctx, n.input.Query, requests)
	}

	for name, requestedAt := range requests {
		// Select the name as a field, because minato has the permission to list these objects, but not to get them.
		query := source.Query{Namespace: name.Namespace, Fields: "metadata.name=" + name.Name}
		if err := n.read(ctx, query, map[model.ObjectName]int{name: requestedAt}); err != nil {
			return err
		}
	}
	return nil
}

// read answers requests with the objects of a query. It skips those that the watch has answered in the meantime.
func (n *namespaceWatch) read(ctx context.Context, query source.Query, requests map[model.ObjectName]int) error {
	found := map[model.ObjectName]source.Converted{}
	_, err := NewResourceClient(n.client, n.input.Kind, query).Each(ctx, func(obj source.Object) {
		if name := model.NameOf(obj); requests[name] != 0 {
			found[name] = n.input.Convert(obj)
		}
	})
	if err != nil {
		return err
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	for name, requestedAt := range requests {
		if n.unreadFor[name] == requestedAt {
			n.store(name, found[name])
		}
	}
	return nil
}

// watchedObject is what a namespaceWatch keeps of an API object.
type watchedObject struct {
	name      model.ObjectName
	converted source.Converted // nil if the object was not followed when it arrived
}

// convert converts an API object if it is followed. The result of an earlier call is returned unchanged.
func (n *namespaceWatch) convert(item any) (watchedObject, error) {
	switch obj := item.(type) {
	case watchedObject:
		return obj, nil
	case source.Object:
		watched := watchedObject{name: model.NameOf(obj)}
		n.mu.Lock()
		isFollowed := n.followed[watched.name] != 0
		n.mu.Unlock()

		if isFollowed {
			watched.converted = n.input.Convert(obj)
		}
		return watched, nil
	}
	return watchedObject{}, fmt.Errorf("the API gave a %T", item)
}

// The following methods implement cache.ReflectorStore.

func (n *namespaceWatch) Add(item any) error { return n.Update(item) }

func (n *namespaceWatch) Update(item any) error {
	obj, err := n.convert(item)
	if obj.converted == nil {
		return err
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.store(obj.name, obj.converted)
	return nil
}

func (n *namespaceWatch) Delete(item any) error {
	obj, ok := item.(source.Object)
	if !ok {
		return fmt.Errorf("the API gave a %T", item)
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.store(model.NameOf(obj), nil)
	return nil
}

func (n *namespaceWatch) Replace(list []any, _ string) error {
	found := map[model.ObjectName]source.Converted{}
	for _, item := range list {
		obj, err := n.convert(item)
		if err != nil {
			return err
		}
		if obj.converted != nil {
			found[obj.name] = obj.converted
		}
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	for name, followedAt := range n.followed {
		if followedAt < n.listedAt {
			n.store(name, found[name])
		} else { // the list may be older than the object, or may have discarded it
			n.requestRead(name)
		}
	}
	return nil
}

func (n *namespaceWatch) Resync() error { return nil }

// Transformer makes the reflector discard the other objects of a streamed list as they arrive.
func (n *namespaceWatch) Transformer() cache.TransformFunc {
	return func(item any) (any, error) { return n.convert(item) }
}
