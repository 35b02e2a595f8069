// Package upstream chooses a backend for a request, connects to it, and retries on another backend when that is safe.
//
// A Pool holds the backends of one Service port, and an Endpoint is one backend with its connections. When the
// endpoints change, the Pool is updated in place: requests in flight finish on a removed backend, and new requests go
// elsewhere.
package upstream

import (
	"cmp"
	"sync"
	"sync/atomic"

	"minato/internal/model"
	"minato/internal/model/observed"
	"minato/internal/route"
	"minato/internal/route/table"
)

// Pools is the immutable set of backend pools of one routing plan.
type Pools struct {
	dialer *Dialer
	byName table.Map[table.PoolName, *Pool]
}

// NewPools returns an empty set of pools that connect through d.
func NewPools(d *Dialer) Pools { return Pools{dialer: d} }

// Get returns the named pool, or nil if the plan has none.
func (ps Pools) Get(name table.PoolName) *Pool {
	p, _ := ps.byName.Get(name)
	return p
}

// Next returns the pools for the next plan. It updates changed pools in place, because requests are still using them.
// Call closeRemoved once new requests use the result.
func (ps Pools) Next(old, next *route.Plan) (_ Pools, closeRemoved func()) {
	var removed []*Pool
	next.PoolChanges(old, func(name table.PoolName, planned *route.Pool) {
		pool := ps.Get(name)
		if planned == nil {
			ps.byName = ps.byName.Delete(name)
			removed = append(removed, pool)
			return
		}

		if pool == nil {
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

// Close closes every pool. Requests in flight still finish.
func (ps Pools) Close() {
	for p := range ps.byName.Values() {
		p.applyPlan(nil)
	}
}

// Pool holds the live endpoints of one route.Pool, and persists across plan updates. Ready, HasEndpoint and
// BackendID may be called on a nil Pool.
type Pool struct {
	Upstream        model.Upstream
	service         model.ServiceName // zero if the backends do not belong to a Service
	backendID       atomic.Pointer[observed.BackendID]
	dialer          *Dialer
	server          Server // set only for pools from Resolver.ServerPool
	endpoints       atomic.Pointer[[]*Endpoint]
	planBeforeClose atomic.Pointer[route.Pool]   // nil while the pool is open
	externalName    atomic.Pointer[externalName] // nil unless the endpoints come from a DNS name

	mu      sync.Mutex // guards planned, and serializes writes to the fields above
	planned *route.Pool
}

func newPool(d *Dialer, u model.Upstream) *Pool {
	p := &Pool{dialer: d, Upstream: u}
	p.endpoints.Store(new([]*Endpoint))
	p.backendID.Store(new(observed.BackendID))
	return p
}

// copyWithPlan returns a new pool that has the settings of p and the backends in planned. It shares no connections
// with p.
func (p *Pool) copyWithPlan(planned *route.Pool) *Pool {
	pool := newPool(p.dialer, p.Upstream)
	pool.server = p.server
	pool.service = p.service
	pool.applyPlan(planned)
	return pool
}

// DisplayName returns a description of the pool for use in messages, such as "Service default/web".
func (p *Pool) DisplayName() string {
	if p.service.Name == "" {
		return "the server of a snippet"
	}
	return "Service " + p.service.String()
}

// BackendID identifies the pool's Service and port, even if they do not exist.
func (p *Pool) BackendID() observed.BackendID {
	if p == nil {
		return observed.BackendID{}
	}
	return *p.backendID.Load()
}

// Ready reports whether the pool has a backend, or a DNS name that may resolve to one.
func (p *Pool) Ready() bool {
	if p == nil {
		return false
	}
	if len(*p.endpoints.Load()) > 0 || p.externalName.Load() != nil {
		return true
	}
	finalPlan := p.planBeforeClose.Load()
	return finalPlan != nil && finalPlan.Ready()
}

// HasEndpoint reports whether the pool contains an Endpoint with the given ID.
func (p *Pool) HasEndpoint(id string) bool {
	return p != nil && endpointByID(*p.endpoints.Load(), id) != nil
}

// applyPlan updates the pool's endpoints to match planned; nil closes the pool. A removed backend gets no new requests,
// and its connections are closed when its last request finishes. Private NTLM connections stay until their idle
// timeout.
func (p *Pool) applyPlan(planned *route.Pool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.planned == planned && planned != nil {
		return
	}

	// A nil plan closes the pool. Remember its backends for the requests that have already matched its route.
	if planned == nil {
		p.planBeforeClose.Store(p.planned)
	} else {
		id := observed.NewBackendID(p.service, cmp.Or(planned.ServicePort, planned.Name.Port))
		p.backendID.Store(&id)
	}
	p.planned = planned

	if planned != nil && planned.External != (route.ExternalAddr{}) {
		p.externalName.Store(&externalName{ExternalAddr: planned.AddrToResolve()}) // the next request resolves the name
		return
	}

	var keys []backendKey
	if planned != nil {
		for _, b := range planned.Backends {
			keys = append(keys, backendKey{Addr: b.Addr, pod: b.Pod})
		}
	}
	p.setEndpointsLocked(keys)
	p.externalName.Store(nil)
}

// setEndpointsLocked replaces the pool's endpoints. Unchanged endpoints keep their connections, and removed ones are
// retired. The caller must hold p.mu.
func (p *Pool) setEndpointsLocked(keys []backendKey) {
	// Keep each endpoint whose key is still listed. Those left in unmatched are retired.
	unmatched := map[backendKey]*Endpoint{}
	for _, e := range *p.endpoints.Load() {
		unmatched[e.backendKey] = e
	}

	var next []*Endpoint
	for _, key := range keys {
		e := unmatched[key]
		delete(unmatched, key)
		if e == nil {
			e = p.newEndpoint(key)
		}
		next = append(next, e)
	}

	p.endpoints.Store(&next)
	for _, e := range unmatched {
		e.retire()
	}
}

func (p *Pool) newEndpoint(key backendKey) *Endpoint {
	u := p.Upstream
	// An empty BackendTrust verifies the certificate against the system roots.
	if key.verifyTLS {
		u.Trust = new(model.BackendTrust)
	}
	dest := destination{service: p.service, addr: key.Addr}
	return newEndpoint(key, p.dialer.newTransport(dest, u))
}
