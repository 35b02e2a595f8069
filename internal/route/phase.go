package route

import (
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Withdraw returns the plan for the first of the two phases of an update. It is p without the backends that next no
// longer has, and with the access control that next adds. Requests keep their routes until the second phase, Publish.
// So a request that both plans can serve never fails.
func (p *Plan) Withdraw(next *Plan) *Plan {
	// If the routes differ, lookups in the interim plan also consult next, to find the added access control.
	interim := *p
	interim.upcoming = nil
	if !next.sameTables(p) {
		interim.upcoming = next
	}

	next.pools.Diff(p.pools, func(name table.PoolName, old, updated *Pool) {
		if old == nil || updated == nil {
			return
		}

		// Remove the old backends, unless that would empty a pool whose requests can be served after Publish. That is
		// possible if the pool gets new backends, or if the routes change.
		remaining := old.intersectBackends(updated)
		staysUnavailable := !updated.Ready() && interim.upcoming == nil
		if len(remaining.Backends) > 0 || staysUnavailable {
			interim.pools = interim.pools.Set(name, remaining)
		}
	})
	return &interim
}

// interimRule returns the rule for a request between the Withdraw and Publish phases of an update. current is the
// request's rule before the update. next is its rule afterwards, or nil if it has none. The current backends never get
// less protection than the current rule gives them.
func interimRule(current, next *table.Rule) *table.Rule {
	switch {
	case next == nil:
		return nil
	case !next.RestrictsAccess():
		return current
	case next.BlocksAll() || current.SamePools(next):
		return next // next needs no new pool, so it can be used at once
	case current.FailsClosed() || !next.AtLeastAsStrict(current): // the access control of next could be weaker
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

// interimPassthroughRule is like interimRule for the TLS passthrough rule of a host. next is the host after Publish, and
// may be nil. If next terminates TLS in order to restrict access, passthrough stops at once.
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

// HoldPools returns p, except that the pools of the Services that isHeld selects stay as they are in the published
// plan. Such a pool gets no backends if the published plan lacks it. isHeld is called only for pools that differ, so
// the cost is proportional to the change.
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
