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

	loginEndpoint *Endpoint // see ntlm.go; usually nil
}

// chooseEndpoint takes the backend of the client's login or session, or that of the request's hash, or else any. It is nil
// when all have been tried.
func (p *Preference) chooseEndpoint(endpoints, tried []*Endpoint) *Endpoint {
	if e := p.loginEndpoint; e != nil && slices.Contains(endpoints, e) && !slices.Contains(tried, e) {
		return e
	}
	if e := endpointByID(endpoints, p.EndpointID); e != nil && !slices.Contains(tried, e) {
		return e
	}
	if p.Hashed {
		return pickByHash(endpoints, tried, p.HashKey)
	}
	return pickLeastLoaded(endpoints, tried, time.Now)
}

func endpointByID(endpoints []*Endpoint, id string) *Endpoint {
	if id == "" {
		return nil
	}
	for _, e := range endpoints {
		if e.ID == id {
			return e
		}
	}
	return nil
}

// pickByHash chooses a backend by the highest hash of the text and the backend (rendezvous hashing). If backends come or
// go, only the texts of those move.
func pickByHash(endpoints, tried []*Endpoint, key string) (best *Endpoint) {
	var highest uint64
	for _, e := range endpoints {
		h := fnv.New64a()
		h.Write([]byte(e.ID + key))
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

// pickLeastLoaded takes the one with fewer requests under way of two random backends, and one that was reached lately before
// one that was not. It is nil when there is none that was not tried.
func pickLeastLoaded(endpoints, tried []*Endpoint, now func() time.Time) *Endpoint {
	n := len(endpoints)
	if n == 0 {
		return nil
	}

	first := rand.IntN(n)
	best := endpoints[first]
	if n > 1 {
		best = betterEndpoint(best, endpoints[(first+1+rand.IntN(n-1))%n], now)
	}
	if len(tried) == 0 && !best.isAvoided(now) {
		return best
	}

	best = nil
	for i, start := 0, rand.IntN(n); i < n; i++ {
		if e := endpoints[(start+i)%n]; !slices.Contains(tried, e) {
			best = betterEndpoint(best, e, now)
		}
	}
	return best
}

func betterEndpoint(a, b *Endpoint, now func() time.Time) *Endpoint {
	switch {
	case a == nil:
		return b
	case a.isAvoided(now) != b.isAvoided(now):
		if a.isAvoided(now) {
			return b
		}
		return a
	case b.inFlight.Load() < a.inFlight.Load():
		return b
	}
	return a
}

func (e *Endpoint) isAvoided(now func() time.Time) bool {
	until := e.avoidUntil.Load()
	return until != 0 && now().UnixNano() < until
}
