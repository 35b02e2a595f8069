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
	usedClasses := map[rules.Class]bool{rules.RejectClass: true, rules.DropClass: true}
	for k, f := range s.frontends {
		if s.poolByID(f.Pool).owner == nil {
			c.frontendUpdates = append(c.frontendUpdates, frontendUpdate{key: k, deleted: true})
		} else {
			usedClasses[f.Class], usedClasses[f.Class.Base()] = true, true
		}
	}

	for k := range s.masqueraded {
		if s.poolByID(s.frontends[k].Pool).owner == nil {
			c.deleteElement(StepClean, rules.Element{Set: rules.SetMasquerade, Key: k})
		}
	}

	usedEndpoints := make(map[uint32]bool, len(s.endpoints))
	for id, p := range s.pools {
		if p.owner != nil {
			for _, ep := range p.slots {
				usedEndpoints[ep] = true
			}
			continue
		}
		for _, set := range []rules.SetName{rules.SetSlot, rules.SetSourceRanges, rules.SetCount} {
			p.forEachElement(id, set, func(e rules.Element) {
				if e != rules.FallbackCounter {
					c.deleteElement(StepClean, e.KeyOnly())
				}
			})
		}
	}

	for ep := range s.endpoints {
		if !usedEndpoints[ep] {
			c.deleteElement(StepClean, rules.Element{Set: rules.SetEndpoint, Endpoint: ep})
		}
	}

	for class := range s.classes {
		if !usedClasses[class] {
			c.deleteElement(StepClean, rules.Element{Set: rules.SetClass, Class: class})
		}
	}

	for a, h := range s.addrs {
		if h.refCount == 0 && h.inKernel {
			c.deleteElement(StepClean, a.toElement())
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
		p := previous.poolByID(now.Pool)
		if !exists || len(f.SourceRanges) == 0 ||
			(p.owner != nil && p.owner.name != plan.Name && plan.WantsFrontend(p.owner.name, f.Key)) {
			continue
		}
		if !now.Class.HasSourceRanges || !model.PrefixesCover(admitted, slices.Collect(maps.Keys(p.sourceRanges))) {
			exposed = append(exposed, f.Key)
			now.Class = rules.DropClass
			c.frontendUpdates = append(c.frontendUpdates, frontendUpdate{key: f.Key, frontend: now})
		}
	}
	return c, exposed
}
