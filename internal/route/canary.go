package route

import (
	"slices"

	"minato/internal/model"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
)

// CanaryPaths returns the paths of a canary Ingress for which a main Ingress has a rule.
func (p *Plan) CanaryPaths(i *model.Ingress) []ingress.CanaryPath {
	return p.ClassView(i.DedicatedClass).ingresses.CanaryPaths(i)
}

// EffectiveRule returns a rule with the weights that requests get now: the main backend takes the share of a canary
// that has no ready endpoint. The proxy makes the same choice for each request. Other rules are returned as they are.
func (p *Plan) EffectiveRule(r *table.Rule) *table.Rule {
	ready := func(n table.PoolName) bool { return p.Pool(n).Ready() }
	for n, b := range r.Backends {
		if b.Weight == 0 || b.ReadyPool(ready) == b.Pool {
			continue
		}

		effective := *r
		effective.Backends = slices.Clone(r.Backends)
		effective.Backends[0].Weight += b.Weight
		effective.Backends[n].Weight = 0
		return &effective // a rule has at most one canary
	}
	return r
}

// PoolProblems returns the problems of all pools that have one. If only canaries use a pool, no request fails.
func (p *Plan) PoolProblems() map[table.PoolName]model.Finding {
	canaryUses := p.countCanaryUses()
	problems := map[table.PoolName]model.Finding{}
	for name, pool := range p.pools.All() {
		uses, _ := p.poolRefs.Get(name)
		if problem := pool.problemFor(uses == canaryUses[name]); problem != nil {
			problems[name] = *problem
		}
	}
	return problems
}

// countCanaryUses returns how many rules have each pool as their canary.
func (p *Plan) countCanaryUses() map[table.PoolName]int {
	uses := map[table.PoolName]int{}
	for _, class := range append([]string{""}, p.Classes()...) {
		for h := range p.ClassView(class).ingresses.Hosts().All() {
			for _, r := range hostRules(h) {
				for _, b := range r.Backends {
					if b.Fallback != nil {
						uses[b.Pool]++
					}
				}
			}
		}
	}
	return uses
}
