package kube

import (
	"context"
	"fmt"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"k8s.io/client-go/tools/cache"
	"k8s.io/klog/v2"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/sys/wake"
)

// reflectorStore is a cache.ReflectorStore that retains no objects. It converts each object as it arrives, and queues
// the result as an edit for the Builder.
type reflectorStore struct {
	queue       *editQueue
	input       source.Input
	watchedName model.ObjectName // the watched object, if the Input's objects are requested by name
	goType      reflect.Type
	isThrottled bool        // edits are applied in rate-limited batches
	hasListed   atomic.Bool // a list has been received at least once
}

func newReflectorStore(queue *editQueue, in source.Input) *reflectorStore {
	return &reflectorStore{
		queue:       queue,
		input:       in,
		goType:      reflect.TypeOf(in.NewObject()),
		isThrottled: in.IsOneOf(source.EndpointSliceKind),
	}
}

// convertObject converts an API object. An object that Transformer has already converted is returned unchanged.
func (s *reflectorStore) convertObject(obj any) (source.Converted, error) {
	if converted, ok := obj.(source.Converted); ok {
		return converted, nil
	}
	if reflect.TypeOf(obj) != s.goType {
		return nil, fmt.Errorf("the API gave a %T", obj)
	}

	apiObj := obj.(source.Object)
	converted := s.input.Convert(apiObj)
	if err := converted.Err(); err != nil && !converted.IsUsable() && s.input.IsGatewayAPI() {
		klog.ErrorS(err, "an object of the Gateway API is ignored", "kind", s.input.Name, "name", klog.KObj(apiObj))
	}
	return converted, nil
}

func (s *reflectorStore) Add(obj any) error { return s.Update(obj) }

func (s *reflectorStore) Update(obj any) error {
	converted, err := s.convertObject(obj)
	if err != nil {
		return err
	}
	s.queue.push(s.isThrottled, func(b *source.Batch) { s.input.Store(b, converted) })
	return nil
}

func (s *reflectorStore) Delete(obj any) error {
	if reflect.TypeOf(obj) != s.goType {
		return fmt.Errorf("the API gave a %T", obj)
	}
	if s.input.DiffRefs != nil { // for a referenced object, an empty list stores a "missing" placeholder
		return s.Replace(nil, "")
	}

	name := model.NameOf(obj.(source.Object))
	s.queue.push(s.isThrottled, func(b *source.Batch) { s.input.Delete(b, name) })
	return nil
}

// Replace converts and queues a complete list.
func (s *reflectorStore) Replace(list []any, _ string) error {
	objects := make([]source.Converted, len(list))
	for i, obj := range list {
		converted, err := s.convertObject(obj)
		if err != nil {
			return err
		}
		objects[i] = converted
	}

	s.hasListed.Store(true)
	s.queue.push(unthrottled, func(b *source.Batch) { s.input.StoreResponse(b, s.watchedName, objects, nil) })
	return nil
}

func (s *reflectorStore) Resync() error { return nil }

// Transformer makes the reflector convert the objects of a streamed list as they arrive, so that the API objects are
// never all in memory at once.
func (s *reflectorStore) Transformer() cache.TransformFunc {
	return func(obj any) (any, error) { return s.convertObject(obj) }
}

// storePlaceholder queues a placeholder for objects that RBAC forbids reading (see source.ForbiddenFailClosed). It does
// nothing if the objects were read before, so those stay in use.
func (s *reflectorStore) storePlaceholder(readErr error) {
	if !s.hasListed.Load() {
		s.queue.push(unthrottled, func(b *source.Batch) { s.input.StoreResponse(b, s.watchedName, nil, readErr) })
	}
}

// reportForbidden implements source.ForbiddenReport. It tells the Builder whether the list is forbidden.
func (s *reflectorStore) reportForbidden(forbidden bool) {
	s.queue.push(unthrottled, func(b *source.Batch) { s.input.SetForbidden(b, forbidden) })
}

