package watchhistory

import "time"

// maxAge is how long events are kept. Kubernetes promises that a watch can be resumed for this long.
const maxAge = 5 * time.Minute

// expire drops the events that are older than maxAge. Even a few old events can keep many heap pages from being freed.
// The newest event stays, because upstream needs one to know where the history begins.
func (h *History) expire(now time.Time) {
	h.lock.Lock()
	defer h.lock.Unlock()
	start := *h.start
	for start < *h.end-1 && now.Sub(h.event(start).Elem().FieldByName("RecordTime").Interface().(time.Time)) > maxAge {
		start++
	}
	h.dropBefore(start)
}
