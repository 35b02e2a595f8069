package forward

import (
	"container/list"
	"sync"
	"time"
)

const (
	maxCacheBytes     = 16 << 20 // of all cached answers
	itemOverheadBytes = 448      // approximate size of an item without its name and records
)

// CacheCapacity is about how many small answers fit into the cache.
const CacheCapacity = 30_000

// cache has answers of upstreams. Expired ones stay for a while, in case no upstream answers. The zero value is empty.
// It is safe for concurrent use.
type cache struct {
	mu          sync.Mutex
	items       map[cacheKey]*list.Element // of *item
	lru         list.List                  // the same, beginning with the last one that was used
	bytes       int
	countByKind [len(answerKinds)]int // number of answers, by Answer.kindIndex
}

// cacheKey is a question to one Rule. Server blocks have different upstreams and settings, so they share no answer.
type cacheKey struct {
	Query
	pool *Pool
}

type cacheItem struct {
	key    cacheKey
	answer *Answer

	hits       int // without a longer pause than Prefetch.MaxHitInterval
	lastHitAt  time.Time
	prefetched bool

	staleCopy *Answer   // a as a stale answer; made when it is first needed
	recheckAt time.Time // until then, upstreams are not asked for a new answer
}

func (i *cacheItem) sizeInBytes() int {
	return itemOverheadBytes + len(i.key.Name) + len(i.answer.wire) + 8*len(i.answer.ttlOffsets)
}

// remainingTTL is the rest of the answer's lifetime.
func (i *cacheItem) remainingTTL(now time.Time) time.Duration {
	return i.answer.cacheTTL - now.Sub(i.answer.receivedAt)
}

// staleAnswer returns the answer for use after its lifetime, nil if it must not be used any more.
func (i *cacheItem) staleAnswer(now time.Time) *Answer {
	c := i.key.pool.cacheConfig
	if !i.answer.isConclusive() || -i.remainingTTL(now) >= c.ServeStale.MaxAge {
		return nil
	}

	if i.staleCopy == nil {
		a := *i.answer
		a.stale = true
		a.staleTTL = uint32(c.ServeStale.TTL / time.Second)
		if c.KeepTTL && c.ServeStale.TTL == 0 {
			a.staleTTL = uint32(a.cacheTTL / time.Second)
		}
		i.staleCopy = &a
	}
	return i.staleCopy
}

// get returns an answer that a client gets at once, nil when there is none, and whether to renew it now.
func (c *cache) get(k cacheKey, now time.Time) (a *Answer, renew bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	e := c.items[k]
	if e == nil {
		return nil, false
	}

	c.lru.MoveToFront(e)
	i := e.Value.(*cacheItem)
	caching := k.pool.cacheConfig
	left := i.remainingTTL(now)
	if left <= 0 {
		due := !now.Before(i.recheckAt)
		if caching.ServeStale.Verify && due {
			return nil, false
		}
		a = i.staleAnswer(now)
		return a, a != nil && due
	}

	if p := &caching.Prefetch; p.MinHits > 0 {
		if now.Sub(i.lastHitAt) > p.MaxHitInterval {
			i.hits = 0
		}
		i.hits = i.hits + 1
		i.lastHitAt = now
		renew = !i.prefetched && i.hits >= p.MinHits && left <= caching.prefetchWindow(i.answer.cacheTTL)
		i.prefetched = i.prefetched || renew
	}
	return i.answer, renew
}

// getStale returns an answer for clients that have waited for long, nil when there is none.
func (c *cache) getStale(k cacheKey, now time.Time) *Answer {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.items[k]; e != nil {
		return e.Value.(*cacheItem).staleAnswer(now)
	}
	return nil
}

// put takes the result of a lookup, and returns the answer for its clients: a, or an earlier one if a is a failure. If
// there is no room, it removes the answers that were not used for the longest time.
func (c *cache) put(k cacheKey, a *Answer, now time.Time) *Answer {
	c.mu.Lock()
	defer c.mu.Unlock()

	i := &cacheItem{key: k, answer: a}
	if e := c.items[k]; e != nil {
		old := e.Value.(*cacheItem)
		settings := &k.pool.cacheConfig.ServeStale
		stale := old.staleAnswer(now)
		if stale != nil && (!a.isConclusive() || a.Truncated || (settings.PreferPositive && stale.positive && !a.positive)) {
			if old.remainingTTL(now) > 0 {
				return old.answer
			}
			old.recheckAt = now.Add(settings.RecheckInterval)
			return stale
		}

		if old.remainingTTL(now) > 0 {
			i.hits = old.hits
			i.lastHitAt = old.lastHitAt
		}
		if a.cacheTTL > 0 || (a.isConclusive() && !a.Truncated) { // an answer that is not cached still outdates the old one
			c.removeLocked(e)
		}
	}

	if a.cacheTTL <= 0 {
		return a
	}
	if c.items == nil {
		c.items = map[cacheKey]*list.Element{}
	}

	c.items[k] = c.lru.PushFront(i)
	c.bytes += i.sizeInBytes()
	c.countByKind[a.kindIndex()]++
	for c.bytes > maxCacheBytes && c.lru.Len() > 1 {
		c.removeLocked(c.lru.Back())
	}
	return a
}

// removeLocked removes an item. c.mu is held.
func (c *cache) removeLocked(e *list.Element) {
	i := c.lru.Remove(e).(*cacheItem)
	delete(c.items, i.key)
	c.bytes -= i.sizeInBytes()
	c.countByKind[i.answer.kindIndex()]--
}

// countOfKind returns the number of answers of a kind.
func (c *cache) countOfKind(kind int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.countByKind[kind]
}

func (c *cache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.items = nil
	c.bytes = 0
	c.countByKind = [len(answerKinds)]int{}
	c.lru.Init()
}
