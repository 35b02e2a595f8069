package route

import (
	"slices"

	"minato/internal/model"
	"minato/internal/route/ingress"
	"minato/internal/route/table"
)

// CanaryPaths returns the paths of a canary Ingress for which a main Ingress has a rule.
func (p *Plan) CanaryPaths(ing *model.Ingress) []ingress.CanaryPath {
	return p.ClassView(ing.DedicatedClass).ingresses.CanaryPaths(ing)
}

// EffectiveRule returns rule with the weights that currently apply: the main backend takes over the share of a canary
// that has no ready endpoint. The proxy makes the same choice for each request. Other rules are returned unchanged.
func (p *Plan) EffectiveRule(rule *table.Rule) *table.Rule {
	isReady := func(name table.PoolName) bool { return p.Pool(name).Ready() }
	for i, backend := range rule.Backends {
		if backend.Weight == 0 || backend.ReadyPool(isReady) == backend.Pool {
			continue
		}

		// This backend is a canary without ready endpoints. Move its weight to the main backend, Backends[0].
		effective := *rule
		effective.Backends = slices.Clone(rule.Backends)
		effective.Backends[0].Weight += backend.Weight
		effective.Backends[i].Weight = 0
		return &effective // a rule has at most one canary
	}
	return rule
}

// PoolProblems returns the problem of every pool that has one. For a pool that only canaries use, the text says that
// requests go to the main backend instead of failing.
func (p *Plan) PoolProblems() map[table.PoolName]model.Finding {
	canaryUses := p.countCanaryUses()
	problems := map[table.PoolName]model.Finding{}
	for name, pool := range p.pools.All() {
		uses, _ := p.poolRefs.Get(name)
		onlyCanaries := uses == canaryUses[name]
		if problem := pool.problemFor(onlyCanaries); problem != nil {
			problems[name] = *problem
		}
	}
	return problems
}

func (p *Plan) countCanaryUses() map[table.PoolName]int {
	uses := map[table.PoolName]int{}
	for _, class := range append([]string{""}, p.DedicatedClasses()...) {
		for host := range p.ClassView(class).ingresses.Hosts().All() {
			for _, rule := range hostRules(host) {
				for _, backend := range rule.Backends {
					if backend.Fallback != nil { // only canaries have a fallback
						uses[backend.Pool]++
					}
				}
			}
		}
	}
	return uses
}
