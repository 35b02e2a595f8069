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

// reflectorStore is a cache.ReflectorStore that stores nothing. It converts every object on arrival and queues it as an edit.
type reflectorStore struct {
	queue     *editQueue
	input     source.Input
	name      model.ObjectName // of its only object, if the Input has Names
	goType    reflect.Type
	throttled bool        // see queue.push
	listed    atomic.Bool // at least once
}

func newReflectorStore(q *editQueue, in source.Input) *reflectorStore {
	return &reflectorStore{
		queue:     q,
		input:     in,
		goType:    reflect.TypeOf(in.NewObject()),
		throttled: in.IsOneOf(source.EndpointSliceKind),
	}
}

// convertObject takes an API object, or one that Transformer has converted.
func (s *reflectorStore) convertObject(obj any) (source.Converted, error) {
	if c, ok := obj.(source.Converted); ok {
		return c, nil
	}
	if reflect.TypeOf(obj) != s.goType {
		return nil, fmt.Errorf("the API gave a %T", obj)
	}
	o := obj.(source.Object)
	c := s.input.Convert(o)
	if c.Err() != nil && !c.IsUsable() && s.input.IsGatewayAPI() {
		klog.ErrorS(c.Err(), "an object of the Gateway API is ignored", "kind", s.input.Name, "name", klog.KObj(o))
	}
	return c, nil
}

func (s *reflectorStore) Add(obj any) error { return s.Update(obj) }

func (s *reflectorStore) Update(obj any) error {
	c, err := s.convertObject(obj)
	if err == nil {
		s.queue.push(s.throttled, func(b *source.Batch) { s.input.Store(b, c) })
	}
	return err
}

func (s *reflectorStore) Delete(obj any) error {
	if reflect.TypeOf(obj) != s.goType {
		return fmt.Errorf("the API gave a %T", obj)
	}
	if s.input.DiffRefs != nil {
		return s.Replace(nil, "")
	}
	name := model.NameOf(obj.(source.Object))
	s.queue.push(s.throttled, func(b *source.Batch) { s.input.Delete(b, name) })
	return nil
}

// Replace processes a complete list.
func (s *reflectorStore) Replace(list []any, _ string) (err error) {
	all := make([]source.Converted, len(list))
	for i, obj := range list {
		if all[i], err = s.convertObject(obj); err != nil {
			return err
		}
	}
	s.listed.Store(true)
	s.queue.push(false, func(b *source.Batch) { s.input.StoreResponse(b, s.name, all, nil) })
	return nil
}

func (s *reflectorStore) Resync() error { return nil }

// Transformer makes a Reflector convert the objects of a streamed list one by one. So they are never all in memory at
// the same time.
func (s *reflectorStore) Transformer() cache.TransformFunc {
	return func(obj any) (any, error) { return s.convertObject(obj) }
}

// storePlaceholder carries out source.ForbiddenFailClosed.
func (s *reflectorStore) storePlaceholder(readErr error) {
	if !s.listed.Load() {
		s.queue.push(false, func(b *source.Batch) { s.input.StoreResponse(b, s.name, nil, readErr) })
	}
}

// reportForbidden carries out source.ForbiddenReport.
func (s *reflectorStore) reportForbidden(forbidden bool) {
	s.queue.push(false, func(b *source.Batch) { s.input.SetForbidden(b, forbidden) })
}

// editQueue collects edits. Those that arrive while a batch is being processed form the next batch.
type editQueue struct {
	wake, wakeThrottled wake.Signal
	throttleGate        chan struct{} // full while patient edits must wait to be added

	mu    sync.Mutex
	edits []func(*source.Batch)
}

// In a large cluster, endpoints may change all the time, and a batch of many changes costs little more than one change.
// So after a thousand batches in a row, patient edits wait for the next half second. Waking up for each of them would
// cost as much again, so their events stay unread until shortly before, unless there are very many.
const (
	throttledBatchRate  = 2 // a second
	throttledBatchBurst = 1000
	readWindow          = 20 * time.Millisecond
	minLargeBatch       = 200 // in a batch; fewer are read in a part of readWindow
)

func newEditQueue() *editQueue {
	return &editQueue{wake: wake.New(), wakeThrottled: wake.New(), throttleGate: make(chan struct{}, 1)}
}

// push adds an edit. A patient one may wait until its turn.
func (q *editQueue) push(patient bool, edit func(*source.Batch)) {
	signal := q.wake
	if patient {
		signal = q.wakeThrottled
		q.throttleGate <- struct{}{}
		defer func() { <-q.throttleGate }()
	}
	q.mu.Lock()
	q.edits = append(q.edits, edit)
	q.mu.Unlock()
	signal.Notify()
}

func (q *editQueue) drain() []func(*source.Batch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	edits := q.edits
	q.edits = nil
	return edits
}

// applyEdits passes the queued edits to b, in order, until ctx ends.
func (q *editQueue) applyEdits(ctx context.Context, b *source.Builder) {
	limit := rate.NewLimiter(throttledBatchRate, throttledBatchBurst)
	for last := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-q.wake:
		case <-q.wakeThrottled:
			turn := limit.Reserve()
			if !q.waitForBatch(ctx, turn.Delay(), last < minLargeBatch) {
				turn.Cancel() // or these turns would add up to minutes
			}
		}

		edits := q.drain()
		last = len(edits)
		b.Update(func(batch *source.Batch) {
			for _, edit := range edits {
				edit(batch)
			}
		})
	}
}

// waitForBatch lets patient edits come together. It returns false if it ends early, because another edit has come or ctx has
// ended. If unread is set, further patient edits are added only at the end.
func (q *editQueue) waitForBatch(ctx context.Context, d time.Duration, unread bool) (whole bool) {
	if unread && d > readWindow {
		q.throttleGate <- struct{}{}
		whole = q.sleepUnlessWoken(ctx, d-readWindow)
		<-q.throttleGate
		if !whole {
			return false
		}
		d = readWindow
	}
	return q.sleepUnlessWoken(ctx, d)
}

// sleepUnlessWoken waits for a time. It returns false if it ends early, like rest.
func (q *editQueue) sleepUnlessWoken(ctx context.Context, d time.Duration) (whole bool) {
	select {
	case <-ctx.Done():
		return false
	case <-q.wake:
		return false
	case <-time.After(d):
		return true
	}
}
