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
	svc      *model.Service
	had      []netip.Addr
	edited   bool // see Follower.Next
	families []family
}

// family is what a Service gets of one IP family.
type family struct {
	ipv6    bool
	asked   netip.Addr // invalid: any
	had     netip.Addr // in the status, invalid: none
	got     netip.Addr
	pool    string
	dropped string
	problem model.Finding
}

// newRequest asks for one address of each IP family that the Service has, the primary family first.
func newRequest(svc *model.Service, had []netip.Addr) *request {
	r := &request{svc: svc, had: had}
	for _, c := range svc.ClusterIPs {
		f := family{ipv6: c.Is6()}
		is := func(a netip.Addr) bool { return a.Is6() == f.ipv6 }
		if i := slices.IndexFunc(svc.LoadBalancer.Addrs, is); i >= 0 {
			f.asked = svc.LoadBalancer.Addrs[i]
		}
		if i := slices.IndexFunc(had, is); i >= 0 {
			f.had = had[i]
		}
		r.families = append(r.families, f)
	}
	return r
}

func (r *request) decision() Decision {
	d := Decision{Service: r.svc.Name, PreviousAddrs: r.had}
	var dropped []string
	var problem model.Finding
	for _, f := range r.families {
		if f.got.IsValid() {
			d.Addrs = append(d.Addrs, f.got)
			d.Pool = cmp.Or(d.Pool, f.pool)
		}
		if f.dropped != "" && f.got != f.had {
			dropped = append(dropped, f.dropped)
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
		d.Problem = problemf("%s", r.svc.LoadBalancer.Problem)
	case len(r.families) == 0:
		d.Problem = problemf("the Service has no clusterIP")
	case len(d.Addrs) > 0 && len(r.svc.LoadBalancer.Addrs) == 0:
		// A dual-stack Service may go without the family that no pool has (PreferDualStack).
	default:
		d.Problem = problem
	}

	d.Problem = cmp.Or(d.Problem, r.unservable())
	return d
}

// waits reports whether the Service lacks an address of a family that it would get if one became free.
func (r *request) waits(l *model.LoadBalancing) bool {
	return slices.ContainsFunc(r.families, func(f family) bool {
		return !f.got.IsValid() && slices.ContainsFunc(l.Pools, func(p model.Pool) bool {
			return CanAllocateFromPool(&p, f.ipv6, r.svc)
		})
	})
}

// CanAllocateFromPool reports whether a Service may get a free address of one IP family from a pool.
func CanAllocateFromPool(p *model.Pool, ipv6 bool, svc *model.Service) bool {
	return eligible(p, svc) && p.HasFamily(ipv6) &&
		slices.ContainsFunc(svc.ClusterIPs, func(a netip.Addr) bool { return a.Is6() == ipv6 })
}

// unservable says that the Service asks for an address of an IP family that it does not have.
func (r *request) unservable() model.Finding {
	for _, a := range r.svc.LoadBalancer.Addrs {
		if !slices.ContainsFunc(r.svc.ClusterIPs, func(c netip.Addr) bool { return c.Is6() == a.Is6() }) {
			return problemf("%q is of an IP family that the Service does not have", a)
		}
	}
	return model.Finding{}
}
