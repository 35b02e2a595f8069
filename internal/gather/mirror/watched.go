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
	// After a failed watch, the pause before the next list doubles from minPause to maxPause. A list that fails costs
	// the API little, so it is repeated after retryPause.
	minPause   = time.Second
	maxPause   = time.Minute
	retryPause = 3 * time.Second
)

// watched is the copy of one scope. It does not use client-go's Reflector, which hides its errors, and lists every few
// seconds if the account may not watch.
type watched struct {
	scope    scope
	api      kube.ResourceClient
	changes  *atomic.Uint64
	listed   chan struct{} // closed after the first list, when firstErr is set
	firstErr error
	version  string // the resourceVersion of the copy

	mu      sync.Mutex // guards all below
	objects source.MemoryReader
	polled  bool  // the account may not watch
	err     error // why the copy is out of date
}

// trimmed drops the managed fields of a pod, which are half of its size.
func trimmed(o source.Object) source.Object {
	if pod, ok := o.(*corev1.Pod); ok {
		pod.ManagedFields = nil
	}
	return o
}

func (c *watched) state() (polled bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.polled, c.err
}

func (c *watched) setState(polled bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.polled = polled
	c.err = err
}

// each yields the objects of a query. It holds no lock meanwhile, so a slow reader does not delay the watch.
func (c *watched) each(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	var found []source.Object
	c.mu.Lock()
	err := c.objects.Each(ctx, k, q, func(o source.Object) { found = append(found, o) })
	c.mu.Unlock()
	for _, o := range found {
		yield(o)
	}
	return err
}

// list replaces the copy.
func (c *watched) list(ctx context.Context) error {
	all := source.MemoryReader{}
	version, err := c.api.Each(ctx, func(o source.Object) { all.Put(trimmed(o)) })
	if err != nil {
		return err
	}
	c.version = version
	c.mu.Lock()
	defer c.mu.Unlock()
	c.objects = all
	c.err = nil
	c.changes.Add(1)
	return nil
}

// follow keeps the copy current until ctx ends. After an error it lists again, because the API may have come back with
// other content.
func (c *watched) follow(ctx context.Context) {
	for pause := minPause; ; pause = min(2*pause, maxPause) {
		start := time.Now()
		err := c.watch(ctx)
		for err == nil && wake.Sleep(ctx, minPause) == nil { // the API ends every watch after some time
			err = c.watch(ctx)
		}

		if time.Since(start) > maxPause {
			pause = minPause
		}

		switch {
		case apierrors.IsForbidden(err):
			c.setState(true, nil)
			pause = maxPause
		case err != nil && !apierrors.IsResourceExpired(err) && !apierrors.IsGone(err) && !apierrors.IsNotFound(err):
			c.setState(false, fmt.Errorf("watch %s: %w", c.scope, err))
		}

		for wait := pause; ; wait = retryPause {
			if wake.Sleep(ctx, wait) != nil {
				return
			}
			if err = c.list(ctx); err == nil {
				break
			} else if apierrors.IsNotFound(err) { // its CRD was deleted
				c.empty()
				continue
			}
			c.setState(false, fmt.Errorf("list %s: %w", c.scope, err))
		}
	}
}

func (c *watched) empty() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.objects) > 0 {
		c.changes.Add(1)
	}
	c.objects = source.MemoryReader{}
	c.err = nil
}

// watch applies events until the watch or ctx ends.
func (c *watched) watch(ctx context.Context) error {
	w, err := c.api.Watch(ctx, metav1.ListOptions{ResourceVersion: c.version, AllowWatchBookmarks: true})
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
		c.version = o.GetResourceVersion()
		if event.Type != watch.Bookmark {
			c.apply(event.Type, o)
		}
	}
	return nil
}

func (c *watched) apply(event watch.EventType, o source.Object) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if event == watch.Deleted {
		c.objects.Delete(o)
	} else {
		c.objects.Put(trimmed(o))
	}
	c.changes.Add(1)
}
