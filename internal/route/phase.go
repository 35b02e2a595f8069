package route

import (
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Withdraw returns the interim plan to use while switching from p to next. The interim plan keeps the routes of p, but
// already drops the backends that next removes, and enforces the access control that next adds. A request that both p
// and next can serve never fails during the switch. The second phase, Publish, then installs next.
func (p *Plan) Withdraw(next *Plan) *Plan {
	// If the routes differ, lookups in the interim plan also consult next, to find the added access control.
	interim := *p
	interim.upcoming = nil
	if !next.SameTables(p) {
		interim.upcoming = next
	}

	next.pools.Diff(p.pools, func(name table.PoolName, old, updated *Pool) {
		if old == nil || updated == nil {
			return
		}

		// Drop the removed backends now, unless no backend would be left and next can still serve the pool's requests. next
		// may serve them with new backends, or with different routes.
		remaining := old.intersectBackends(updated)
		staysUnavailable := !updated.Ready() && interim.upcoming == nil
		if len(remaining.Backends) > 0 || staysUnavailable {
			interim.pools = interim.pools.Set(name, remaining)
		}
	})
	return &interim
}

// interimRule returns the rule for a request while the plan from Withdraw is in use. current is the request's rule
// before the update. next is its rule afterwards, or nil if it has none. The result never protects the current backends
// less than current does.
func interimRule(current, next *table.Rule) *table.Rule {
	switch {
	case next == nil:
		return nil
	case !next.RestrictsAccess():
		return current
	case next.BlocksAll() || current.SamePools(next):
		return next // next needs no new pool, so it can be used at once
	case current.FailsClosed() || !next.AtLeastAsStrict(current): // never weaken the current access control
		return current
	}

	// Combine the current backends with the new access control.
	policy := *current.Policy
	policy.Access = next.Policy.Access
	combined := *current
	combined.Policy = &policy
	combined.AuthPool = next.AuthPool
	return &combined
}

// interimPassthroughRule is like interimRule, for the TLS passthrough rule of a host. next is the host after the
// update, and may be nil. If next has no passthrough rule and restricts access, passthrough stops at once.
func interimPassthroughRule(current *table.Rule, next *table.Host) *table.Rule {
	switch {
	case next == nil:
		return nil
	case next.Passthrough != nil:
		return interimRule(current, next.Passthrough)
	case slices.ContainsFunc(next.Rules.All(), (*table.Rule).RestrictsAccess):
		return nil
	}
	return current
}

// intersectBackends returns a copy of p with only the backends whose addresses are also in other.
func (p *Pool) intersectBackends(other *Pool) *Pool {
	isRemoved := func(backend *model.Backend) bool {
		return !slices.ContainsFunc(other.Backends, func(b *model.Backend) bool { return b.Addr == backend.Addr })
	}

	result := *p
	result.Backends = slices.DeleteFunc(slices.Clone(p.Backends), isRemoved)
	return &result
}

// HoldPools returns a copy of p in which some Services keep the backends that they have in published. isHeld selects
// those Services. If published has no pool for such a Service, the pool gets no backends. isHeld is called only for
// pools that differ, so the cost is proportional to the change.
func (p *Plan) HoldPools(isHeld func(model.ServiceName) bool, published *Plan) *Plan {
	if isHeld == nil {
		return p
	}

	result := *p
	p.pools.Diff(published.pools, func(name table.PoolName, old, updated *Pool) {
		if updated == nil || !isHeld(name.Service) {
			return
		}
		if old == nil {
			empty := *updated
			empty.Backends = nil
			old = &empty
		}
		result.pools = result.pools.Set(name, old)
	})
	return &result
}
