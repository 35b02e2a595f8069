package ipam

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"minato/internal/model"
)

// checkSharing returns a problem if two Services cannot share an address, and the zero Finding otherwise. They need the
// same sharing key and different ports. With externalTrafficPolicy Local they also need the same selector, as in
// MetalLB, because all traffic for an address goes to one node. Direct server return lifts that rule, because the node
// can then forward the traffic.
func checkSharing(svc, other *model.Service, addr netip.Addr) model.Finding {
	key := svc.LoadBalancer.SharingKey
	if key == "" || key != other.LoadBalancer.SharingKey {
		return allocationProblemf("can't change sharing key for %q, address also in use by %s", addr, other.Name).
			Fixf(adviceChooseAnother + ", or give both Services the same annotation metallb.universe.tf/allow-shared-ip")
	}

	for _, port := range svc.Ports {
		samePort := func(p model.Port) bool { return p.Port == port.Port && p.Protocol == port.Protocol }
		if slices.ContainsFunc(other.Ports, samePort) {
			return allocationProblemf("port %s/%d is already in use on %q by %s",
				strings.ToUpper(port.Protocol.String()), port.Port, addr, other.Name)
		}
	}

	// Services with the same traffic policy, and with the same selector if it is Local, can be served by the same node.
	// Any other pair needs direct server return.
	if announcingNodesKey(svc) == announcingNodesKey(other) {
		return model.Finding{}
	}
	if !svc.DSR || !other.DSR {
		return allocationProblemf("can't share %q with %s", addr, other.Name).
			Fixf("with externalTrafficPolicy Local, both need that policy, and the same selector or direct server "+
				"return (%s=true, without session affinity)", model.DSRAnnotation)
	}

	// The announcing node is chosen for the older Service's pods. The newer Service may have no pod there, so it depends
	// on direct server return for all its ports, which works only for TCP.
	newer := svc
	if svc.CompareAge(other) < 0 {
		newer = other
	}
	if !newer.AllPortsUseDSR() {
		return allocationProblemf("can't share %q with %s, because the UDP or SCTP ports of %s would get no traffic: "+
			"only the oldest Service has a pod on the announcing node", addr, other.Name, newer.Name).
			Fixf(adviceChooseAnother + ", or create the Service with these ports first")
	}
	return model.Finding{}
}

// announcingNodesKey returns a string that is equal for two Services if the same nodes can announce both.
func announcingNodesKey(svc *model.Service) string {
	if svc.ExternalTrafficPolicy == model.Local {
		return "Local " + svc.Selector
	}
	return ""
}

// canShare reports whether a Service may use pool, and has no conflict with the current holders of addr.
func (a *allocator) canShare(req *request, addr netip.Addr, pool *model.Pool) bool {
	return isEligiblePool(pool, req.svc) && a.checkConflicts(req, addr, pool).Text == ""
}

// holderInOtherNamespace returns a Service that has addr and is in another namespace than svc. It returns nil unless
// svc has externalTrafficPolicy Local. Such Services share an address only on explicit request, because the same
// selector matches different pods in each namespace.
func (a *allocator) holderInOtherNamespace(svc *model.Service, addr netip.Addr) *model.Service {
	if svc.ExternalTrafficPolicy != model.Local {
		return nil
	}
	for _, holder := range a.holdersByAddr[addr] {
		if holder.svc.Name.Namespace != svc.Name.Namespace {
			return holder.svc
		}
	}
	return nil
}

// sharingHint returns advice for a Service that got no address, if it could share the address of a Service in another
// namespace by requesting that address.
func (a *allocator) sharingHint(req *request, family *familyRequest) string {
	addrs := a.addrsBySharingKey[req.svc.LoadBalancer.SharingKey]
	for _, addr := range slices.SortedFunc(slices.Values(addrs), netip.Addr.Compare) {
		pool := a.config.PoolByAddr(addr)
		holder := a.holderInOtherNamespace(req.svc, addr)
		if holder != nil && addr.Is6() == family.ipv6 && a.canShare(req, addr, pool) {
			return fmt.Sprintf(". With externalTrafficPolicy Local, %s of Service %s is shared with another namespace "+
				"only on request, by the annotation metallb.io/loadBalancerIPs", addr, holder.Name)
		}
	}
	return ""
}
