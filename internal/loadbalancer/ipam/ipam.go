// Package ipam assigns addresses from the pools of a snapshot to Services of type LoadBalancer.
//
// Allocate is a pure function. A Service keeps the address in its status as long as that address is still valid for it.
// So the API is the only record of allocations, and unrelated changes never move an address. The annotations and most
// messages are the same as in MetalLB (internal/allocator and controller/service.go), so that clusters can switch.
//
// This package only decides. Package statuswriter writes the results to the API, and package announce chooses the node
// that announces an address.
package ipam

import (
	"cmp"
	"net/netip"
	"reflect"
	"slices"

	"minato/internal/model"
)

// Decision is the outcome of allocation for one Service.
type Decision struct {
	Service       model.ServiceName
	PreviousAddrs []netip.Addr  // the addresses currently in its status
	Addrs         []netip.Addr  // the addresses that its status must have, at most one per IP family
	Pool          string        // the pool of the first address in Addrs
	ReleaseReason string        // why the Service loses an address that it had
	Problem       model.Finding // why it gets no address, or not the requested one; may be zero
	// OwnedByOtherLoadBalancer is true if another load balancer wrote the status. The status is then left unchanged, and
	// Problem explains this.
	OwnedByOtherLoadBalancer bool
}

// Changed reports whether the status must be written.
func (d *Decision) Changed() bool { return !slices.Equal(d.PreviousAddrs, d.Addrs) }

// Plan holds the decisions for one snapshot.
type Plan struct {
	Revision       uint64
	Decisions      []Decision         // sorted by Service name
	Warnings       []model.ConfigNote // problems with the configuration of pools
	AssignedCounts map[PoolFamily]int // number of addresses in use once all decisions are written
}

// PoolFamily identifies the IPv4 or the IPv6 addresses of one configuration object, such as an IPAddressPool.
type PoolFamily struct {
	Object model.ConfigObject
	IPv6   bool
}

// RecentAssignments holds addresses that were written to the status of Services, but may not be in the snapshot yet.
type RecentAssignments map[model.ServiceName][]netip.Addr

// Allocate decides the addresses of every Service in s that minato serves. The addresses in recent override the status
// of their Services, because the snapshot may be older than the last write.
//
// It returns nil until the pools are known, and while another load balancer is running. No address may be assigned or
// released in that case.
func Allocate(s *model.Snapshot, recent RecentAssignments) *Plan {
	return new(IncrementalAllocator).Next(s, recent, nil, nil)
}

// foreignStatusDecision returns the decision for a Service whose status belongs to another load balancer.
func foreignStatusDecision(svc *model.Service) Decision {
	var firstStep string
	if svc.LoadBalancer.StatusAuthor == model.AuthorCloud {
		firstStep = "remove its finalizer, and "
	}
	problem := allocationProblemf("another load balancer has written its status, so minato leaves the Service alone").
		Fixf("if that one is gone, %sadd the address to a pool or clear status.loadBalancer", firstStep)

	return Decision{
		Service:                  svc.Name,
		PreviousAddrs:            svc.LoadBalancerAddrs,
		Addrs:                    svc.LoadBalancerAddrs,
		OwnedByOtherLoadBalancer: true,
		Problem:                  problem,
	}
}

// statusAddrs returns the addresses in the status of a Service, preferring a recent write over the snapshot.
func (r RecentAssignments) statusAddrs(svc *model.Service) []netip.Addr {
	if addrs, ok := r[svc.Name]; ok {
		return addrs
	}
	return svc.LoadBalancerAddrs
}

// decideWithoutPools returns the decisions for a cluster that has no pools. It releases the addresses that minato has
// assigned. It reports the missing pool as a problem only if config.Advice is set; otherwise another load balancer may
// serve the Services.
func decideWithoutPools(config *model.LoadBalancing, services []*model.Service, recent RecentAssignments) []Decision {
	var decisions []Decision
	for _, svc := range services {
		if !config.Serves(svc) || config.HasForeignStatus(svc) {
			continue
		}

		d := Decision{Service: svc.Name, PreviousAddrs: recent.statusAddrs(svc)}
		if config.NoPoolAdvice != "" {
			d.Problem = allocationProblemf("no addresses are set aside for load balancers").Fixf("%s", config.NoPoolAdvice)
		}
		if len(d.PreviousAddrs) > 0 {
			d.ReleaseReason = "there are no pools any more"
		}
		if d.ReleaseReason != "" || d.Problem.Text != "" {
			decisions = append(decisions, d)
		}
	}
	return decisions
}

// SameAllocationInputs reports whether Allocate would make the same decisions for two versions of a Service. It ignores
// their endpoints. Either version may be nil.
func SameAllocationInputs(a, b *model.Service) bool {
	if isIrrelevantToAllocation(a) && isIrrelevantToAllocation(b) {
		return true
	}
	if a == nil || b == nil {
		return false
	}
	return reflect.DeepEqual(allocationInputs(a), allocationInputs(b))
}

// allocationInputs returns a copy of svc without the fields that do not affect allocation, such as its endpoints.
func allocationInputs(svc *model.Service) model.Service {
	inputs := *svc
	inputs.Slices = nil
	inputs.Shares = nil
	inputs.Findings = nil
	return inputs
}

// SharingChanged reports whether an update of a Service affects which other Services it can share an address with. It
// also applies to a Service whose status has no address, because one may just have been assigned.
func SharingChanged(old, updated *model.Service) bool {
	if old == nil || updated == nil || old.Type != model.TypeLoadBalancer {
		return false
	}
	return !slices.Equal(old.Ports, updated.Ports) ||
		old.LoadBalancer.SharingKey != updated.LoadBalancer.SharingKey ||
		announcingNodesKey(old) != announcingNodesKey(updated) ||
		old.DSR != updated.DSR
}

// isIrrelevantToAllocation reports whether a Service neither needs a load balancer address, nor has one or an
// externalIP. svc may be nil.
func isIrrelevantToAllocation(svc *model.Service) bool {
	if svc == nil {
		return true
	}
	isExternalIP := func(f model.Frontend) bool { return f.Kind == model.ExternalIP }
	return svc.Type != model.TypeLoadBalancer && len(svc.LoadBalancerAddrs) == 0 &&
		!slices.ContainsFunc(svc.Frontends, isExternalIP)
}

// compareRequests orders requests by the age of their Services, oldest first. Services that were just edited come last.
func compareRequests(a, b *request) int {
	return cmp.Or(model.CompareBool(a.wasJustEdited, b.wasJustEdited), a.svc.CompareAge(b.svc))
}
