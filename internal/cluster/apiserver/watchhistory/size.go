package watchhistory

import "reflect"

// These constants limit the history of one watch cache. Upstream keeps every event for 75 s, which takes gigabytes if a
// client updates a large object in a loop, and hundreds of megabytes for many small ones.
const (
	maxBytes  = 32 << 20 // total size of the objects in the events
	maxEvents = 1000
)

func (h *History) tooLarge() bool { return h.totalBytes > maxBytes || len(h.eventSizes) > maxEvents }

// limitSize drops the oldest events while the history is too large. The newest event always stays.
func (h *History) limitSize() {
	// Collect the events that are not measured yet. Events never change, so they can be measured after unlocking.
	h.lock.RLock()
	h.forgetSizesBefore(*h.start)
	var added []reflect.Value
	for i := h.firstMeasuredIndex + len(h.eventSizes); i < *h.end; i++ {
		added = append(added, h.event(i).Elem())
	}
	h.lock.RUnlock()

	for _, event := range added {
		// Count only the larger of the two objects, because PrevObject is usually shared with an earlier event.
		size := max(sizeOf(event.FieldByName("Object")), sizeOf(event.FieldByName("PrevObject")))
		h.eventSizes = append(h.eventSizes, size)
		h.totalBytes = h.totalBytes + size
	}

	if !h.tooLarge() {
		return
	}

	// Advance firstMeasuredIndex until the remaining events fit the limits, and then drop the earlier events.
	for h.tooLarge() && len(h.eventSizes) > 1 {
		h.forgetSizesBefore(h.firstMeasuredIndex + 1)
	}

	h.lock.Lock()
	defer h.lock.Unlock()

	h.dropBefore(h.firstMeasuredIndex)
}

// forgetSizesBefore stops counting the events before start.
func (h *History) forgetSizesBefore(start int) {
	for ; h.firstMeasuredIndex < start && len(h.eventSizes) > 0; h.firstMeasuredIndex++ {
		h.totalBytes -= h.eventSizes[0]
		h.eventSizes = h.eventSizes[1:]
	}
	h.firstMeasuredIndex = max(h.firstMeasuredIndex, start)
}

// sizeOf estimates the memory that a value points to. It uses reflection, because the API's internal types have no Size
// method. It skips private fields, which may point to shared values such as a time zone.
func sizeOf(v reflect.Value) (size int) {
	switch v.Kind() {
	case reflect.String:
		return v.Len()
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			return int(v.Elem().Type().Size()) + sizeOf(v.Elem())
		}
	case reflect.Slice:
		size = v.Cap() * int(v.Type().Elem().Size())
		if v.Type().Elem().Kind() != reflect.Uint8 { // the elements of a []byte hold no pointers
			for i := range v.Len() {
				size += sizeOf(v.Index(i))
			}
		}
	case reflect.Map:
		size = v.Len() * int(v.Type().Key().Size()+v.Type().Elem().Size())
		for entry := v.MapRange(); entry.Next(); {
			size += sizeOf(entry.Key()) + sizeOf(entry.Value())
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if field := v.Field(i); field.CanInterface() {
				size += sizeOf(field)
			}
		}
	}
	return size
}
