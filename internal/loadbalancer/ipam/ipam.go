// Package ipam decides which Services of type LoadBalancer get which addresses from the pools of a snapshot.
//
// Allocate is a pure function. It keeps the address in the status of a Service as long as that address is still right.
// So the API is the only record of allocations, and unrelated changes move nothing. The annotations, and the words of
// most reasons, are those of MetalLB (its internal/allocator and controller/service.go), so that clusters can switch.
//
// It writes nothing: package statuswriter does. It does not decide which node announces an address: package announce
// does.
package ipam

import (
	"cmp"
	"net/netip"
	"reflect"
	"slices"

	"minato/internal/model"
)

// Decision is which addresses a Service gets.
type Decision struct {
	Service       model.ServiceName
	PreviousAddrs []netip.Addr  // in its status
	Addrs         []netip.Addr  // that its status must have, at most one of each family
	Pool          string        // of the first of Addrs
	ReleaseReason string        // why it loses an address that it had
	Problem       model.Finding // why it gets no address, or not the one it asks for; may be zero
	// another load balancer has written its status, which stays as it is; Problem says so
	OwnedByOtherLoadBalancer bool
}

// Changed reports whether the status must be written.
func (d *Decision) Changed() bool { return !slices.Equal(d.PreviousAddrs, d.Addrs) }

// Plan is the decisions for one snapshot.
type Plan struct {
	Revision       uint64
	Decisions      []Decision         // in the order of the names of their Services
	Warnings       []model.ConfigNote // about the pools
	AssignedCounts map[PoolFamily]int // how many addresses Services have once all decisions are written
}

// PoolFamily is the addresses of one IP family in the pools of an object.
type PoolFamily struct {
	Object model.ConfigObject
	IPv6   bool
}

// RecentAssignments are addresses that were written to the status of Services, and may not be in the snapshot yet.
type RecentAssignments map[model.ServiceName][]netip.Addr

// Allocate decides about every Service of ours in s. The addresses in given count as the status of their Services,
// because the snapshot may be older than the last write. Allocate returns nil before the pools are known, and while
// another load balancer runs: then no address may be given or taken back.
func Allocate(s *model.Snapshot, given RecentAssignments) *Plan {
	return new(IncrementalAllocator).Next(s, given, nil, nil)
}

// foreignStatusDecision is the decision about a Service whose status belongs to another load balancer.
func foreignStatusDecision(s *model.Service) Decision {
	first := ""
	if s.LoadBalancer.StatusAuthor == model.AuthorCloud {
		first = "remove its finalizer, and "
	}
	return Decision{
		Service:                  s.Name,
		PreviousAddrs:            s.LoadBalancerAddrs,
		Addrs:                    s.LoadBalancerAddrs,
		OwnedByOtherLoadBalancer: true,
		Problem: allocationProblemf("another load balancer has written its status, so minato leaves the Service alone").
			Fixf("if that one is gone, %sadd the address to a pool or clear status.loadBalancer", first),
	}
}

// statusAddrs returns the addresses in the status of a Service, as last written or seen.
func (g RecentAssignments) statusAddrs(s *model.Service) []netip.Addr {
	if addrs, ok := g[s.Name]; ok {
		return addrs
	}
	return s.LoadBalancerAddrs
}

// decideWithoutPools decides for a cluster without pools. It takes back only the addresses that minato has given.
// Services without an address wait for another load balancer or, if LoadBalancing has Advice, for a pool.
func decideWithoutPools(l *model.LoadBalancing, services []*model.Service, given RecentAssignments) (all []Decision) {
	for _, svc := range services {
		d := Decision{Service: svc.Name, PreviousAddrs: given.statusAddrs(svc)}
		if l.Advice != "" {
			d.Problem = allocationProblemf("no addresses are set aside for load balancers").Fixf("%s", l.Advice)
		}
		if len(d.PreviousAddrs) > 0 {
			d.ReleaseReason = "there are no pools any more"
		}
		if l.Serves(svc) && !l.HasForeignStatus(svc) && (d.ReleaseReason != "" || d.Problem.Text != "") {
			all = append(all, d)
		}
	}
	return all
}

// SameAllocationInputs reports whether Allocate would decide the same for two versions of a Service. Their endpoints do
// not matter.
func SameAllocationInputs(a, b *model.Service) bool {
	if a == nil || b == nil || (isIrrelevant(a) && isIrrelevant(b)) {
		return isIrrelevant(a) && isIrrelevant(b)
	}
	x, y := *a, *b
	x.Slices = nil
	x.Shares = nil
	x.Findings = nil
	y.Slices = nil
	y.Shares = nil
	y.Findings = nil
	return reflect.DeepEqual(x, y)
}

// SharingChanged reports whether a Service has changed in a way that decides with which others it can share an address.
// It need not have one: a write of its status may be under way.
func SharingChanged(old, new *model.Service) bool {
	return old != nil && new != nil && old.Type == model.TypeLoadBalancer && (!slices.Equal(old.Ports, new.Ports) ||
		old.LoadBalancer.SharingKey != new.LoadBalancer.SharingKey || backendKey(old) != backendKey(new) ||
		old.DSR != new.DSR)
}

// isIrrelevant reports whether a Service neither wants an address nor uses one that a pool could have.
func isIrrelevant(s *model.Service) bool {
	return s == nil || (s.Type != model.TypeLoadBalancer && len(s.LoadBalancerAddrs) == 0 &&
		!slices.ContainsFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind == model.ExternalIP }))
}

// compareRequests orders Services by who asked first. One that was just edited asks anew.
func compareRequests(a, b *request) int {
	return cmp.Or(model.CompareBool(a.edited, b.edited), a.svc.CompareAge(b.svc))
}
