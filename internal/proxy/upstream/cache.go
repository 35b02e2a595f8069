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

// CacheKey says which requests get the same answer. Settings that have changed are another pointer, so their answers
// are not used again.
type CacheKey struct {
	Settings    *model.AuthCache
	RequestHash [sha256.Size]byte
}

// Fetch is Pool.Resolve without a body, unless an earlier answer with the same key is still valid. The caller must not
// change the header.
func (c *FetchCache) Fetch(ctx context.Context, p *Pool, req *message.Request, key CacheKey) (FetchResult, error) {
	if e := c.get(key, req.Header, time.Now()); e != nil {
		return FetchResult{Status: e.status, Header: e.header}, nil
	}
	a, err := p.Fetch(ctx, req, 0)
	if err == nil {
		c.put(key, req.Header, a.Status, a.Header, time.Now())
	}
	return a, err
}

const (
	maxCacheSize = 16 << 20
	cacheIdleTTL = 30 * time.Minute // as in ingress-nginx
)

// FetchCache keeps answers up to maxCacheSize, and drops those first that were not used for the longest time.
type FetchCache struct {
	mu    sync.Mutex
	byKey map[CacheKey]*list.Element
	lru   list.List // of *answer, the newest first
	size  int
}

type cacheEntry struct {
	key                   CacheKey
	status                int
	header                message.Header
	varyHash              [sha256.Size]byte
	expiresAt, lastUsedAt time.Time
	size                  int
}

func (c *FetchCache) get(key CacheKey, request message.Header, now time.Time) *cacheEntry {
	c.mu.Lock()
	defer c.mu.Unlock()

	e := c.byKey[key]
	if e == nil {
		return nil
	}

	a := e.Value.(*cacheEntry)
	if !now.Before(a.expiresAt) || now.Sub(a.lastUsedAt) > cacheIdleTTL || a.varyHash != hashVaryHeaders(request, a.header) {
		c.removeLocked(e)
		return nil
	}

	a.lastUsedAt = now
	c.lru.MoveToFront(e)
	return a
}

func (c *FetchCache) put(key CacheKey, request message.Header, status int, header message.Header, now time.Time) {
	valid := responseTTL(header, key.Settings.TTL(status), now)
	if valid <= 0 {
		return
	}

	const entryOverhead, fieldOverhead = 320, 48
	a := &cacheEntry{key, status, header.Clone(), hashVaryHeaders(request, header), now.Add(valid), now, entryOverhead}
	for _, f := range header {
		a.size += len(f.Name) + len(f.Value) + fieldOverhead
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.byKey == nil {
		c.byKey = map[CacheKey]*list.Element{}
	}
	if old := c.byKey[key]; old != nil {
		c.removeLocked(old)
	}

	c.byKey[key] = c.lru.PushFront(a)
	for c.size += a.size; c.size > maxCacheSize; {
		c.removeLocked(c.lru.Back())
	}
}

func (c *FetchCache) removeLocked(e *list.Element) {
	a := c.lru.Remove(e).(*cacheEntry)
	c.size -= a.size
	delete(c.byKey, a.key)
}

// hashVaryHeaders is a digest of the headers of a request that the answer names in Vary.
func hashVaryHeaders(request, answer message.Header) [sha256.Size]byte {
	var text []byte
	for _, name := range splitTokens(answer.Join("Vary")) {
		text = strconv.AppendQuote(text, request.Join(name))
	}
	return sha256.Sum256(text)
}

func splitTokens(list string) []string {
	return strings.FieldsFunc(list, func(c rune) bool { return c == ',' || c == ';' || c == ' ' || c == '\t' })
}

// responseTTL returns how long an answer may be used. As in nginx, its own headers come before the usual time. Unlike
// there, a header that forbids keeping it always counts.
func responseTTL(h message.Header, usual time.Duration, now time.Time) time.Duration {
	control := strings.ToLower(h.Join("Cache-Control"))
	if _, has := h.Lookup("Set-Cookie"); has || h.HasToken("Vary", "*") || strings.Contains(control, "no-cache") ||
		strings.Contains(control, "no-store") || strings.Contains(control, "private") {
		return 0
	}

	seconds := func(text string) time.Duration {
		n, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return 0
		}
		return time.Duration(n) * time.Second
	}
	if text, has := h.Lookup("X-Accel-Expires"); has {
		if at, absolute := strings.CutPrefix(text, "@"); absolute {
			return time.Unix(0, 0).Add(seconds(at)).Sub(now)
		}
		return seconds(text)
	}

	for _, directive := range []string{"s-maxage=", "max-age="} {
		for _, word := range splitTokens(control) {
			if text, has := strings.CutPrefix(word, directive); has {
				return seconds(text)
			}
		}
	}

	if text, has := h.Lookup("Expires"); has {
		at, _ := time.Parse(http.TimeFormat, text) // any other date counts as long ago
		return at.Sub(now)
	}
	return usual
}
