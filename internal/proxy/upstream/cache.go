package upstream

import (
	"container/list"
	"context"
	"crypto/sha256"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

const (
	maxCacheSize = 16 << 20         // in bytes
	cacheIdleTTL = 30 * time.Minute // an entry expires if it is unused for this long, as in ingress-nginx
)

// CacheKey identifies the requests that share a cached response. Settings is compared by pointer, so responses that
// were cached before a change of the settings are not reused.
type CacheKey struct {
	Settings    *model.AuthCache
	RequestHash [sha256.Size]byte
}

// FetchCache is an LRU cache of response statuses and headers, limited to maxCacheSize. The zero value is ready to use.
type FetchCache struct {
	mu        sync.Mutex
	byKey     map[CacheKey]*list.Element
	lru       list.List // holds *cacheEntry, most recently used first
	sizeBytes int
}

type cacheEntry struct {
	key        CacheKey
	status     int
	header     message.Header
	varyHash   [sha256.Size]byte
	expiresAt  time.Time
	lastUsedAt time.Time
	sizeBytes  int
}

// Fetch returns the cached response for key, or else calls Pool.Fetch and caches the result. The body is always
// discarded. The caller must not modify the returned header.
func (c *FetchCache) Fetch(ctx context.Context, p *Pool, req *message.Request, key CacheKey) (FetchResult, error) {
	if entry := c.get(key, req.Header, time.Now()); entry != nil {
		return FetchResult{Status: entry.status, Header: entry.header}, nil
	}

	result, err := p.Fetch(ctx, req, 0)
	if err == nil {
		c.put(key, req.Header, result.Status, result.Header, time.Now())
	}
	return result, err
}

// get returns the entry for key, or nil if there is none that is still valid for a request with these headers.
func (c *FetchCache) get(key CacheKey, reqHeader message.Header, now time.Time) *cacheEntry {
	c.mu.Lock()
	defer c.mu.Unlock()

	elem := c.byKey[key]
	if elem == nil {
		return nil
	}

	entry := elem.Value.(*cacheEntry)
	expired := !now.Before(entry.expiresAt) || now.Sub(entry.lastUsedAt) > cacheIdleTTL
	if expired || entry.varyHash != hashVaryHeaders(reqHeader, entry.header) {
		c.removeLocked(elem)
		return nil
	}

	entry.lastUsedAt = now
	c.lru.MoveToFront(elem)
	return entry
}

// put stores a response if it is cacheable, and evicts the least recently used entries beyond maxCacheSize.
func (c *FetchCache) put(key CacheKey, reqHeader message.Header, status int, resHeader message.Header, now time.Time) {
	ttl := responseTTL(resHeader, key.Settings.TTL(status), now)
	if ttl <= 0 {
		return
	}

	// Estimate the entry's memory: its strings, plus a fixed number of bytes for the entry and for each header field.
	const entryOverhead, fieldOverhead = 320, 48
	entry := &cacheEntry{
		key:        key,
		status:     status,
		header:     resHeader.Clone(),
		varyHash:   hashVaryHeaders(reqHeader, resHeader),
		expiresAt:  now.Add(ttl),
		lastUsedAt: now,
		sizeBytes:  entryOverhead,
	}
	for _, field := range resHeader {
		entry.sizeBytes += len(field.Name) + len(field.Value) + fieldOverhead
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.byKey == nil {
		c.byKey = map[CacheKey]*list.Element{}
	}
	if old := c.byKey[key]; old != nil {
		c.removeLocked(old)
	}
	c.byKey[key] = c.lru.PushFront(entry)
	c.sizeBytes += entry.sizeBytes

	for c.sizeBytes > maxCacheSize {
		c.removeLocked(c.lru.Back())
	}
}

func (c *FetchCache) removeLocked(elem *list.Element) {
	entry := c.lru.Remove(elem).(*cacheEntry)
	c.sizeBytes -= entry.sizeBytes
	delete(c.byKey, entry.key)
}

// hashVaryHeaders hashes the values of the request headers that the response lists in its Vary header.
func hashVaryHeaders(reqHeader, resHeader message.Header) [sha256.Size]byte {
	var values []byte
	for _, name := range splitTokens(resHeader.Join("Vary")) {
		values = strconv.AppendQuote(values, reqHeader.Join(name))
	}
	return sha256.Sum256(values)
}

func splitTokens(value string) []string {
	return strings.FieldsFunc(value, func(c rune) bool { return c == ',' || c == ';' || c == ' ' || c == '\t' })
}

// responseTTL returns how long a response may be cached. As in nginx, the response's headers override defaultTTL.
// Unlike in nginx, a header that forbids caching always wins.
func responseTTL(h message.Header, defaultTTL time.Duration, now time.Time) time.Duration {
	cacheControl := strings.ToLower(h.Join("Cache-Control"))
	if forbidsCaching(h, cacheControl) {
		return 0
	}

	// The first header that is present decides. X-Accel-Expires holds seconds, or "@" and a Unix time.
	if value, ok := h.Lookup("X-Accel-Expires"); ok {
		if unixTime, absolute := strings.CutPrefix(value, "@"); absolute {
			return time.Unix(0, 0).Add(parseSeconds(unixTime)).Sub(now)
		}
		return parseSeconds(value)
	}

	for _, directive := range []string{"s-maxage=", "max-age="} {
		for _, token := range splitTokens(cacheControl) {
			if value, ok := strings.CutPrefix(token, directive); ok {
				return parseSeconds(value)
			}
		}
	}

	if value, ok := h.Lookup("Expires"); ok {
		expiresAt, _ := time.Parse(http.TimeFormat, value) // an invalid date counts as already expired
		return expiresAt.Sub(now)
	}
	return defaultTTL
}

// forbidsCaching reports whether a response must not be cached. cacheControl is its Cache-Control header in lower case.
func forbidsCaching(h message.Header, cacheControl string) bool {
	_, setsCookie := h.Lookup("Set-Cookie")
	return setsCookie ||
		h.HasToken("Vary", "*") ||
		strings.Contains(cacheControl, "no-cache") ||
		strings.Contains(cacheControl, "no-store") ||
		strings.Contains(cacheControl, "private")
}

// parseSeconds parses a whole number of seconds. It returns 0 for invalid input.
func parseSeconds(value string) time.Duration {
	seconds, err := strconv.ParseUint(value, 10, 32)
	if err != nil {
		return 0
	}
	return time.Duration(seconds) * time.Second
}
