package upstream

import (
	"time"
	"weak"

	"minato/internal/model"
	"minato/internal/proxy/message"
	"minato/internal/route"
)

// externalName is the DNS name from which a pool gets its endpoints. The resolved endpoints are valid until expiresAt,
// or until the plan changes. An externalName is immutable.
type externalName struct {
	route.ExternalAddr
	plan      weak.Pointer[route.Plan] // weak, so that an idle pool does not keep an old snapshot in memory
	expiresAt time.Time
}

// refreshExternalName repeats the DNS lookup for the pool's endpoints if the last result has expired. It does nothing
// unless the pool is for an ExternalName Service or a URL.
func (p *Pool) refreshExternalName() error {
	for {
		current := p.externalName.Load()
		if current == nil {
			return nil
		}

		resolver := p.dialer.Resolver
		plan := resolver.Plan()
		if current.plan.Value() == plan && time.Now().Before(current.expiresAt) {
			return nil
		}

		target := resolveTarget{ExternalAddr: current.ExternalAddr, Server: p.server}
		keys, err := resolver.resolveBackends(p.dialer.BaseContext, target, model.TCP)
		// Cache a successful result for a second. Do not cache a failure.
		next := &externalName{ExternalAddr: current.ExternalAddr}
		if err == nil {
			next.plan = weak.Make(plan)
			next.expiresAt = time.Now().Add(time.Second)
		}

		if !p.setResolvedEndpoints(next, keys) {
			continue // the pool's name changed in the meantime
		}
		if err != nil {
			return message.DialError{Err: err}
		}
		return nil
	}
}

// setResolvedEndpoints replaces the pool's endpoints with the resolved addresses of name. It returns false and changes
// nothing if the pool no longer uses that name.
func (p *Pool) setResolvedEndpoints(name *externalName, keys []backendKey) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	current := p.externalName.Load()
	if current == nil || current.ExternalAddr != name.ExternalAddr {
		return false
	}

	p.setEndpointsLocked(keys)
	p.externalName.Store(name)
	return true
}
