// Package watchhistory frees old events in upstream's watch cache. The cache grows its ring of events in a burst, and
// shrinks it only when later events have filled it. So a cluster that becomes quiet keeps the objects of its largest
// burst for ever. The cache also has no limit in bytes.
//
// Upstream has no method for this, and a new cache would end all watches. So the package changes private fields, under
// upstream's lock. New checks their names and types.
package watchhistory

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strconv"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/storage/cacher"
)

// sizeCheckDelay is the wait between a change and the size check. It lets the watch cache store the event, and lets one
// check cover a burst of changes.
const sizeCheckDelay = 100 * time.Millisecond

// History is the ring buffer in which one watch cache keeps its past events. Only one goroutine may trim it.
type History struct {
	cacher *cacher.Cacher

	// These fields point to private fields of upstream's watchCache. Events are numbered from start to end-1, and event i
	// is stored at ring[i%capacity].
	lock                              *sync.RWMutex
	ring                              reflect.Value
	capacity, minCapacity, start, end *int
	hasRemovedEvents                  *bool
	freshDuration                     *time.Duration // how long upstream promises to keep an event

	firstMeasuredIndex int   // the number of the event whose size is eventSizes[0]
	eventSizes         []int // in bytes
	totalBytes         int   // the sum of eventSizes
}

// New returns the history of a watch cache. It fails if a Kubernetes upgrade has changed the private fields that it
// uses.
func New(c *cacher.Cacher) (*History, error) {
	cache := derefField(reflect.ValueOf(c).Elem(), "watchCache")
	history := derefField(cache, "history")
	ring := history.FieldByName("cache")
	if ring.Kind() != reflect.Slice || !pointsToStruct(reflect.Zero(ring.Type().Elem())) {
		return nil, errors.New("upstream's Cacher has no ring of events at watchCache.history.cache")
	}

	// reflect refuses to set a private field, so create a settable value from the field's address.
	h := &History{cacher: c, ring: reflect.NewAt(ring.Type(), ring.Addr().UnsafePointer()).Elem()}
	event := reflect.New(ring.Type().Elem().Elem()).Elem()
	return h, errors.Join(
		bindField(cache, "RWMutex", &h.lock),
		bindField(history, "capacity", &h.capacity),
		bindField(history, "lowerBoundCapacity", &h.minCapacity),
		bindField(history, "startIndex", &h.start),
		bindField(history, "endIndex", &h.end),
		bindField(history, "removedEventSinceRelist", &h.hasRemovedEvents),
		bindField(history, "eventFreshDuration", &h.freshDuration),
		// Only check that events have these fields. They are read by name later.
		bindField(event, "Object", new(*runtime.Object)),
		bindField(event, "PrevObject", new(*runtime.Object)),
		bindField(event, "RecordTime", new(*time.Time)),
		bindField(event, "ResourceVersion", new(*uint64)),
	)
}

// derefField returns the struct that the named field points to. If there is none, it returns an empty struct.
func derefField(of reflect.Value, name string) reflect.Value {
	if field := of.FieldByName(name); pointsToStruct(field) && !field.IsNil() {
		return field.Elem()
	}
	return reflect.ValueOf(struct{}{})
}

func pointsToStruct(v reflect.Value) bool {
	return v.Kind() == reflect.Pointer && v.Type().Elem().Kind() == reflect.Struct
}

// bindField sets pointer to the address of a field.
func bindField[T any](of reflect.Value, name string, pointer **T) error {
	field := of.FieldByName(name)
	if !field.IsValid() || field.Type() != reflect.TypeFor[T]() {
		return fmt.Errorf("upstream's %s has no field %s of type %s", of.Type(), name, reflect.TypeFor[T]())
	}
	*pointer = (*T)(field.Addr().UnsafePointer())
	return nil
}

// Run trims the history until ctx ends: by age every minute, and by size soon after each change.
func (h *History) Run(ctx context.Context, changed <-chan struct{}) {
	tick := time.NewTicker(time.Minute)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			h.expire(now)
			h.Trim(now)
		case <-changed:
			time.Sleep(sizeCheckDelay)
		}
		h.limitSize()
	}
}

// Trim shrinks the ring buffer by upstream's own rule: it halves the capacity while the events younger than
// freshDuration fill less than a quarter of it. Open watches continue. A new watch that needs a dropped event gets a
// "too old resource version" error.
func (h *History) Trim(now time.Time) {
	h.lock.Lock()
	defer h.lock.Unlock()

	capacity := *h.capacity
	for capacity > *h.minCapacity && !h.isFresh(*h.end-capacity/4, now) {
		capacity = max(capacity/2, *h.minCapacity)
	}

	if capacity == *h.capacity {
		return
	}

	// Drop the events that no longer fit, and copy the others to their positions in the smaller ring.
	h.dropBefore(*h.end - capacity)
	ring := reflect.MakeSlice(h.ring.Type(), capacity, capacity)
	for i := *h.start; i < *h.end; i++ {
		ring.Index(i % capacity).Set(h.event(i))
	}

	h.ring.Set(ring)
	*h.capacity = capacity
}

// dropBefore frees the events with an index below start. The event at start must exist. The caller holds the lock.
func (h *History) dropBefore(start int) {
	if start <= *h.start {
		return
	}
	for ; *h.start < start; *h.start++ {
		h.event(*h.start).SetZero()
	}
	*h.hasRemovedEvents = true
	// Also drop the snapshot of all objects that the cache keeps per event. Compact fails only for a malformed number.
	_ = h.cacher.Compact(strconv.FormatUint(h.event(start).Elem().FieldByName("ResourceVersion").Uint(), 10))
}

func (h *History) event(i int) reflect.Value { return h.ring.Index(i % *h.capacity) }

func (h *History) isFresh(i int, now time.Time) bool {
	return i >= *h.start &&
		now.Sub(h.event(i).Elem().FieldByName("RecordTime").Interface().(time.Time)) <= *h.freshDuration
}
