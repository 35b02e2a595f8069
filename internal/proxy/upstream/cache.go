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
	maxUnused    = 30 * time.Minute // as in ingress-nginx
)

// FetchCache keeps answers up to maxCacheSize, and drops those first that were not used for the longest time.
type FetchCache struct {
	mu     sync.Mutex
	byKey  map[CacheKey]*list.Element
	recent list.List // of *answer, the newest first
	size   int
}

type answer struct {
	key         CacheKey
	status      int
	header      message.Header
	variant     [sha256.Size]byte
	until, used time.Time
	size        int
}

func (c *FetchCache) get(key CacheKey, request message.Header, now time.Time) *answer {
	c.mu.Lock()
	defer c.mu.Unlock()

	e := c.byKey[key]
	if e == nil {
		return nil
	}

	a := e.Value.(*answer)
	if !now.Before(a.until) || now.Sub(a.used) > maxUnused || a.variant != variant(request, a.header) {
		c.remove(e)
		return nil
	}

	a.used = now
	c.recent.MoveToFront(e)
	return a
}

func (c *FetchCache) put(key CacheKey, request message.Header, status int, header message.Header, now time.Time) {
	valid := validFor(header, key.Settings.TTL(status), now)
	if valid <= 0 {
		return
	}

	const entryOverhead, fieldOverhead = 320, 48
	a := &answer{key, status, header.Clone(), variant(request, header), now.Add(valid), now, entryOverhead}
	for _, f := range header {
		a.size += len(f.Name) + len(f.Value) + fieldOverhead
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.byKey == nil {
		c.byKey = map[CacheKey]*list.Element{}
	}
	if old := c.byKey[key]; old != nil {
		c.remove(old)
	}

	c.byKey[key] = c.recent.PushFront(a)
	for c.size += a.size; c.size > maxCacheSize; {
		c.remove(c.recent.Back())
	}
}

func (c *FetchCache) remove(e *list.Element) {
	a := c.recent.Remove(e).(*answer)
	c.size -= a.size
	delete(c.byKey, a.key)
}

// variant is a digest of the headers of a request that the answer names in Vary.
func variant(request, answer message.Header) [sha256.Size]byte {
	var text []byte
	for _, name := range words(answer.Join("Vary")) {
		text = strconv.AppendQuote(text, request.Join(name))
	}
	return sha256.Sum256(text)
}

func words(list string) []string {
	return strings.FieldsFunc(list, func(c rune) bool { return c == ',' || c == ';' || c == ' ' || c == '\t' })
}

// validFor returns how long an answer may be used. As in nginx, its own headers come before the usual time. Unlike
// there, a header that forbids keeping it always counts.
func validFor(h message.Header, usual time.Duration, now time.Time) time.Duration {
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
		for _, word := range words(control) {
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
