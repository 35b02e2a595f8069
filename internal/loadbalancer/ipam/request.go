package ipam

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// request is a Service for which the decision is being made.
type request struct {
	svc         *model.Service
	statusAddrs []netip.Addr
	edited      bool // see Follower.Next
	families    []familyRequest
}

// familyRequest is what a Service gets of one IP family.
type familyRequest struct {
	ipv6          bool
	requested     netip.Addr // invalid: any
	current       netip.Addr // in the status, invalid: none
	assigned      netip.Addr
	pool          string
	releaseReason string
	problem       model.Finding
}

// newRequest asks for one address of each IP family that the Service has, the primary family first.
func newRequest(svc *model.Service, had []netip.Addr) *request {
	r := &request{svc: svc, statusAddrs: had}
	for _, c := range svc.ClusterIPs {
		f := familyRequest{ipv6: c.Is6()}
		is := func(a netip.Addr) bool { return a.Is6() == f.ipv6 }
		if i := slices.IndexFunc(svc.LoadBalancer.Addrs, is); i >= 0 {
			f.requested = svc.LoadBalancer.Addrs[i]
		}
		if i := slices.IndexFunc(had, is); i >= 0 {
			f.current = had[i]
		}
		r.families = append(r.families, f)
	}
	return r
}

func (r *request) toDecision() Decision {
	d := Decision{Service: r.svc.Name, PreviousAddrs: r.statusAddrs}
	var dropped []string
	var problem model.Finding
	for _, f := range r.families {
		if f.assigned.IsValid() {
			d.Addrs = append(d.Addrs, f.assigned)
			d.Pool = cmp.Or(d.Pool, f.pool)
		}
		if f.releaseReason != "" && f.assigned != f.current {
			dropped = append(dropped, f.releaseReason)
		}

		if f.problem.Text != "" {
			earlier := problem.String()
			problem = f.problem
			if earlier != "" {
				problem.Text = earlier + "; " + problem.Text
			}
		}
	}

	d.ReleaseReason = strings.Join(dropped, "; ")
	switch {
	case r.svc.LoadBalancer.Problem != "":
		d.Problem = allocationProblemf("%s", r.svc.LoadBalancer.Problem)
	case len(r.families) == 0:
		d.Problem = allocationProblemf("the Service has no clusterIP")
	case len(d.Addrs) > 0 && len(r.svc.LoadBalancer.Addrs) == 0:
		// A dual-stack Service may go without the family that no pool has (PreferDualStack).
	default:
		d.Problem = problem
	}

	d.Problem = cmp.Or(d.Problem, r.checkRequestedFamilies())
	return d
}

// isWaitingForAddr reports whether the Service lacks an address of a family that it would get if one became free.
func (r *request) isWaitingForAddr(l *model.LoadBalancing) bool {
	return slices.ContainsFunc(r.families, func(f familyRequest) bool {
		return !f.assigned.IsValid() && slices.ContainsFunc(l.Pools, func(p model.Pool) bool {
			return CanAllocateFromPool(&p, f.ipv6, r.svc)
		})
	})
}

// CanAllocateFromPool reports whether a Service may get a free address of one IP family from a pool.
func CanAllocateFromPool(p *model.Pool, ipv6 bool, svc *model.Service) bool {
	return isEligiblePool(p, svc) && p.HasFamily(ipv6) &&
		slices.ContainsFunc(svc.ClusterIPs, func(a netip.Addr) bool { return a.Is6() == ipv6 })
}

// checkRequestedFamilies says that the Service asks for an address of an IP family that it does not have.
func (r *request) checkRequestedFamilies() model.Finding {
	for _, a := range r.svc.LoadBalancer.Addrs {
		if !slices.ContainsFunc(r.svc.ClusterIPs, func(c netip.Addr) bool { return c.Is6() == a.Is6() }) {
			return allocationProblemf("%q is of an IP family that the Service does not have", a)
		}
	}
	return model.Finding{}
}
