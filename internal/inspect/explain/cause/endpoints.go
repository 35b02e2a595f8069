package cause

import (
	"fmt"
	"net/netip"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// Endpoints maps each endpoint of a Service to the name of its EndpointSlice.
type Endpoints map[*model.Backend]string

// ServiceEndpoints returns the endpoints of a Service. It adds notes to r about EndpointSlices that are unusable, or
// that no controller keeps up to date.
func (c *Cluster) ServiceEndpoints(s *model.Service, r *explain.Result) Endpoints {
	endpoints := c.endpoints[s]
	if endpoints != nil {
		return endpoints
	}

	endpoints = Endpoints{}
	if c.BulkMode { // later queries return early, so the notes appear only once
		c.endpoints[s] = endpoints
	}

	for _, slice := range s.Slices {
		for i := range slice.Backends {
			endpoints[&slice.Backends[i]] = slice.Name
		}

		reason := staleSliceReason(s, slice)
		if reason != "" && !c.minatoWritesEndpointsOf(s) {
			r.Notef("EndpointSlice %s %s", slice.Name, reason)
		}
	}

	r.Notes = append(r.Notes, s.Findings.Texts()...)
	return endpoints
}

// minatoWritesEndpointsOf reports whether minato itself maintains the EndpointSlices of s.
func (c *Cluster) minatoWritesEndpointsOf(s *model.Service) bool {
	return s.Name == c.ProxyService || s.GatewayUID != "" || c.Snapshot.ClassOfService(s.Name) != ""
}

// staleSliceReason says why the endpoints of a slice may be out of date. The result is empty if a controller updates
// them.
func staleSliceReason(s *model.Service, sl *model.BackendSlice) string {
	usesSelector := s.Selector != "" && s.Type != model.TypeExternalName
	switch manager := sl.ManagedBy; {
	case manager == model.SelectorController && !usesSelector:
		return "was left when the Service lost its selector: no controller updates it any more, so delete it or keep it up " +
			"to date by hand"
	case manager == model.SelectorController, manager == model.ManagedByEndpointsReader,
		manager == model.MirroringController && !usesSelector:
		return ""
	case manager == model.MirroringController:
		return "was copied from an Endpoints object before the Service had a selector: no controller updates it any more, " +
			"so delete it"
	case manager != "":
		return fmt.Sprintf("is managed by %s, as its label says: if that no longer runs, nobody updates the slice", manager)
	case usesSelector:
		return "was written by hand: the selector of the Service does not change it"
	}
	return ""
}

// DescribeBackend converts endpoint b to an explain.Backend with the address a.
func (e Endpoints) DescribeBackend(a netip.AddrPort, b *model.Backend) explain.Backend {
	return explain.Backend{
		Addr:      a,
		Pod:       b.Pod,
		Node:      b.NodeName,
		Condition: b.Condition(),
		Slice:     e[b],
		Verdict:   explain.Delivered,
	}
}

// DescribeExcluded converts an unused endpoint to an explain.ExcludedBackend.
func (e Endpoints) DescribeExcluded(l model.ExcludedBackend) explain.ExcludedBackend {
	return explain.ExcludedBackend{
		Addr:   l.Backend.Addr,
		Pod:    l.Backend.Pod,
		Node:   l.Backend.NodeName,
		Slice:  e[l.Backend],
		Reason: l.Reason.String(),
	}
}
