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

// store is a cache.ReflectorStore that stores nothing. It converts every object on arrival and queues it as an edit.
type store struct {
	queue   *queue
	input   source.Input
	name    model.ObjectName // of its only object, if the Input has Names
	goType  reflect.Type
	patient bool        // see queue.push
	listed  atomic.Bool // at least once
}

func newStore(q *queue, in source.Input) *store {
	return &store{
		queue:   q,
		input:   in,
		goType:  reflect.TypeOf(in.NewObject()),
		patient: in.IsOneOf(source.EndpointSliceKind),
	}
}

// convert takes an API object, or one that Transformer has converted.
func (s *store) convert(obj any) (source.Converted, error) {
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

func (s *store) Add(obj any) error { return s.Update(obj) }

func (s *store) Update(obj any) error {
	c, err := s.convert(obj)
	if err == nil {
		s.queue.push(s.patient, func(b *source.Batch) { s.input.Store(b, c) })
	}
	return err
}

func (s *store) Delete(obj any) error {
	if reflect.TypeOf(obj) != s.goType {
		return fmt.Errorf("the API gave a %T", obj)
	}
	if s.input.DiffRefs != nil {
		return s.Replace(nil, "")
	}
	name := model.NameOf(obj.(source.Object))
	s.queue.push(s.patient, func(b *source.Batch) { s.input.Delete(b, name) })
	return nil
}

// Replace processes a complete list.
func (s *store) Replace(list []any, _ string) (err error) {
	all := make([]source.Converted, len(list))
	for i, obj := range list {
		if all[i], err = s.convert(obj); err != nil {
			return err
		}
	}
	s.listed.Store(true)
	s.queue.push(false, func(b *source.Batch) { s.input.StoreResponse(b, s.name, all, nil) })
	return nil
}

func (s *store) Resync() error { return nil }

// Transformer makes a Reflector convert the objects of a streamed list one by one. So they are never all in memory at
// the same time.
func (s *store) Transformer() cache.TransformFunc {
	return func(obj any) (any, error) { return s.convert(obj) }
}

// substitute carries out source.ForbiddenFailClosed.
func (s *store) substitute(refused error) {
	if !s.listed.Load() {
		s.queue.push(false, func(b *source.Batch) { s.input.StoreResponse(b, s.name, nil, refused) })
	}
}

// report carries out source.ForbiddenReport.
func (s *store) report(refused bool) {
	s.queue.push(false, func(b *source.Batch) { s.input.SetForbidden(b, refused) })
}

// queue collects edits. Those that arrive while a batch is being processed form the next batch.
type queue struct {
	wake, wakePatient wake.Signal
	reading           chan struct{} // full while patient edits must wait to be added

	mu    sync.Mutex
	edits []func(*source.Batch)
}

// In a large cluster, endpoints may change all the time, and a batch of many changes costs little more than one change.
// So after a thousand batches in a row, patient edits wait for the next half second. Waking up for each of them would
// cost as much again, so their events stay unread until shortly before, unless there are very many.
const (
	patientBatches = 2 // a second
	patientBurst   = 1000
	readingTime    = 20 * time.Millisecond
	manyEdits      = 200 // in a batch; fewer are read in a part of readingTime
)

func newQueue() *queue {
	return &queue{wake: wake.New(), wakePatient: wake.New(), reading: make(chan struct{}, 1)}
}

// push adds an edit. A patient one may wait until its turn.
func (q *queue) push(patient bool, edit func(*source.Batch)) {
	signal := q.wake
	if patient {
		signal = q.wakePatient
		q.reading <- struct{}{}
		defer func() { <-q.reading }()
	}
	q.mu.Lock()
	q.edits = append(q.edits, edit)
	q.mu.Unlock()
	signal.Notify()
}

func (q *queue) drain() []func(*source.Batch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	edits := q.edits
	q.edits = nil
	return edits
}

// feed passes the queued edits to b, in order, until ctx ends.
func (q *queue) feed(ctx context.Context, b *source.Builder) {
	limit := rate.NewLimiter(patientBatches, patientBurst)
	for last := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-q.wake:
		case <-q.wakePatient:
			turn := limit.Reserve()
			if !q.rest(ctx, turn.Delay(), last < manyEdits) {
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

// rest lets patient edits come together. It returns false if it ends early, because another edit has come or ctx has
// ended. If unread is set, further patient edits are added only at the end.
func (q *queue) rest(ctx context.Context, d time.Duration, unread bool) (whole bool) {
	if unread && d > readingTime {
		q.reading <- struct{}{}
		whole = q.pause(ctx, d-readingTime)
		<-q.reading
		if !whole {
			return false
		}
		d = readingTime
	}
	return q.pause(ctx, d)
}

// pause waits for a time. It returns false if it ends early, like rest.
func (q *queue) pause(ctx context.Context, d time.Duration) (whole bool) {
	select {
	case <-ctx.Done():
		return false
	case <-q.wake:
		return false
	case <-time.After(d):
		return true
	}
}
