package upstream

import (
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/proxy/message"
)

func fields(lines ...string) (h message.Header) {
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ": ")
		h.Add(name, value)
	}
	return h
}

var (
	fiveMinutes = &model.AuthCache{TTLs: []model.StatusTTL{{Status: 200, TTL: 5 * time.Minute}}}
	noon        = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
)

func TestHowLongAnAnswerIsKept(t *testing.T) {
	for _, c := range []struct {
		status int
		header message.Header
		want   time.Duration
	}{
		{200, nil, 5 * time.Minute},
		{403, nil, 0},
		{200, fields("Set-Cookie: a=b"), 0},
		{200, fields("Cache-Control: max-age=60, Private"), 0},
		{200, fields("Cache-Control: no-store", "X-Accel-Expires: 9"), 0},
		{200, fields("Vary: *"), 0},
		{403, fields("Cache-Control: max-age=60"), time.Minute},
		{200, fields("Cache-Control: max-age=60, s-maxage=7"), 7 * time.Second},
		{200, fields("Cache-Control: max-age=60", "X-Accel-Expires: 9"), 9 * time.Second},
		{200, fields("Expires: Thu, 01 Jan 2026 12:00:30 GMT"), 30 * time.Second},
		{200, fields("Expires: 0"), 0},
	} {
		var cache FetchCache
		key := CacheKey{Settings: fiveMinutes}
		cache.put(key, nil, c.status, c.header, noon)
		if c.want > 0 && cache.get(key, nil, noon.Add(c.want-1)) == nil || cache.get(key, nil, noon.Add(c.want)) != nil {
			t.Errorf("%d %v is not kept for %s", c.status, c.header, c.want)
		}
	}
}

func TestAnAnswerIsOnlyForItsVariant(t *testing.T) {
	var cache FetchCache
	key := CacheKey{Settings: fiveMinutes}
	cache.put(key, fields("Cookie: ann"), 200, fields("Vary: Origin, cookie"), noon)
	if cache.get(key, fields("Cookie: ann", "Other: 1"), noon) == nil ||
		cache.get(key, fields("Cookie: bob"), noon) != nil {
		t.Error("Vary does not decide")
	}
}

func TestTheCacheIsBounded(t *testing.T) {
	var cache FetchCache
	large, first := fields("Token: "+strings.Repeat("x", 60_000)), CacheKey{Settings: fiveMinutes}
	cache.put(first, nil, 200, nil, noon)
	for n := 1; n < 1000; n++ {
		cache.put(CacheKey{fiveMinutes, [32]byte{byte(n), byte(n >> 8)}}, nil, 200, large, noon)
		if cache.get(first, nil, noon) == nil || len(cache.byKey)*60_000 > maxCacheSize+60_000 {
			t.Fatalf("after %d answers, it has %d", n, len(cache.byKey))
		}
	}
}
