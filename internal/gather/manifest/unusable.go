package manifest

import (
	"maps"
	"regexp"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/gather/thirdparty"
	"minato/internal/model"
	"minato/internal/source/nginx"
)

// UnusableSettings returns the values that the API or a controller cannot use, in objects that have no other check.
func (s *Set) UnusableSettings() (mistakes []Mistake) {
	for _, o := range slices.Concat(s.objects, s.unsupportedResources) {
		if o.doc == nil || o.rejected {
			continue
		}

		resource := thirdparty.NewObject(o.apiGroup(), o.kind, o.ref().ObjectName, o.json)
		resource.Variables = o.variablesByField()
		for _, m := range thirdparty.MonitoringMistakes(resource) {
			mistakes = append(mistakes, o.likelyMistake(m.Field, m.Finding))
		}
	}
	return mistakes
}

func (o *object) likelyMistake(field string, finding model.Finding) Mistake {
	return Mistake{Finding: finding, Evidence: Likely, Object: o.ref(), Field: field, Position: o.locateField(field)}
}

// streamFlagPattern matches the flags of ingress-nginx that name a ConfigMap with TCP or UDP ports.
var streamFlagPattern = regexp.MustCompile(`--(tcp|udp)-services-configmap[= ]([^\s/]+)/([\w.-]+)`)

// checkStreams reports the entries that ingress-nginx skips in the pod's tcp-services and udp-services ConfigMaps.
func (c *podCheck) checkStreams() {
	for _, setting := range c.settings {
		for _, match := range streamFlagPattern.FindAllStringSubmatch(setting.Text, -1) {
			protocol, namespace, name := model.TCP, match[2], match[3]
			if match[1] == "udp" {
				protocol = model.UDP
			}

			o := c.set.byKey[objectKey{"ConfigMap", namespace, name}]
			if o == nil || o.doc == nil || o.rejected || len(o.variables) > 0 {
				continue
			}

			entries := o.typed.(*corev1.ConfigMap).Data
			for _, key := range slices.Sorted(maps.Keys(entries)) {
				if err := nginx.ValidateStream(protocol, key, entries[key]); err != nil {
					finding := model.ValueInvalid.Findingf("ingress-nginx skips key %.20s: %v", key, err)
					finding = finding.Fixf("write an entry such as `\"5432\": shop/db:5432`")
					c.mistakes = append(c.mistakes, o.likelyMistake("data."+key, finding))
				}
			}
		}
	}
}
