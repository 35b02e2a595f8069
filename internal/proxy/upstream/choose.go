package upstream

import (
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"time"
)

// EndpointPreference controls which backend is chosen for a request. The zero value allows any backend.
type EndpointPreference struct {
	EndpointID  string // the Endpoint.ID from the client's session affinity cookie
	UseHashKey  bool   // send requests with the same HashKey to the same backend
	HashKey     string
	MaxAttempts int // maximum number of backends to try; 0 means three, as in ingress-nginx

	loginEndpoint *Endpoint // where the client has authenticated with NTLM; usually nil
}

// chooseEndpoint selects the endpoint for the next attempt. It considers the client's NTLM login first, then session
// affinity, then the hash key, and finally the load. It returns nil if every endpoint has been tried.
func (p *EndpointPreference) chooseEndpoint(endpoints, tried []*Endpoint) *Endpoint {
	if e := p.loginEndpoint; e != nil && slices.Contains(endpoints, e) && !slices.Contains(tried, e) {
		return e
	}
	if e := endpointByID(endpoints, p.EndpointID); e != nil && !slices.Contains(tried, e) {
		return e
	}
	if p.UseHashKey {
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

// pickByHash returns the untried endpoint with the highest hash of its ID and key (rendezvous hashing). When an
// endpoint is added or removed, only the keys of that endpoint move.
func pickByHash(endpoints, tried []*Endpoint, key string) (best *Endpoint) {
	var highest uint64
	for _, e := range endpoints {
		h := fnv.New64a()
		h.Write([]byte(e.ID + key))
		sum := h.Sum64()
		sum ^= sum >> 32 // mix the bits, because in FNV the last bytes barely affect the high bits
		sum *= 0x9e3779b97f4a7c15

		if (best == nil || sum > highest) && !slices.Contains(tried, e) {
			best = e
			highest = sum
		}
	}
	return best
}

// pickLeastLoaded compares two random endpoints and returns the one with fewer requests in flight (power of two
// choices). It prefers endpoints without a recent dial failure, and returns nil if every endpoint has been tried.
func pickLeastLoaded(endpoints, tried []*Endpoint, now func() time.Time) *Endpoint {
	n := len(endpoints)
	if n == 0 {
		return nil
	}

	first := rand.IntN(n)
	best := endpoints[first]
	if n > 1 {
		// Skip ahead by 1 to n-1 positions, so that the second choice differs from the first.
		second := (first + 1 + rand.IntN(n-1)) % n
		best = betterEndpoint(best, endpoints[second], now)
	}
	if len(tried) == 0 && !best.isAvoided(now) {
		return best
	}

	// This is a retry, or both choices have failed recently, so compare all endpoints.
	best = nil
	start := rand.IntN(n)
	for i := range n {
		e := endpoints[(start+i)%n]
		if !slices.Contains(tried, e) {
			best = betterEndpoint(best, e, now)
		}
	}
	return best
}

// betterEndpoint returns the endpoint that is not being avoided, or else the one with fewer requests in flight.
// a may be nil.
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

// isAvoided reports whether a dial to the endpoint has failed within the last avoidAfterDialFailure.
func (e *Endpoint) isAvoided(now func() time.Time) bool {
	until := e.avoidUntil.Load()
	return until != 0 && now().UnixNano() < until
}