// editQueue collects edits for a Builder. Edits that arrive while one batch is being applied form the next batch.
//
// In a large cluster, endpoints may change constantly, and a batch of many changes costs little more than a single
// change. Edits to endpoints are therefore throttled: after an initial burst, they are applied twice a second.
//
// Waking the watch's goroutine for every event would double the CPU cost. The queue therefore blocks the watch until
// shortly before the next batch, when it reads all pending events at once. After a large batch the watch is not
// blocked, because it could not read that many events in time.
type editQueue struct {
	wakeUnthrottled, wakeThrottled wake.Signal
	throttleGate                   chan struct{} // a semaphore; while it is held, pushing a throttled edit blocks

	mu    sync.Mutex
	edits []func(*source.Batch)
}

const (
	// throttledBatchRate and throttledBatchBurst limit the batches of throttled edits. The rate is per second.
	throttledBatchRate  = 2
	throttledBatchBurst = 1000
	// pendingEventsReadTime is how long before the next batch the EndpointSlice watch is unblocked to read its events.
	pendingEventsReadTime = 20 * time.Millisecond
	// minLargeBatch is the number of edits that is too many to read in pendingEventsReadTime. After a batch of this size,
	// the watch is not blocked.
	minLargeBatch = 200
)

// unthrottled is the argument to editQueue.push for an edit that must be applied without delay.
const unthrottled = false

func newEditQueue() *editQueue {
	return &editQueue{wakeUnthrottled: wake.New(), wakeThrottled: wake.New(), throttleGate: make(chan struct{}, 1)}
}

// push queues an edit. For a throttled edit, it may block until shortly before the next batch.
func (q *editQueue) push(throttled bool, edit func(*source.Batch)) {
	signal := q.wakeUnthrottled
	if throttled {
		signal = q.wakeThrottled
		// Block while waitForBatch holds the gate.
		q.throttleGate <- struct{}{}
		defer func() { <-q.throttleGate }()
	}

	q.mu.Lock()
	q.edits = append(q.edits, edit)
	q.mu.Unlock()

	signal.Notify()
}

// drain removes and returns all queued edits.
func (q *editQueue) drain() []func(*source.Batch) {
	q.mu.Lock()
	defer q.mu.Unlock()

	edits := q.edits
	q.edits = nil
	return edits
}

// applyEdits applies the queued edits to b, in order and in batches, until ctx is canceled.
func (q *editQueue) applyEdits(ctx context.Context, b *source.Builder) {
	limiter := rate.NewLimiter(throttledBatchRate, throttledBatchBurst)
	var lastBatchSize int

	for {
		select {
		case <-ctx.Done():
			return
		case <-q.wakeUnthrottled:
		case <-q.wakeThrottled:
			// Wait until the rate limit allows the next batch. Block the watch meanwhile, unless the last batch was large.
			reservation := limiter.Reserve()
			blockWatch := lastBatchSize < minLargeBatch
			completed := q.waitForBatch(ctx, reservation.Delay(), blockWatch)
			if !completed {
				reservation.Cancel() // return the token, or unused ones would add up to minutes of delay
			}
		}

		edits := q.drain()
		lastBatchSize = len(edits)
		b.Update(func(batch *source.Batch) {
			for _, edit := range edits {
				edit(batch)
			}
		})
	}
}

// waitForBatch waits for delay, so that throttled edits can accumulate. If blockWatch is true, it blocks their senders
// until shortly before the delay ends. It returns false early if an unthrottled edit arrives or ctx is canceled.
func (q *editQueue) waitForBatch(ctx context.Context, delay time.Duration, blockWatch bool) (completed bool) {
	if blockWatch && delay > pendingEventsReadTime {
		q.throttleGate <- struct{}{}
		completed = q.sleepUnlessWoken(ctx, delay-pendingEventsReadTime)
		<-q.throttleGate

		if !completed {
			return false
		}
		delay = pendingEventsReadTime
	}
	return q.sleepUnlessWoken(ctx, delay)
}

// sleepUnlessWoken sleeps for delay. It returns false early if an unthrottled edit arrives or ctx is canceled.
func (q *editQueue) sleepUnlessWoken(ctx context.Context, delay time.Duration) (completed bool) {
	select {
	case <-ctx.Done():
		return false
	case <-q.wakeUnthrottled:
		return false
	case <-time.After(delay):
		return true
	}
}
