//go:build linux

package assign

import (
	"maps"
	"net/netip"
	"slices"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/rules"
	"minato/internal/model"
)

// Sweep returns the change that deletes all elements without a Service: leftovers of a previous process, and of changes
// that failed half-way. It examines everything, so it is used only after a start and after errors.
func Sweep(s *State) (c Change) {
	used := map[rules.Class]bool{rules.RejectClass: true, rules.DropClass: true}
	for k, f := range s.frontends {
		if s.pool(f.Pool).of == nil {
			c.targets = append(c.targets, target{key: k, gone: true})
		} else {
			used[f.Class], used[f.Class.Base()] = true, true
		}
	}

	for k := range s.masq {
		if s.pool(s.frontends[k].Pool).of == nil {
			c.del(StepClean, rules.Element{Set: rules.SetMasquerade, Key: k})
		}
	}

	needed := make(map[uint32]bool, len(s.endpoints))
	for id, p := range s.pools {
		if p.of != nil {
			for _, ep := range p.slots {
				needed[ep] = true
			}
			continue
		}
		for _, set := range []rules.SetName{rules.SetSlot, rules.SetSourceRanges, rules.SetCount} {
			p.each(id, set, func(e rules.Element) {
				if e != rules.FallbackCounter {
					c.del(StepClean, e.KeyOnly())
				}
			})
		}
	}

	for ep := range s.endpoints {
		if !needed[ep] {
			c.del(StepClean, rules.Element{Set: rules.SetEndpoint, Endpoint: ep})
		}
	}

	for class := range s.classes {
		if !used[class] {
			c.del(StepClean, rules.Element{Set: rules.SetClass, Class: class})
		}
	}

	for a, h := range s.addrs {
		if h.services == 0 && h.inKernel {
			c.del(StepClean, a.element())
		}
	}
	return c
}

// FailClosed is for a Service that cannot be programmed. It finds the frontends that still admit clients whom the plan
// excludes, and returns the change that drops new connections to them. exposed lists these frontends, including those
// that were closed before.
func FailClosed(previous *State, plan Plan) (c Change, exposed []nftables.Key) {
	if plan.ServicePlan == nil {
		return c, nil
	}

	var admitted []netip.Prefix // ranges of all frontends together, because frontends may share a pool
	for i := range plan.Frontends {
		admitted = append(admitted, plan.Frontends[i].SourceRanges...)
	}

	for i := range plan.Frontends {
		f := &plan.Frontends[i]
		now, exists := previous.frontends[f.Key]
		p := previous.pool(now.Pool)
		if !exists || len(f.SourceRanges) == 0 ||
			(p.of != nil && p.of.name != plan.Name && plan.WantsFrontend(p.of.name, f.Key)) {
			continue
		}
		if !now.Class.HasSourceRanges || !model.PrefixesCover(admitted, slices.Collect(maps.Keys(p.allow))) {
			exposed = append(exposed, f.Key)
			now.Class = rules.DropClass
			c.targets = append(c.targets, target{key: f.Key, to: now})
		}
	}
	return c, exposed
}
