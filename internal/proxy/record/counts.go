package record

import "sync/atomic"

// sparseCounts counts responses by a key such as the status code. It is a lock-free linked list, because most routes
// see only two or three keys.
type sparseCounts[K comparable] struct {
	first atomic.Pointer[sparseCount[K]]
}

type sparseCount[K comparable] struct {
	key   K
	count atomic.Uint64
	next  sparseCounts[K]
}

// inc counts one response, and appends an entry if the key is new.
func (c *sparseCounts[K]) inc(key K) {
	// Walk the list. At its end, append an entry. If another goroutine appends first, continue with that entry.
	for {
		if c.first.Load() == nil {
			c.first.CompareAndSwap(nil, &sparseCount[K]{key: key})
		}

		entry := c.first.Load()
		if entry.key == key {
			entry.count.Add(1)
			return
		}
		c = &entry.next
	}
}

// all yields each key with its count.
func (c *sparseCounts[K]) all(yield func(K, uint64) bool) {
	for entry := c.first.Load(); entry != nil; entry = entry.next.first.Load() {
		if !yield(entry.key, entry.count.Load()) {
			return
		}
	}
}
