package route

import (
	"slices"

	"minato/internal/model"
	"minato/internal/route/table"
)

// Withdraw returns p without the backends that next no longer has, and with the protection that next adds. It is for
// the phase of the same name. Requests keep their routes until Publish, so one that both plans serve never fails.
func (p *Plan) Withdraw(next *Plan) *Plan {
	out := *p
	out.next = nil
	if !next.sameTables(p) {
		out.next = next
	}

	next.pools.Diff(p.pools, func(name table.PoolName, old, pool *Pool) {
		if old == nil || pool == nil {
			return
		}
		// The last backends stay if Publish may soon give their requests to others.
		left := old.intersectBackends(pool)
		if len(left.Backends) > 0 || (!pool.Ready() && out.next == nil) {
			out.pools = out.pools.Set(name, left)
		}
	})
	return &out
}

// withdrawRule returns the rule for a request between the phases. next is its rule after Publish, and may be nil. The
// backends of r never get less protection than r gives them.
func withdrawRule(r, next *table.Rule) *table.Rule {
	switch {
	case next == nil:
		return nil
	case !next.RestrictsAccess():
		return r
	case next.BlocksAll(), r.SamePools(next):
		return next // it needs no new pool
	case r.FailsClosed() || !next.AtLeastAsStrict(r):
		return r
	}

	out := *r
	policy := *r.Policy
	out.Policy, policy.Access, out.AuthPool = &policy, next.Policy.Access, next.AuthPool
	return &out
}

// withdrawPassthrough is withdrawRule for the TLS connections of a host, whose next state may be nil. If that
// terminates TLS to protect requests, the proxy does so at once.
func withdrawPassthrough(r *table.Rule, next *table.Host) *table.Rule {
	switch {
	case next == nil:
		return nil
	case next.Passthrough != nil:
		return withdrawRule(r, next.Passthrough)
	case slices.ContainsFunc(next.Rules.All(), (*table.Rule).RestrictsAccess):
		return nil
	}
	return r
}

func (p *Pool) intersectBackends(next *Pool) *Pool {
	out := *p
	out.Backends = slices.DeleteFunc(slices.Clone(p.Backends), func(b *model.Backend) bool {
		return !slices.ContainsFunc(next.Backends, func(n *model.Backend) bool { return n.Addr == b.Addr })
	})
	return &out
}

// Hold returns p, but with the pools that shown has for held Services. Pools that shown does not have get no backends.
// It asks only about the pools that differ, so it costs as much as the change.
func (p *Plan) Hold(held func(model.ServiceName) bool, shown *Plan) *Plan {
	if held == nil {
		return p
	}

	out := *p
	p.pools.Diff(shown.pools, func(name table.PoolName, have, pool *Pool) {
		if pool == nil || !held(name.Service) {
			return
		}
		if have == nil {
			empty := *pool
			empty.Backends = nil
			have = &empty
		}
		out.pools = out.pools.Set(name, have)
	})
	return &out
}
