package ipam

import (
	"maps"
	"slices"

	"minato/internal/model"
)

// ServiceSet is a set of Services.
type ServiceSet = map[model.ServiceName]bool

// IncrementalAllocator decides about one snapshot after the other, as Allocate would. It looks only at the Services
// that have changed, at those that share an address with them, and at those that still wait for something. The zero
// value is ready.
type IncrementalAllocator struct {
	lastSnapshot *model.Snapshot
	allocator    *allocator
	pending      ServiceSet // whose decisions may change although they do not
}

// Next returns a Plan with the decisions that may be new, all that have a Problem or must be written, and those about
// the Services in also. If Services can no longer share an address, the edited ones leave it, however old they are.
func (f *IncrementalAllocator) Next(s *model.Snapshot, given RecentAssignments, edited, also ServiceSet) *Plan {
	l := s.LoadBalancing
	last := f.lastSnapshot
	f.lastSnapshot = nil // so that the next call starts anew after a panic
	if l == nil || l.Elsewhere != "" {
		return nil
	}

	names := f.pending
	var changes model.Changes
	if last != nil {
		changes = model.Diff(last, s)
	}

	if last == nil || changes.LoadBalancing || NodeChangesAffectPlan(l, changes.NodeChanges) {
		f.allocator = newAllocator(s)
		names = ServiceSet{}
		for svc := range s.Services() {
			if !isIrrelevant(svc) {
				names[svc.Name] = true
			}
		}
	} else {
		for _, c := range changes.Services {
			if !SameAllocationInputs(c.Old, c.New) {
				names[c.Name] = true
			}
		}
	}

	f.pending = ServiceSet{}
	maps.Copy(f.pending, edited)
	for name := range given {
		f.pending[name] = true
	}

	maps.Copy(names, f.pending)
	maps.Copy(names, also)
	p := &Plan{Revision: s.Revision, Warnings: slices.Concat(l.Notes, checkNodeNetworks(l), checkInterfaceNetworks(s))}
	services := f.releaseServices(s, given, names)
	if len(l.Pools) == 0 && l.Problem == "" {
		p.Decisions = decideWithoutPools(l, services, given)
	} else {
		p.Decisions = f.decideServices(services, given, edited)
	}

	for _, d := range p.Decisions {
		if d.Changed() || d.Problem.Text != "" {
			f.pending[d.Service] = true
		}
	}

	slices.SortFunc(p.Decisions, func(a, b Decision) int { return a.Service.Compare(b.Service) })
	p.AssignedCounts = maps.Clone(f.allocator.assignedCounts)
	f.lastSnapshot = s
	return p
}

// releaseServices makes the allocator forget the named Services, and returns those that exist. It does the same for all that
// have one of their addresses, because the age of each decides who keeps it.
func (f *IncrementalAllocator) releaseServices(
	s *model.Snapshot, given RecentAssignments, names ServiceSet,
) (services []*model.Service) {
	for queue := slices.Collect(maps.Keys(names)); len(queue) > 0; queue = queue[1:] {
		f.allocator.releaseService(queue[0])
		svc := s.Service(queue[0])
		if svc == nil {
			continue
		}

		lean := *svc // the allocator must not keep old endpoints alive
		lean.Slices = nil
		services = append(services, &lean)
		for _, addr := range given.statusAddrs(svc) {
			for _, other := range f.allocator.holders[addr] {
				if !names[other.svc.Name] {
					names[other.svc.Name], queue = true, append(queue, other.svc.Name)
				}
			}
		}
	}
	return services
}

func (f *IncrementalAllocator) decideServices(
	services []*model.Service, given RecentAssignments, edited ServiceSet,
) (all []Decision) {
	a := f.allocator
	var requests []*request
	for _, svc := range services {
		r := &request{svc: svc}
		switch {
		case !a.config.Serves(svc):
			a.reserveUnmanaged(svc)
		case a.config.HasForeignStatus(svc):
			a.reserveUnmanaged(svc)
			all = append(all, foreignStatusDecision(svc))
		default:
			r = newRequest(svc, given.statusAddrs(svc))
			r.edited = edited[svc.Name]
			requests = append(requests, r)
		}
		a.requests[svc.Name] = r
	}

	a.allocateAll(requests)
	for _, r := range requests {
		all = append(all, r.toDecision())
		if r.isWaitingForAddr(a.config) {
			f.pending[r.svc.Name] = true
		}
	}
	return all
}
