package ipam

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// request holds the allocation state of one Service.
type request struct {
	svc           *model.Service
	statusAddrs   []netip.Addr
	wasJustEdited bool // the Service loses its address if it can no longer share it, even if it is older
	families      []familyRequest
}

// familyRequest holds the allocation state of one IP family of a Service.
type familyRequest struct {
	ipv6          bool
	requestedAddr netip.Addr // zero if the Service requests no specific address
	currentAddr   netip.Addr // the address in the status; zero if there is none
	assignedAddr  netip.Addr // zero until an address is assigned
	pool          string
	releaseReason string        // why the Service cannot keep currentAddr
	problem       model.Finding // why no address is assigned
}

// newRequest returns a request for one address of each IP family that the Service has, primary family first.
func newRequest(svc *model.Service, statusAddrs []netip.Addr) *request {
	req := &request{svc: svc, statusAddrs: statusAddrs}
	for _, clusterIP := range svc.ClusterIPs {
		family := familyRequest{ipv6: clusterIP.Is6()}
		inFamily := func(addr netip.Addr) bool { return addr.Is6() == family.ipv6 }
		if i := slices.IndexFunc(svc.LoadBalancer.Addrs, inFamily); i >= 0 {
			family.requestedAddr = svc.LoadBalancer.Addrs[i]
		}
		if i := slices.IndexFunc(statusAddrs, inFamily); i >= 0 {
			family.currentAddr = statusAddrs[i]
		}
		req.families = append(req.families, family)
	}
	return req
}

// toDecision combines the results for all IP families into a Decision.
func (r *request) toDecision() Decision {
	d := Decision{Service: r.svc.Name, PreviousAddrs: r.statusAddrs}
	var releaseReasons []string
	for _, family := range r.families {
		if family.assignedAddr.IsValid() {
			d.Addrs = append(d.Addrs, family.assignedAddr)
			d.Pool = cmp.Or(d.Pool, family.pool)
		}
		// A later allocation pass may have assigned the same address again. The Service has then released nothing.
		if family.releaseReason != "" && family.assignedAddr != family.currentAddr {
			releaseReasons = append(releaseReasons, family.releaseReason)
		}
	}
	d.ReleaseReason = strings.Join(releaseReasons, "; ")

	// A Service that requests no specific address is satisfied with one of its IP families, as for PreferDualStack.
	isSatisfied := len(d.Addrs) > 0 && len(r.svc.LoadBalancer.Addrs) == 0
	switch {
	case r.svc.LoadBalancer.Problem != "":
		d.Problem = allocationProblemf("%s", r.svc.LoadBalancer.Problem)
	case len(r.families) == 0:
		d.Problem = allocationProblemf("the Service has no clusterIP")
	case !isSatisfied:
		d.Problem = r.joinFamilyProblems()
	}

	d.Problem = cmp.Or(d.Problem, r.checkRequestedFamilies())
	return d
}

// joinFamilyProblems merges the problems of all IP families into one finding. It is zero if there are none.
func (r *request) joinFamilyProblems() model.Finding {
	var joined model.Finding
	for _, family := range r.families {
		if family.problem.Text == "" {
			continue
		}

		// A Finding has only one Fix. So keep the last problem's Fix, and prepend the earlier problems, with their fixes, as
		// text.
		previous := joined.String()
		joined = family.problem
		if previous != "" {
			joined.Text = previous + "; " + joined.Text
		}
	}
	return joined
}

// isWaitingForAddr reports whether the Service lacks an address that it would get as soon as one became free.
func (r *request) isWaitingForAddr(config *model.LoadBalancing) bool {
	for _, family := range r.families {
		if family.assignedAddr.IsValid() {
			continue
		}
		for i := range config.Pools {
			if CanAllocateFromPool(&config.Pools[i], family.ipv6, r.svc) {
				return true
			}
		}
	}
	return false
}

// CanAllocateFromPool reports whether a Service may get a free address of one IP family from a pool.
func CanAllocateFromPool(pool *model.Pool, ipv6 bool, svc *model.Service) bool {
	return isEligiblePool(pool, svc) && pool.HasFamily(ipv6) && serviceHasFamily(svc, ipv6)
}

func serviceHasFamily(svc *model.Service, ipv6 bool) bool {
	return slices.ContainsFunc(svc.ClusterIPs, func(addr netip.Addr) bool { return addr.Is6() == ipv6 })
}

// checkRequestedFamilies returns a problem if the Service requests an address of an IP family that it does not have.
func (r *request) checkRequestedFamilies() model.Finding {
	for _, addr := range r.svc.LoadBalancer.Addrs {
		if !serviceHasFamily(r.svc, addr.Is6()) {
			return allocationProblemf("%q is of an IP family that the Service does not have", addr)
		}
	}
	return model.Finding{}
}
