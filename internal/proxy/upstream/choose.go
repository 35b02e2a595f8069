package upstream

import (
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"time"
)

// Preference says which backend a request prefers. The zero value takes any.
type Preference struct {
	EndpointID string // of the Endpoint that has the client's session
	Hashed     bool   // requests with the same Key go to the same backend
	HashKey    string
	MaxTries   int // how many backends are tried at most; 0: three, as in ingress-nginx

	loggedIn *Endpoint // see ntlm.go; usually nil
}

// choose takes the backend of the client's login or session, or that of the request's hash, or else any. It is nil
// when all have been tried.
func (c *Preference) choose(all, tried []*Endpoint) *Endpoint {
	if e := c.loggedIn; e != nil && slices.Contains(all, e) && !slices.Contains(tried, e) {
		return e
	}
	if e := named(all, c.EndpointID); e != nil && !slices.Contains(tried, e) {
		return e
	}
	if c.Hashed {
		return hashed(all, tried, c.HashKey)
	}
	return pick(all, tried, time.Now)
}

func named(all []*Endpoint, id string) *Endpoint {
	if id == "" {
		return nil
	}
	for _, e := range all {
		if e.ID == id {
			return e
		}
	}
	return nil
}

// hashed chooses a backend by the highest hash of the text and the backend (rendezvous hashing). If backends come or
// go, only the texts of those move.
func hashed(all, tried []*Endpoint, text string) (best *Endpoint) {
	var highest uint64
	for _, e := range all {
		h := fnv.New64a()
		h.Write([]byte(e.ID + text))
		sum := h.Sum64()
		sum ^= sum >> 32 // the last bytes hardly change the high bits
		sum *= 0x9e3779b97f4a7c15
		if (best == nil || sum > highest) && !slices.Contains(tried, e) {
			best = e
			highest = sum
		}
	}
	return best
}

// pick takes the one with fewer requests under way of two random backends, and one that was reached lately before
// one that was not. It is nil when there is none that was not tried.
func pick(all, tried []*Endpoint, now func() time.Time) *Endpoint {
	n := len(all)
	if n == 0 {
		return nil
	}

	first := rand.IntN(n)
	best := all[first]
	if n > 1 {
		best = better(best, all[(first+1+rand.IntN(n-1))%n], now)
	}
	if len(tried) == 0 && !best.avoided(now) {
		return best
	}

	best = nil
	for i, start := 0, rand.IntN(n); i < n; i++ {
		if e := all[(start+i)%n]; !slices.Contains(tried, e) {
			best = better(best, e, now)
		}
	}
	return best
}

func better(a, b *Endpoint, now func() time.Time) *Endpoint {
	switch {
	case a == nil:
		return b
	case a.avoided(now) != b.avoided(now):
		if a.avoided(now) {
			return b
		}
		return a
	case b.inFlight.Load() < a.inFlight.Load():
		return b
	}
	return a
}

func (e *Endpoint) avoided(now func() time.Time) bool {
	until := e.avoid.Load()
	return until != 0 && now().UnixNano() < until
}
