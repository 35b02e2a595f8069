package forward

import (
	"container/list"
	"sync"
	"time"
)

const (
	cacheBytes = 16 << 20 // of all cached answers
	itemBytes  = 448      // approximate size of an item without its name and records
)

// CacheCapacity is about how many small answers fit into the cache.
const CacheCapacity = 30_000

// cache has answers of upstreams. Expired ones stay for a while, in case no upstream answers. The zero value is empty.
// It is safe for concurrent use.
type cache struct {
	mu    sync.Mutex
	items map[key]*list.Element // of *item
	used  list.List             // the same, beginning with the last one that was used
	bytes int
	kinds [len(kinds)]int // number of answers, by Answer.kind
}

// key is a question to one Rule. Server blocks have different upstreams and settings, so they share no answer.
type key struct {
	Query
	pool *Pool
}

type item struct {
	key key
	a   *Answer

	hits    int // without a longer pause than Prefetch.MaxHitInterval
	lastHit time.Time
	renewed bool

	expired *Answer   // a as a stale answer; made when it is first needed
	recheck time.Time // until then, upstreams are not asked for a new answer
}

func (i *item) size() int { return itemBytes + len(i.key.Name) + len(i.a.wire) + 8*len(i.a.ttls) }

// left is the rest of the answer's lifetime.
func (i *item) left(now time.Time) time.Duration { return i.a.keep - now.Sub(i.a.received) }

// stale returns the answer for use after its lifetime, nil if it must not be used any more.
func (i *item) stale(now time.Time) *Answer {
	c := i.key.pool.caching
	if !i.a.usable() || -i.left(now) >= c.ServeStale.MaxAge {
		return nil
	}

	if i.expired == nil {
		a := *i.a
		a.stale = true
		a.staleTTL = uint32(c.ServeStale.TTL / time.Second)
		if c.KeepTTL && c.ServeStale.TTL == 0 {
			a.staleTTL = uint32(a.keep / time.Second)
		}
		i.expired = &a
	}
	return i.expired
}

// get returns an answer that a client gets at once, nil when there is none, and whether to renew it now.
func (c *cache) get(k key, now time.Time) (a *Answer, renew bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	e := c.items[k]
	if e == nil {
		return nil, false
	}

	c.used.MoveToFront(e)
	i := e.Value.(*item)
	caching := k.pool.caching
	left := i.left(now)
	if left <= 0 {
		due := !now.Before(i.recheck)
		if caching.ServeStale.Verify && due {
			return nil, false
		}
		a = i.stale(now)
		return a, a != nil && due
	}

	if p := &caching.Prefetch; p.MinHits > 0 {
		if now.Sub(i.lastHit) > p.MaxHitInterval {
			i.hits = 0
		}
		i.hits = i.hits + 1
		i.lastHit = now
		renew = !i.renewed && i.hits >= p.MinHits && left <= caching.prefetchWindow(i.a.keep)
		i.renewed = i.renewed || renew
	}
	return i.a, renew
}

// stale returns an answer for clients that have waited for long, nil when there is none.
func (c *cache) stale(k key, now time.Time) *Answer {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.items[k]; e != nil {
		return e.Value.(*item).stale(now)
	}
	return nil
}

// put takes the result of a lookup, and returns the answer for its clients: a, or an earlier one if a is a failure. If
// there is no room, it removes the answers that were not used for the longest time.
func (c *cache) put(k key, a *Answer, now time.Time) *Answer {
	c.mu.Lock()
	defer c.mu.Unlock()

	i := &item{key: k, a: a}
	if e := c.items[k]; e != nil {
		old := e.Value.(*item)
		settings := &k.pool.caching.ServeStale
		stale := old.stale(now)
		if stale != nil && (!a.usable() || a.Truncated || (settings.PreferPositive && stale.positive && !a.positive)) {
			if old.left(now) > 0 {
				return old.a
			}
			old.recheck = now.Add(settings.RecheckInterval)
			return stale
		}

		if old.left(now) > 0 {
			i.hits = old.hits
			i.lastHit = old.lastHit
		}
		if a.keep > 0 || (a.usable() && !a.Truncated) { // an answer that is not cached still outdates the old one
			c.remove(e)
		}
	}

	if a.keep <= 0 {
		return a
	}
	if c.items == nil {
		c.items = map[key]*list.Element{}
	}

	c.items[k] = c.used.PushFront(i)
	c.bytes += i.size()
	c.kinds[a.kind()]++
	for c.bytes > cacheBytes && c.used.Len() > 1 {
		c.remove(c.used.Back())
	}
	return a
}

// remove removes an item. c.mu is held.
func (c *cache) remove(e *list.Element) {
	i := c.used.Remove(e).(*item)
	delete(c.items, i.key)
	c.bytes -= i.size()
	c.kinds[i.a.kind()]--
}

// count returns the number of answers of a kind.
func (c *cache) count(kind int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.kinds[kind]
}

func (c *cache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.items = nil
	c.bytes = 0
	c.kinds = [len(kinds)]int{}
	c.used.Init()
}
