package ipam

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// checkSharing says why two Services cannot share an address, zero if they can. They need the same key and different
// ports. With policy Local they also need the same selector, because all traffic for an address goes to one node
// (MetalLB's rule), unless that node passes it on by direct server return.
func checkSharing(s, o *model.Service, addr netip.Addr) model.Finding {
	key := s.LoadBalancer.SharingKey
	theirs := o.LoadBalancer.SharingKey
	if key == "" || key != theirs {
		return allocationProblemf("can't change sharing key for %q, address also in use by %s", addr, o.Name).
			Fixf(adviceChooseAnother + ", or give both Services the same annotation metallb.universe.tf/allow-shared-ip")
	}

	for _, p := range s.Ports {
		if slices.ContainsFunc(o.Ports, func(q model.Port) bool { return p.Port == q.Port && p.Protocol == q.Protocol }) {
			return allocationProblemf("port %s/%d is already in use on %q by %s", strings.ToUpper(p.Protocol.String()), p.Port,
				addr, o.Name)
		}
	}

	younger := s
	if s.CompareAge(o) < 0 {
		younger = o
	}

	switch {
	case backendKey(s) == backendKey(o):
	case !s.DSR || !o.DSR:
		return allocationProblemf("can't share %q with %s", addr, o.Name).
			Fixf("with externalTrafficPolicy Local, both need that policy, and the same selector or direct server "+
				"return (%s=true, without session affinity)", model.DSRAnnotation)
	case !younger.AllPortsUseDSR():
		return allocationProblemf("can't share %q with %s, because the UDP or SCTP ports of %s would get no traffic: only the "+
			"oldest Service has a pod on the announcing node", addr, o.Name, younger.Name).
			Fixf(adviceChooseAnother + ", or create the Service with these ports first")
	}
	return model.Finding{}
}

func backendKey(s *model.Service) string {
	if s.ExternalTrafficPolicy == model.Local {
		return "Local " + s.Selector
	}
	return ""
}

// holderInOtherNamespace returns a Service of another namespace that has an address, if the policy is Local. Equal selectors mean
// different pods there, as when two namespaces install one chart. So such Services share an address only on request.
func (a *allocator) holderInOtherNamespace(s *model.Service, addr netip.Addr) *model.Service {
	if s.ExternalTrafficPolicy != model.Local {
		return nil
	}
	for _, user := range a.holders[addr] {
		if user.svc.Name.Namespace != s.Name.Namespace {
			return user.svc
		}
	}
	return nil
}

// sharingHint continues the advice for a Service without an address, if it could share one on request.
func (a *allocator) sharingHint(r *request, f *familyRequest) string {
	for _, addr := range slices.SortedFunc(slices.Values(a.addrsBySharingKey[r.svc.LoadBalancer.SharingKey]), netip.Addr.Compare) {
		pool := a.config.PoolByAddr(addr)
		user := a.holderInOtherNamespace(r.svc, addr)
		if user != nil && addr.Is6() == f.ipv6 && isEligiblePool(pool, r.svc) && a.checkConflicts(r, addr, pool).Text == "" {
			return fmt.Sprintf(". With externalTrafficPolicy Local, %s of Service %s is shared with another namespace "+
				"only on request, by the annotation metallb.io/loadBalancerIPs", addr, user.Name)
		}
	}
	return ""
}
