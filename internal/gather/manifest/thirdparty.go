package manifest

import (
	"slices"
	"strings"

	"minato/internal/gather/thirdparty"
	"minato/internal/model"
)

// readThirdParty keeps a policy or a route of another API. A policy keeps its variables as written: no stand-in for an
// address or a port would be right.
func (s *Set) readThirdParty(o *object, originalJSON []byte) {
	v := thirdparty.NewObject(o.apiGroup(), o.kind, model.ObjectName{Namespace: o.namespace, Name: o.name}, originalJSON)
	v.HasPlaceholders = len(o.variables) > 0
	if !thirdparty.IsPolicyGroup(v.Group) {
		v.JSON = o.json
	}
	o.kind = v.Ref.Kind
	o.namespace = v.Ref.Namespace
	o.thirdParty = &v
	s.addObject(o)
}

// collectThirdParty fills Vendors. Traefik's settings may be in a workload, in the values of a chart, or in k3s's
// HelmChartConfig, and any root may have them.
func collectThirdParty(sets []*Set) {
	var traefik strings.Builder
	for _, s := range sets {
		for _, o := range slices.Concat(s.objects, s.unsupportedResources) {
			if o.thirdParty != nil {
				s.ThirdParty.Objects = append(s.ThirdParty.Objects, *o.thirdParty)
			} else if strings.Contains(o.name, "traefik") {
				traefik.Write(o.json)
			}
		}
		for _, src := range s.Unrendered.root.Unrendered {
			if strings.Contains(src.Name, "traefik") {
				traefik.Write(src.Values)
			}
		}
	}

	for _, s := range sets {
		s.ThirdParty.TraefikConfig = traefik.String()
	}
}
