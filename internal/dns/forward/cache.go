package forward

import (
	"container/list"
	"sync"
	"time"
)

const (
	maxCacheBytes     = 16 << 20 // total size of all cached answers
	itemOverheadBytes = 448      // approximate size of a cacheItem without its name and records
)

// CacheCapacity is the approximate number of small answers that fit into the cache.
const CacheCapacity = 30_000

// cache is an LRU cache of upstream answers. It keeps expired answers, so that they can be served when no upstream
// responds. The zero value is an empty cache. It is safe for concurrent use.
type cache struct {
	mu          sync.Mutex
	items       map[cacheKey]*list.Element // the elements of lru
	lru         list.List                  // holds *cacheItem values, most recently used first
	totalBytes  int
	countByKind [len(cacheMetricTypes)]int // number of answers, indexed by Answer.metricTypeIndex
}

// cacheKey identifies a query to one Pool. Pools do not share answers, because their upstreams and settings differ.
type cacheKey struct {
	Query
	pool *Pool
}

// cacheItem is a cached answer, with the state that is needed for prefetching and for serving it stale.
type cacheItem struct {
	key    cacheKey
	answer *Answer

	hits       int // reset after a pause longer than Prefetch.MaxHitInterval
	lastHitAt  time.Time
	prefetched bool // a prefetch was already triggered

	staleCopy     *Answer   // copy of answer that is marked as stale; created on first use
	nextRefreshAt time.Time // after a failed refresh, the earliest time to query the upstreams again
}

func (i *cacheItem) sizeInBytes() int {
	return itemOverheadBytes + len(i.key.Name) + len(i.answer.wire) + 8*len(i.answer.ttlOffsets)
}

// remainingTTL returns the time until the answer expires. It is negative after that.
func (i *cacheItem) remainingTTL(now time.Time) time.Duration {
	return i.answer.cacheTTL - now.Sub(i.answer.receivedAt)
}

// staleAnswer returns the answer marked as stale. It returns nil if the answer is an error, or too old to be served.
func (i *cacheItem) staleAnswer(now time.Time) *Answer {
	cfg := i.key.pool.cacheConfig
	expiredFor := -i.remainingTTL(now)
	if !i.answer.isConclusive() || expiredFor >= cfg.ServeStale.MaxAge {
		return nil
	}

	if i.staleCopy == nil {
		stale := *i.answer
		stale.isStale = true
		stale.staleTTL = uint32(cfg.ServeStale.TTL / time.Second)
		if cfg.KeepTTL && cfg.ServeStale.TTL == 0 {
			// with the keepttl option, a stale answer keeps its original TTL
			stale.staleTTL = uint32(stale.cacheTTL / time.Second)
		}
		i.staleCopy = &stale
	}
	return i.staleCopy
}

// get returns a cached answer that may be served immediately, or nil if there is none. refresh is true if the caller
// should also fetch a new answer in the background.
func (c *cache) get(key cacheKey, now time.Time) (answer *Answer, refresh bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	elem := c.items[key]
	if elem == nil {
		return nil, false
	}
	c.lru.MoveToFront(elem)
	item := elem.Value.(*cacheItem)
	cfg := key.pool.cacheConfig

	remaining := item.remainingTTL(now)
	if remaining <= 0 {
		// The answer has expired. With "serve_stale ... verify", report a miss so that the upstreams are asked first, unless
		// they have failed recently. In all other cases, serve the stale answer if it is not too old.
		recheckDue := !now.Before(item.nextRefreshAt)
		if cfg.ServeStale.TryUpstreamsFirst && recheckDue {
			return nil, false
		}
		stale := item.staleAnswer(now)
		return stale, stale != nil && recheckDue
	}

	// Count the hit. A popular answer is refreshed once, shortly before it expires.
	if cfg.Prefetch.MinHits > 0 {
		if now.Sub(item.lastHitAt) > cfg.Prefetch.MaxHitInterval {
			item.hits = 0
		}
		item.hits++
		item.lastHitAt = now

		popular := item.hits >= cfg.Prefetch.MinHits
		if !item.prefetched && popular && remaining <= cfg.prefetchWindow(item.answer.cacheTTL) {
			item.prefetched = true
			return item.answer, true
		}
	}
	return item.answer, false
}

// getStale returns the cached answer marked as stale, for clients whose lookup takes too long. It returns nil if there
// is no such answer.
func (c *cache) getStale(key cacheKey, now time.Time) *Answer {
	c.mu.Lock()
	defer c.mu.Unlock()
	if elem := c.items[key]; elem != nil {
		return elem.Value.(*cacheItem).staleAnswer(now)
	}
	return nil
}

// put stores the result of a lookup, and returns the answer that its clients should get. That is the previously cached
// answer if the new one is worse, for example an error. When the cache is full, put evicts the least recently used
// answers.
func (c *cache) put(key cacheKey, answer *Answer, now time.Time) *Answer {
	c.mu.Lock()
	defer c.mu.Unlock()

	item := &cacheItem{key: key, answer: answer}
	if elem := c.items[key]; elem != nil {
		old := elem.Value.(*cacheItem)
		oldIsFresh := old.remainingTTL(now) > 0
		serveStale := &key.pool.cacheConfig.ServeStale
		failed := !answer.isConclusive() || answer.Truncated
		losesRecords := serveStale.PreferPositive && old.answer.hasQueriedType && !answer.hasQueriedType

		// Keep the old answer if the lookup failed, or if PreferPositive forbids replacing it with a negative one. If the old
		// answer has expired, also delay the next refresh.
		if stale := old.staleAnswer(now); stale != nil && (failed || losesRecords) {
			if oldIsFresh {
				return old.answer
			}
			old.nextRefreshAt = now.Add(serveStale.RecheckInterval)
			return stale
		}

		if oldIsFresh { // carry over the hit count, which decides about prefetching
			item.hits = old.hits
			item.lastHitAt = old.lastHitAt
		}
		// Remove the old answer, unless the lookup failed and its result cannot be cached.
		if answer.cacheTTL > 0 || !failed {
			c.removeLocked(elem)
		}
	}

	if answer.cacheTTL <= 0 {
		return answer
	}

	if c.items == nil {
		c.items = map[cacheKey]*list.Element{}
	}
	c.items[key] = c.lru.PushFront(item)
	c.totalBytes += item.sizeInBytes()
	c.countByKind[answer.metricTypeIndex()]++

	for c.totalBytes > maxCacheBytes && c.lru.Len() > 1 {
		c.removeLocked(c.lru.Back())
	}
	return answer
}

// removeLocked removes an item from the cache. The caller must hold c.mu.
func (c *cache) removeLocked(elem *list.Element) {
	item := c.lru.Remove(elem).(*cacheItem)
	delete(c.items, item.key)
	c.totalBytes -= item.sizeInBytes()
	c.countByKind[item.answer.metricTypeIndex()]--
}

// countOfKind returns the number of cached answers of one kind. kind is an index into cacheMetricTypes.
func (c *cache) countOfKind(kind int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.countByKind[kind]
}

func (c *cache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.items = nil
	c.totalBytes = 0
	c.countByKind = [len(cacheMetricTypes)]int{}
	c.lru.Init()
}
