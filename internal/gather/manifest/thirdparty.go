package manifest

import (
	"slices"
	"strings"

	"minato/internal/gather/thirdparty"
	"minato/internal/model"
)

// readThirdParty stores a third-party policy or route. A policy keeps its variables unsubstituted, because any stand-in
// for an address or a port would be misleading.
func (s *Set) readThirdParty(o *object, originalJSON []byte) {
	v := thirdparty.NewObject(o.apiGroup(), o.kind, model.ObjectName{Namespace: o.namespace, Name: o.name}, originalJSON)
	v.Variables = o.variablesByField()
	v.Written = originalJSON
	if !thirdparty.IsPolicyGroup(v.Group) {
		v.JSON = o.json
	}

	o.kind = v.Ref.Kind
	o.namespace = v.Ref.Namespace
	o.thirdParty = &v
	s.addObject(o)
}

func (o *object) variablesByField() map[string]string {
	byField := map[string]string{}
	for _, v := range o.variables {
		byField[v.field] = v.variable
	}
	return byField
}

// collectThirdParty fills the ThirdParty field of each Set. Traefik's configuration is gathered from all roots, because
// it may be in a workload, in chart values or in a k3s HelmChartConfig.
func collectThirdParty(sets []*Set) {
	var traefik, renamed []string
	var servers []thirdparty.Object
	for _, s := range sets {
		for _, o := range slices.Concat(s.objects, s.unsupportedResources) {
			if o.thirdParty != nil {
				s.ThirdParty.Objects = append(s.ThirdParty.Objects, *o.thirdParty)
			} else if thirdparty.IsPrometheus(o.apiGroup(), o.kind) {
				name := model.ObjectName{Namespace: o.namespace, Name: o.name}
				servers = append(servers, thirdparty.NewObject(o.apiGroup(), o.kind, name, o.json))
			} else if strings.Contains(o.name, "traefik") {
				traefik = append(traefik, string(o.json))
			} else if thirdparty.DescribesTraefik(o.json) {
				renamed = append(renamed, string(o.json))
			}
		}
		for _, src := range s.Unrendered.root.Unrendered {
			if strings.Contains(src.Name, "traefik") {
				traefik = append(traefik, string(src.Values))
			} else if thirdparty.DescribesTraefik(src.Values) {
				renamed = append(renamed, string(src.Values))
			}
		}
	}

	for _, s := range sets {
		s.ThirdParty.TraefikSources = traefik
		s.ThirdParty.RenamedTraefiks = renamed
		s.ThirdParty.PrometheusServers = servers
	}
}
