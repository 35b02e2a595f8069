// Package upstream chooses the backend for a request, connects to it, and tries another one where that does no harm.
//
// A Pool has the backends behind one port of a Service, and an Endpoint is one of them with its connections. A change
// of endpoints changes the Pool in place: requests under way go on to a backend that is gone, new ones go elsewhere.
package upstream

import (
	"sync"
	"sync/atomic"

	"minato/internal/model"
	"minato/internal/route"
	"minato/internal/route/table"
)

// Pools has the pools of one plan. It is immutable.
type Pools struct {
	dialer *Dialer
	byName table.Map[table.PoolName, *Pool]
}

// NewPools returns the pools of a plan without routes.
func NewPools(d *Dialer) Pools { return Pools{dialer: d} }

// Get returns a pool; nil if the plan does not have it.
func (ps Pools) Get(name table.PoolName) *Pool {
	p, _ := ps.byName.Get(name)
	return p
}

// Next returns the pools of the next plan. It touches only those that have changed, and they keep their identity,
// because requests are on their way through them. Call closeGone when requests see the result.
func (ps Pools) Next(old, next *route.Plan) (_ Pools, closeGone func()) {
	var removed []*Pool
	next.PoolChanges(old, func(name table.PoolName, planned *route.Pool) {
		pool := ps.Get(name)
		switch {
		case planned == nil:
			ps.byName = ps.byName.Delete(name)
			removed = append(removed, pool)
			return
		case pool == nil:
			pool = newPool(ps.dialer, name.Upstream)
			pool.service = name.Service
			ps.byName = ps.byName.Set(name, pool)
		}
		pool.applyPlan(planned)
	})

	return ps, func() {
		for _, p := range removed {
			p.applyPlan(nil)
		}
	}
}

// Close ends the connections of all pools.
func (ps Pools) Close() {
	for p := range ps.byName.Values() {
		p.applyPlan(nil)
	}
}

// Pool is the backends of one route.Pool, over its whole life. Ready and Has may be called on nil.
type Pool struct {
	Upstream  model.Upstream
	service   model.ServiceName // zero if it has none
	dialer    *Dialer
	server    Server // zero unless a URL names it
	endpoints atomic.Pointer[[]*Endpoint]
	finalPlan atomic.Pointer[route.Pool]   // what was planned at its end; nil before
	external  atomic.Pointer[externalName] // nil unless its endpoints come from a name

	mu      sync.Mutex // guards planned, and the changes of the fields above
	planned *route.Pool
}

func newPool(d *Dialer, u model.Upstream) *Pool {
	p := &Pool{dialer: d, Upstream: u}
	p.endpoints.Store(new([]*Endpoint))
	return p
}

// DisplayName names the pool in a sentence.
func (p *Pool) DisplayName() string {
	if p.service.Name == "" {
		return "the server of a snippet"
	}
	return "Service " + p.service.String()
}

// Ready reports whether there is a backend.
func (p *Pool) Ready() bool {
	if p == nil {
		return false
	}
	if len(*p.endpoints.Load()) > 0 || p.external.Load() != nil {
		return true
	}
	last := p.finalPlan.Load()
	return last != nil && last.Ready()
}

// HasEndpoint reports whether one of the backends has this Endpoint.ID.
func (p *Pool) HasEndpoint(id string) bool {
	return p != nil && endpointByID(*p.endpoints.Load(), id) != nil
}

// applyPlan takes over what is planned; nil is the pool's end. A backend that is gone gets nothing new: its requests
// under way go on, and its connections are closed with the last one. Those of logins end when they have been idle.
func (p *Pool) applyPlan(planned *route.Pool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.planned == planned && planned != nil {
		return
	}
	if planned == nil {
		p.finalPlan.Store(p.planned)
	}

	p.planned = planned
	if planned != nil && planned.External != (route.ExternalAddr{}) {
		p.external.Store(&externalName{ExternalAddr: planned.External}) // the next request replaces the endpoints
		return
	}

	var keys []backendKey
	if planned != nil {
		for _, b := range planned.Backends {
			keys = append(keys, backendKey{Addr: b.Addr, pod: b.Pod})
		}
	}

	p.setEndpointsLocked(keys)
	p.external.Store(nil)
}

// setEndpointsLocked keeps the endpoints that stay, with their connections. The mutex is held.
func (p *Pool) setEndpointsLocked(keys []backendKey) {
	stale := map[backendKey]*Endpoint{}
	for _, e := range *p.endpoints.Load() {
		stale[e.backendKey] = e
	}

	var next []*Endpoint
	for _, key := range keys {
		e := stale[key]
		delete(stale, key)
		if e == nil {
			e = p.newEndpoint(key)
		}
		next = append(next, e)
	}

	p.endpoints.Store(&next)
	for _, e := range stale {
		e.retire()
	}
}

func (p *Pool) newEndpoint(key backendKey) *Endpoint {
	u := p.Upstream
	if key.verifyTLS {
		u.Trust = new(model.BackendTrust)
	}
	return newEndpoint(key, p.dialer.newTransport(destination{p.service, key.Addr}, u))
}
