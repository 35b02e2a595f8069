package manifest

import (
	"slices"
	"strings"

	"minato/internal/gather/thirdparty"
	"minato/internal/model"
)

// readVendor keeps a policy or a route of another API. A policy keeps its variables as written: no stand-in for an
// address or a port would be right.
func (s *Set) readVendor(o *object, written []byte) {
	v := thirdparty.NewObject(o.group(), o.kind, model.ObjectName{Namespace: o.namespace, Name: o.name}, written)
	v.HasPlaceholders = len(o.unknown) > 0
	if !thirdparty.IsPolicyGroup(v.Group) {
		v.JSON = o.json
	}
	o.kind = v.Ref.Kind
	o.namespace = v.Ref.Namespace
	o.vendor = &v
	s.add(o)
}

// collectVendors fills Vendors. Traefik's settings may be in a workload, in the values of a chart, or in k3s's
// HelmChartConfig, and any root may have them.
func collectVendors(all []*Set) {
	var traefik strings.Builder
	for _, s := range all {
		for _, o := range slices.Concat(s.objects, s.unread) {
			if o.vendor != nil {
				s.ThirdParty.Objects = append(s.ThirdParty.Objects, *o.vendor)
			} else if strings.Contains(o.name, "traefik") {
				traefik.Write(o.json)
			}
		}
		for _, m := range s.Unrendered.root.Unrendered {
			if strings.Contains(m.Name, "traefik") {
				traefik.Write(m.Values)
			}
		}
	}

	for _, s := range all {
		s.ThirdParty.TraefikConfig = traefik.String()
	}
}
