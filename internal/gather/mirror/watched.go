package mirror

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"

	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/sys/wake"
)

const (
	// After a failed watch, the delay before the next list doubles from minBackoff to maxBackoff. A failed list costs the
	// API little, so it is retried after listRetryDelay.
	minBackoff     = time.Second
	maxBackoff     = time.Minute
	listRetryDelay = 3 * time.Second
)

// store is the in-memory copy of the objects in one scope. It does not use client-go's Reflector, which hides its
// errors, and lists every few seconds if the account may not watch.
type store struct {
	scope           scope
	api             kube.ResourceClient
	generation      *atomic.Uint64
	listed          chan struct{} // closed after the first list, when firstErr is set
	firstErr        error
	resourceVersion string // where the next watch starts

	mu      sync.Mutex // guards all below
	objects source.MemoryReader
	polled  bool  // the account may not watch
	err     error // why the copy is out of date
}

// trimManagedFields drops the managed fields of a pod, which are half of its size.
func trimManagedFields(o source.Object) source.Object {
	if pod, ok := o.(*corev1.Pod); ok {
		pod.ManagedFields = nil
	}
	return o
}

func (c *store) state() (polled bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.polled, c.err
}

func (c *store) setState(polled bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.polled = polled
	c.err = err
}

// forEachObject yields the objects that match a query. It does not hold the lock while yielding, so a slow caller does
// not delay the watch.
func (c *store) forEachObject(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	var objects []source.Object
	c.mu.Lock()
	err := c.objects.Each(ctx, k, q, func(o source.Object) { objects = append(objects, o) })
	c.mu.Unlock()

	for _, o := range objects {
		yield(o)
	}
	return err
}

// list reads all objects from the API and replaces the contents of the store.
func (c *store) list(ctx context.Context) error {
	objects := source.MemoryReader{}
	version, err := c.api.Each(ctx, func(o source.Object) { objects.Put(trimManagedFields(o)) })
	if err != nil {
		return err
	}

	c.resourceVersion = version
	c.mu.Lock()
	defer c.mu.Unlock()
	c.objects = objects
	c.err = nil
	c.generation.Add(1)
	return nil
}

// keepUpToDate watches for changes until ctx is canceled. After an error it lists again, because the API may have come
// back with different contents.
func (c *store) keepUpToDate(ctx context.Context) {
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		start := time.Now()
		err := c.watch(ctx)
		for err == nil && wake.Sleep(ctx, minBackoff) == nil { // the API server closes every watch after some time
			err = c.watch(ctx)
		}

		if time.Since(start) > maxBackoff {
			backoff = minBackoff
		}

		switch {
		case apierrors.IsForbidden(err):
			c.setState(true, nil)
			backoff = maxBackoff
		case err != nil && !apierrors.IsResourceExpired(err) && !apierrors.IsGone(err) && !apierrors.IsNotFound(err):
			c.setState(false, fmt.Errorf("watch %s: %w", c.scope, err))
		}

		if !c.relistAfter(ctx, backoff) {
			return
		}
	}
}

// relistAfter waits for delay, and then lists until that succeeds. It returns false if ctx is canceled first.
func (c *store) relistAfter(ctx context.Context, delay time.Duration) bool {
	for wake.Sleep(ctx, delay) == nil {
		err := c.list(ctx)
		switch {
		case err == nil:
			return true
		case apierrors.IsNotFound(err): // the CRD was deleted
			c.clearObjects()
		default:
			c.setState(false, fmt.Errorf("list %s: %w", c.scope, err))
		}
		delay = listRetryDelay
	}
	return false
}

func (c *store) clearObjects() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.objects) > 0 {
		c.generation.Add(1)
	}
	c.objects = source.MemoryReader{}
	c.err = nil
}

// watch applies events to the store until the watch is closed or ctx is canceled.
func (c *store) watch(ctx context.Context) error {
	w, err := c.api.Watch(ctx, metav1.ListOptions{ResourceVersion: c.resourceVersion, AllowWatchBookmarks: true})
	if err != nil {
		return err
	}
	defer w.Stop()
	defer context.AfterFunc(ctx, w.Stop)()

	c.setState(false, nil)
	for event := range w.ResultChan() {
		o, ok := event.Object.(source.Object)
		if event.Type == watch.Error || !ok {
			return apierrors.FromObject(event.Object)
		}
		c.resourceVersion = o.GetResourceVersion()
		if event.Type != watch.Bookmark {
			c.applyEvent(event.Type, o)
		}
	}
	return nil
}

func (c *store) applyEvent(event watch.EventType, o source.Object) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if event == watch.Deleted {
		c.objects.Delete(o)
	} else {
		c.objects.Put(trimManagedFields(o))
	}
	c.generation.Add(1)
}
