package forward

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

var plainPool = &Pool{cacheConfig: &defaultCacheConfig}

func named(name string) cacheKey { return cacheKey{Query{Name: name}, plainPool} }

func TestTheCacheCountsTheAnswersThatItHas(t *testing.T) {
	var c cache
	random := rand.New(rand.NewPCG(1, 1))
	for range 2000 {
		k := named(strings.Repeat("x", random.IntN(600)))
		c.put(k, &Answer{Answers: uint16(random.IntN(2)), wire: make([]byte, 64<<10), cacheTTL: time.Hour}, time.Now())
	}
	check := func() {
		t.Helper()
		var want [2]int
		for _, e := range c.items {
			want[e.Value.(*cacheItem).answer.metricTypeIndex()]++
		}
		if got := [2]int{c.countOfKind(0), c.countOfKind(1)}; got != want {
			t.Errorf("counted %v, want %v", got, want)
		}
	}
	if len(c.items) == 0 || len(c.items) > maxCacheBytes/(64<<10) {
		t.Fatalf("%d answers are cached: none was removed for others", len(c.items))
	}
	check()
	c.clear()
	check()
}
