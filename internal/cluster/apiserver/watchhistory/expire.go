package watchhistory

import "time"

// maxAge is how long Kubernetes promises that a watch can be resumed: the interval at which the store is compacted.
const maxAge = 5 * time.Minute

// expire drops the events that are older than maxAge. The last events of a burst are few, but they pin many pages of
// the heap. The newest event stays, because upstream needs one to know where the history begins.
func (h *History) expire(now time.Time) {
	h.lock.Lock()
	defer h.lock.Unlock()
	start := *h.start
	for start < *h.end-1 && now.Sub(h.event(start).Elem().FieldByName("RecordTime").Interface().(time.Time)) > maxAge {
		start++
	}
	h.dropBefore(start)
}
