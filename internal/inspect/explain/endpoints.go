package explain

import (
	"fmt"
	"net/netip"
	"slices"

	"minato/internal/model"
)

// endpoints has the EndpointSlice of each endpoint of a Service.
type endpoints map[*model.Backend]string

// endpointsOf returns the endpoints of a Service. It notes EndpointSlices that cannot be used, and those that no
// controller keeps up to date.
func (w *World) endpointsOf(s *model.Service, r *Result) endpoints {
	all := endpoints{}
	for _, sl := range s.Slices {
		for i := range sl.Backends {
			all[&sl.Backends[i]] = sl.Name
		}
		if why := unmaintained(s, sl); why != "" && s.Name != w.Front && s.GatewayUID == "" &&
			w.Snapshot.ClassBehind(s.Name) == "" { // minato maintains these
			r.notef("EndpointSlice %s %s", sl.Name, why)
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
		return "was left when the Service lost its selector: no controller updates it any more, so delete it or keep it up to date by hand"
	case by == model.SelectorController, by == model.FromEndpoints, by == model.MirroringController && !follows:
		return ""
	case by == model.MirroringController:
		return "was copied from an Endpoints object before the Service had a selector: no controller updates it any more, so delete it"
	case by != "":
		return fmt.Sprintf("is managed by %s, as its label says: if that no longer runs, nobody updates the slice", by)
	case follows:
		return "was written by hand: the selector of the Service does not change it"
	}
	return ""
}

func (e endpoints) choice(a netip.AddrPort, b *model.Backend) Choice {
	return Choice{Addr: a, Pod: b.Target, Node: b.NodeName, Condition: b.Condition(), Slice: e[b],
		Verdict: Delivered}
}

func (e endpoints) leftOut(l model.LeftOut) LeftOut {
	return LeftOut{Addr: l.Backend.Addr, Pod: l.Backend.Target, Node: l.Backend.NodeName, Slice: e[l.Backend],
		Reason: l.Reason.String()}
}

func nodesOf(left []model.LeftOut) []string {
	var names []string
	for _, l := range left {
		if l.Reason == model.OtherNode && l.Backend.Ready && !slices.Contains(names, l.Backend.NodeName) {
			names = append(names, l.Backend.NodeName)
		}
	}
	slices.Sort(names)
	return names
}
