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

// SweepOrphans returns the change that deletes all elements that belong to no Service. These are left over from a
// previous process, or from changes that failed halfway. Sweep visits every element, so it is used only after startup
// and after errors.
func SweepOrphans(s *State) Change {
	var change Change

	// Delete the frontends whose pool has no owner, and note the classes that the others use.
	usedClasses := map[rules.Class]bool{rules.RejectClass: true, rules.DropClass: true}
	for key, frontend := range s.frontends {
		if s.poolByID(frontend.PoolID).owner == nil {
			change.frontendUpdates = append(change.frontendUpdates, frontendUpdate{key: key, deleted: true})
			continue
		}
		usedClasses[frontend.Class] = true
		usedClasses[frontend.Class.WithoutSourceRanges()] = true
	}

	for key := range s.masqueraded {
		if s.poolByID(s.frontends[key].PoolID).owner == nil {
			change.deleteElement(StepClean, rules.Element{Set: rules.MasqueradeSet, Key: key})
		}
	}

	// Empty the pools without an owner, and note the endpoints that the others use.
	usedEndpoints := make(map[uint32]bool, len(s.endpoints))
	for poolID, pool := range s.pools {
		if pool.owner == nil {
			change.deletePoolElements(poolID, pool)
			continue
		}
		for _, id := range pool.slots {
			usedEndpoints[id] = true
		}
	}

	for id := range s.endpoints {
		if !usedEndpoints[id] {
			change.deleteElement(StepClean, rules.Element{Set: rules.EndpointAddrMap, EndpointID: id})
		}
	}

	for class := range s.classes {
		if !usedClasses[class] {
			change.deleteElement(StepClean, rules.Element{Set: rules.ClassChainMap, Class: class})
		}
	}

	for addr, usage := range s.addrs {
		if usage.refCount == 0 && usage.inKernel {
			change.deleteElement(StepClean, addr.toElement())
		}
	}
	return change
}

// deletePoolElements deletes the slots, source ranges and counters of a pool, except for the fallback counter.
func (c *Change) deletePoolElements(poolID uint32, p *pool) {
	for _, set := range []rules.SetName{rules.PoolSlotMap, rules.SourceRangeSet, rules.PoolCounterSet} {
		p.forEachElement(poolID, set, func(e rules.Element) {
			if e != rules.FallbackCounter {
				c.deleteElement(StepClean, e.KeyOnly())
			}
		})
	}
}

// FailClosed enforces the source ranges of a Service that cannot be programmed. Its old frontends may admit
// clients that the new ranges exclude, so the returned change drops all new connections to them. exposed lists these
// frontends, even if an earlier call has already closed them.
func FailClosed(previous *State, plan Plan) (change Change, exposed []nftables.Key) {
	if plan.ServicePlan == nil {
		return change, nil
	}

	// The kernel stores source ranges per pool, and frontends may share a pool. So combine the ranges of all frontends.
	var allowed []netip.Prefix
	for i := range plan.Frontends {
		allowed = append(allowed, plan.Frontends[i].SourceRanges...)
	}

	for i := range plan.Frontends {
		planned := &plan.Frontends[i]
		current, exists := previous.frontends[planned.Key]
		if !exists || len(planned.SourceRanges) == 0 {
			continue
		}
		pool := previous.poolByID(current.PoolID)
		// The frontend belongs to another Service, so leave it alone.
		if plan.conflictsWith(pool.owner, planned.Key) {
			continue
		}
		// The old source ranges are safe if they admit no client that the new ones exclude.
		programmed := model.SourceFilter{AdmitsCluster: current.Class.AdmitsCluster}
		if current.Class.HasSourceRanges {
			programmed.Ranges = slices.Collect(maps.Keys(pool.sourceRanges))
		}
		if (model.SourceFilter{Ranges: allowed, AdmitsCluster: planned.AdmitsCluster}).Covers(programmed) {
			continue
		}

		exposed = append(exposed, planned.Key)
		current.Class = rules.DropClass
		change.frontendUpdates = append(change.frontendUpdates, frontendUpdate{key: planned.Key, frontend: current})
	}
	return change, exposed
}
