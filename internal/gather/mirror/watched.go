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

// store is the in-memory copy of one resource, in a namespace or cluster-wide. It does not use client-go's Reflector,
// because a Reflector hides its errors, and relists every few seconds if the account may not watch.
type store struct {
	scope           resourceScope
	api             kube.ResourceClient
	generation      *atomic.Uint64
	firstListDone   chan struct{} // closed once firstListErr is set
	firstListErr    error
	resourceVersion string // where the next watch starts

	mu             sync.Mutex // guards all below
	objects        source.MemoryReader
	watchForbidden bool  // the store then polls instead
	syncErr        error // non-nil while objects may be out of date
}

// trimManagedFields drops the managed fields of a pod, which are half of its size.
func trimManagedFields(o source.Object) source.Object {
	if pod, ok := o.(*corev1.Pod); ok {
		pod.ManagedFields = nil
	}
	return o
}

func (s *store) syncState() (polled bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.watchForbidden, s.syncErr
}

func (s *store) setSyncState(polled bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watchForbidden = polled
	s.syncErr = err
}

// forEachObject yields the objects that match a query. It does not hold the lock while yielding, so a slow caller does
// not delay the watch.
func (s *store) forEachObject(ctx context.Context, k source.Kind, q source.Query, yield func(source.Object)) error {
	var objects []source.Object
	s.mu.Lock()
	err := s.objects.Each(ctx, k, q, func(o source.Object) { objects = append(objects, o) })
	s.mu.Unlock()

	for _, o := range objects {
		yield(o)
	}
	return err
}

func (s *store) list(ctx context.Context) error {
	objects := source.MemoryReader{}
	version, err := s.api.Each(ctx, func(o source.Object) { objects.Put(trimManagedFields(o)) })
	if err != nil {
		return err
	}

	s.resourceVersion = version
	s.mu.Lock()
	defer s.mu.Unlock()
	s.objects = objects
	s.syncErr = nil
	s.generation.Add(1)
	return nil
}

// keepUpToDate watches for changes until ctx is canceled. After an error it lists again, because the API may have come
// back with different contents.
func (s *store) keepUpToDate(ctx context.Context) {
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		start := time.Now()
		err := s.watch(ctx)
		for err == nil && wake.Sleep(ctx, minBackoff) == nil { // the API server closes every watch after some time
			err = s.watch(ctx)
		}

		if time.Since(start) > maxBackoff {
			backoff = minBackoff
		}

		switch {
		case apierrors.IsForbidden(err):
			// The account may list but not watch, so poll at the longest interval.
			s.setSyncState(true, nil)
			backoff = maxBackoff
		case err != nil && !apierrors.IsResourceExpired(err) && !apierrors.IsGone(err) && !apierrors.IsNotFound(err):
			// The watch failed, so report the store as out of date. An expired resource version or a deleted CRD is no failure:
			// the list below recovers from both.
			s.setSyncState(false, fmt.Errorf("watch %s: %w", s.scope, err))
		}

		if !s.relistAfter(ctx, backoff) {
			return
		}
	}
}

// relistAfter waits for delay, and then lists until that succeeds. It returns false if ctx is canceled first.
func (s *store) relistAfter(ctx context.Context, delay time.Duration) bool {
	for wake.Sleep(ctx, delay) == nil {
		err := s.list(ctx)
		switch {
		case err == nil:
			return true
		case apierrors.IsNotFound(err): // the CRD was deleted
			s.clearObjects()
		default:
			s.setSyncState(false, fmt.Errorf("list %s: %w", s.scope, err))
		}
		delay = listRetryDelay
	}
	return false
}

func (s *store) clearObjects() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.objects) > 0 {
		s.generation.Add(1)
	}
	s.objects = source.MemoryReader{}
	s.syncErr = nil
}

func (s *store) watch(ctx context.Context) error {
	w, err := s.api.Watch(ctx, metav1.ListOptions{ResourceVersion: s.resourceVersion, AllowWatchBookmarks: true})
	if err != nil {
		return err
	}
	defer w.Stop()
	// Stop the watch when ctx is canceled, which ends the loop below. The deferred call unregisters that callback.
	defer context.AfterFunc(ctx, w.Stop)()

	s.setSyncState(false, nil)
	for event := range w.ResultChan() {
		o, ok := event.Object.(source.Object)
		if event.Type == watch.Error || !ok {
			return apierrors.FromObject(event.Object)
		}
		s.resourceVersion = o.GetResourceVersion()
		if event.Type != watch.Bookmark {
			s.applyEvent(event.Type, o)
		}
	}
	return nil
}

func (s *store) applyEvent(event watch.EventType, o source.Object) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if event == watch.Deleted {
		s.objects.Delete(o)
	} else {
		s.objects.Put(trimManagedFields(o))
	}
	s.generation.Add(1)
}
