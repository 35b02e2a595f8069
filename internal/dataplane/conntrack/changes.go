//go:build linux

package conntrack

import (
	"net/netip"
	"slices"

	"minato/internal/model"
)

// needsFlowCleanup reports whether stale flows of a protocol must be deleted, because its clients do not notice that
// their endpoint is gone.
func needsFlowCleanup(p model.Protocol) bool { return p == model.UDP || p == model.SCTP }

// canLeaveStaleFlows reports whether a change to a Service can make UDP or SCTP flows stale. It does not consider
// removed frontends, which MarkFrontendRemoved covers.
func canLeaveStaleFlows(change model.ServiceChange) bool {
	svc := change.New
	if svc == nil || !svc.Proxied {
		return false
	}

	var old model.Service
	if change.Old != nil && change.Old.Proxied {
		old = *change.Old
	}

	backendsUnchanged := sameBackends(&old, svc)
	for _, f := range svc.Frontends {
		if !needsFlowCleanup(f.Protocol) {
			continue
		}
		// If the address has just become a frontend, earlier flows to it have no DNAT and must be deleted.
		if !slices.Equal(old.ShadowingFrontends, svc.ShadowingFrontends) || !slices.Contains(old.Frontends, f) {
			return true
		}
		if !svc.SourceFilter(f, nil).Covers(old.SourceFilter(f, nil)) {
			return true
		}
		if !backendsUnchanged && needsEndpointCleanup(servingEndpoints(&old, f), servingEndpoints(svc, f)) {
			return true
		}
	}
	return false
}

// sameBackends is a quick check that two versions of a Service have the same backends. It compares only the pointers to
// their EndpointSlices, and always returns false for a Service with weighted backends.
func sameBackends(a, b *model.Service) bool {
	return slices.Equal(a.Slices, b.Slices) && len(a.Shares)+len(b.Shares) == 0
}

// needsEndpointCleanup reports whether an endpoint was removed, or the first one was added.
func needsEndpointCleanup(before, after map[netip.AddrPort]bool) bool {
	if len(before) == 0 && len(after) > 0 {
		return true
	}

	for endpoint := range before {
		if !after[endpoint] {
			return true
		}
	}
	return false
}

// servingEndpoints returns the endpoints of a frontend that accept packets, on all nodes, including terminating ones.
func servingEndpoints(svc *model.Service, f model.Frontend) map[netip.AddrPort]bool {
	endpoints := map[netip.AddrPort]bool{}
	for backend := range svc.ReachableBackends(f.PortName, f.Protocol) {
		sameFamily := backend.Addr.Addr().Is6() == f.Addr.Addr().Is6()
		if sameFamily && backend.CanServe() {
			endpoints[backend.Addr] = true
		}
	}
	return endpoints
}
