package cause

import (
	"fmt"
	"net/netip"

	"minato/internal/inspect/explain"
	"minato/internal/model"
)

// Endpoints has the EndpointSlice of each endpoint of a Service.
type Endpoints map[*model.Backend]string

// ServiceEndpoints returns the endpoints of a Service. It notes EndpointSlices that cannot be used, and those that no
// controller keeps up to date.
func (c *Cluster) ServiceEndpoints(s *model.Service, r *explain.Result) Endpoints {
	all := c.endpoints[s]
	if all != nil {
		return all
	}

	all = (Endpoints{})
	if c.Brief { // only the first question gets the notes
		c.endpoints[s] = all
	}

	for _, sl := range s.Slices {
		for i := range sl.Backends {
			all[&sl.Backends[i]] = sl.Name
		}
		if why := unmaintained(s, sl); why != "" && s.Name != c.ProxyService && s.GatewayUID == "" &&
			c.Snapshot.ClassOfService(s.Name) == "" { // minato maintains these
			r.Notef("EndpointSlice %s %s", sl.Name, why)
		}
	}

	r.Notes = append(r.Notes, s.Findings.Texts()...)
	return all
}

// unmaintained says why the endpoints of a slice may be out of date. The result is empty if a controller updates them.
func unmaintained(s *model.Service, sl *model.BackendSlice) string {
	follows := s.Selector != "" && s.Type != model.TypeExternalName
	switch by := sl.ManagedBy; {
	case by == model.SelectorController && !follows:
		return "was left when the Service lost its selector: no controller updates it any more, so delete it or keep it up " +
			"to date by hand"
	case by == model.SelectorController, by == model.ManagedByEndpointsReader, by == model.MirroringController && !follows:
		return ""
	case by == model.MirroringController:
		return "was copied from an Endpoints object before the Service had a selector: no controller updates it any more, " +
			"so delete it"
	case by != "":
		return fmt.Sprintf("is managed by %s, as its label says: if that no longer runs, nobody updates the slice", by)
	case follows:
		return "was written by hand: the selector of the Service does not change it"
	}
	return ""
}

// DescribeBackend describes an endpoint that is reached at an address.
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

// DescribeExcluded describes an endpoint that is not used.
func (e Endpoints) DescribeExcluded(l model.ExcludedBackend) explain.ExcludedBackend {
	return explain.ExcludedBackend{
		Addr:   l.Backend.Addr,
		Pod:    l.Backend.Pod,
		Node:   l.Backend.NodeName,
		Slice:  e[l.Backend],
		Reason: l.Reason.String(),
	}
}
