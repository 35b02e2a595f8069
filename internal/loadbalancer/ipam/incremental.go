package ipam

import (
	"maps"
	"slices"

	"minato/internal/model"
)

// ServiceSet is a set of Service names.
type ServiceSet = map[model.ServiceName]bool

// IncrementalAllocator makes the same decisions as Allocate for a sequence of snapshots. It revisits only the Services
// that changed, those that share an address with them, and those that are still pending. The zero value is ready to
// use.
type IncrementalAllocator struct {
	lastSnapshot      *model.Snapshot
	allocator         *allocator
	servicesToRevisit ServiceSet // Services that the next call must revisit even if they do not change
}

// Next returns a Plan for s, or nil if no address may be assigned or released. The Plan is partial. It covers the
// Services in include, and those whose decision may have changed, has a Problem, or still has to be written.
//
// edited lists Services that were just edited. If Services can no longer share an address, the edited ones lose it,
// regardless of their age.
func (ia *IncrementalAllocator) Next(s *model.Snapshot, recent RecentAssignments, edited, include ServiceSet) *Plan {
	config := s.LoadBalancing
	last := ia.lastSnapshot
	ia.lastSnapshot = nil // restored at the end, so that the call after a panic starts from scratch
	if config == nil || config.OtherLoadBalancer != "" {
		return nil
	}

	// Decide which Services to revisit. A Service that was just edited, or whose status was just written, is revisited
	// both now and in the next call.
	dirty := ia.syncAllocator(last, s)
	ia.servicesToRevisit = ServiceSet{}
	maps.Copy(ia.servicesToRevisit, edited)
	for name := range recent {
		ia.servicesToRevisit[name] = true
	}
	maps.Copy(dirty, ia.servicesToRevisit)
	maps.Copy(dirty, include)

	plan := &Plan{
		Revision: s.Revision,
		Warnings: slices.Concat(config.Notes, checkNodeNetworks(config), checkInterfaceNetworks(s)),
	}
	// Remove the dirty Services from the allocator, and allocate their addresses again.
	services := ia.releaseServices(s, recent, dirty)
	if len(config.Pools) == 0 && config.Problem == "" {
		plan.Decisions = decideWithoutPools(config, services, recent)
	} else {
		plan.Decisions = ia.decideServices(services, recent, edited)
	}

	// Revisit a Service until its status is written and its problem is solved.
	for _, d := range plan.Decisions {
		if d.Changed() || d.Problem.Text != "" {
			ia.servicesToRevisit[d.Service] = true
		}
	}

	slices.SortFunc(plan.Decisions, func(a, b Decision) int { return a.Service.Compare(b.Service) })
	plan.AssignedCounts = maps.Clone(ia.allocator.assignedCounts)
	ia.lastSnapshot = s
	return plan
}

// syncAllocator returns the Services to revisit: those left over from the previous call, and those that differ between
// last and s. If last is nil or a change affects the pools, it starts a new allocator, and returns every Service that
// needs or uses an address.
func (ia *IncrementalAllocator) syncAllocator(last, s *model.Snapshot) ServiceSet {
	var changes model.Changes
	if last != nil {
		changes = model.Diff(last, s)
	}

	if last == nil || changes.LoadBalancingChanged || NodeChangesAffectPlan(s.LoadBalancing, changes.NodeChanges) {
		ia.allocator = newAllocator(s)
		dirty := ServiceSet{}
		for svc := range s.Services() {
			if !isIrrelevantToAllocation(svc) {
				dirty[svc.Name] = true
			}
		}
		return dirty
	}

	dirty := ia.servicesToRevisit
	for _, change := range changes.Services {
		if !SameAllocationInputs(change.Old, change.New) {
			dirty[change.Name] = true
		}
	}
	return dirty
}

// releaseServices removes the dirty Services from the allocator, and returns those that still exist.
func (ia *IncrementalAllocator) releaseServices(
	s *model.Snapshot, recent RecentAssignments, dirty ServiceSet,
) []*model.Service {
	var services []*model.Service
	queue := slices.Collect(maps.Keys(dirty))
	for len(queue) > 0 {
		name := queue[0]
		queue = queue[1:]

		ia.allocator.releaseService(name)
		svc := s.Service(name)
		if svc == nil {
			continue
		}

		withoutEndpoints := *svc // the allocator must not keep old endpoints in memory
		withoutEndpoints.Slices = nil
		services = append(services, &withoutEndpoints)

		// Revisit the Services that share an address with this one too, because a conflict is resolved by comparing their
		// ages.
		for _, addr := range recent.statusAddrs(svc) {
			for _, holder := range ia.allocator.holdersByAddr[addr] {
				if !dirty[holder.svc.Name] {
					dirty[holder.svc.Name] = true
					queue = append(queue, holder.svc.Name)
				}
			}
		}
	}
	return services
}

// decideServices allocates addresses for the Services that minato manages, and reserves the addresses of the others.
func (ia *IncrementalAllocator) decideServices(
	services []*model.Service, recent RecentAssignments, edited ServiceSet,
) []Decision {
	a := ia.allocator
	var decisions []Decision
	var requests []*request
	for _, svc := range services {
		// An unmanaged Service gets an empty request, so that releaseService can later remove its reservations.
		req := &request{svc: svc}
		switch {
		case !a.config.Serves(svc):
			a.reserveUnmanaged(svc)
		case a.config.HasForeignStatus(svc):
			a.reserveUnmanaged(svc)
			decisions = append(decisions, foreignStatusDecision(svc))
		default:
			req = newRequest(svc, recent.statusAddrs(svc))
			req.wasJustEdited = edited[svc.Name]
			requests = append(requests, req)
		}
		a.requests[svc.Name] = req
	}

	a.allocateAll(requests)
	for _, req := range requests {
		decisions = append(decisions, req.toDecision())
		if req.isWaitingForAddr(a.config) {
			ia.servicesToRevisit[req.svc.Name] = true
		}
	}
	return decisions
}
