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
func (all Pools) Get(name table.PoolName) *Pool {
	p, _ := all.byName.Get(name)
	return p
}

// Next returns the pools of the next plan. It touches only those that have changed, and they keep their identity,
// because requests are on their way through them. Call closeGone when requests see the result.
func (all Pools) Next(old, next *route.Plan) (_ Pools, closeGone func()) {
	var gone []*Pool
	next.PoolChanges(old, func(name table.PoolName, planned *route.Pool) {
		have := all.Get(name)
		switch {
		case planned == nil:
			all.byName = all.byName.Delete(name)
			gone = append(gone, have)
			return
		case have == nil:
			have = newPool(all.dialer, name.Upstream)
			have.service = name.Service
			all.byName = all.byName.Set(name, have)
		}
		have.update(planned)
	})

	return all, func() {
		for _, p := range gone {
			p.update(nil)
		}
	}
}

// Close ends the connections of all pools.
func (all Pools) Close() {
	for p := range all.byName.Values() {
		p.update(nil)
	}
}

// Pool is the backends of one route.Pool, over its whole life. Ready and Has may be called on nil.
type Pool struct {
	Upstream  model.Upstream
	service   model.ServiceName // zero if it has none
	dialer    *Dialer
	server    Server // zero unless a URL names it
	endpoints atomic.Pointer[[]*Endpoint]
	last      atomic.Pointer[route.Pool] // what was planned at its end; nil before
	external  atomic.Pointer[external]   // nil unless its endpoints come from a name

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
	last := p.last.Load()
	return last != nil && last.Ready()
}

// HasEndpoint reports whether one of the backends has this Endpoint.ID.
func (p *Pool) HasEndpoint(id string) bool { return p != nil && named(*p.endpoints.Load(), id) != nil }

// update takes over what is planned; nil is the pool's end. A backend that is gone gets nothing new: its requests
// under way go on, and its connections are closed with the last one. Those of logins end when they have been idle.
func (p *Pool) update(planned *route.Pool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.planned == planned && planned != nil {
		return
	}
	if planned == nil {
		p.last.Store(p.planned)
	}

	p.planned = planned
	if planned != nil && planned.External != (route.ExternalAddr{}) {
		p.external.Store(&external{ExternalAddr: planned.External}) // the next request replaces the endpoints
		return
	}

	var keys []backendKey
	if planned != nil {
		for _, b := range planned.Backends {
			keys = append(keys, backendKey{Addr: b.Addr, target: b.Pod})
		}
	}

	p.setEndpoints(keys)
	p.external.Store(nil)
}

// setEndpoints keeps the endpoints that stay, with their connections. The mutex is held.
func (p *Pool) setEndpoints(keys []backendKey) {
	gone := map[backendKey]*Endpoint{}
	for _, e := range *p.endpoints.Load() {
		gone[e.backendKey] = e
	}

	var next []*Endpoint
	for _, key := range keys {
		e := gone[key]
		delete(gone, key)
		if e == nil {
			e = p.newEndpoint(key)
		}
		next = append(next, e)
	}

	p.endpoints.Store(&next)
	for _, e := range gone {
		e.retire()
	}
}

func (p *Pool) newEndpoint(key backendKey) *Endpoint {
	u := p.Upstream
	if key.verified {
		u.Trust = new(model.BackendTrust)
	}
	return newEndpoint(key, p.dialer.transport(destination{p.service, key.Addr}, u))
}
