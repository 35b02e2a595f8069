package manifest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"minato/internal/gather/manifest/document"
	"minato/internal/model"
)

// ServiceReference is a backend in a custom resource that minato does not otherwise read, such as a VirtualService of
// Istio, an HTTPProxy of Contour or a Route of OpenShift. It is recognized only by the names of its fields.
type ServiceReference struct {
	Object  model.ObjectRef
	Field   string
	Service model.ServiceName
	Port    uint16 // 0 if the reference has no port number
}

// backendKeys are the fields in which such resources describe a backend, or a list of them.
var backendKeys = []string{"service", "services", "destination", "to", "backend", "upstreams"}

// backendFields has the usual fields of a backend.
type backendFields struct {
	Kind      string          `json:"kind"`
	Namespace string          `json:"namespace"`
	Name      string          `json:"name"`
	Host      string          `json:"host"`
	Service   string          `json:"service"`
	Port      json.RawMessage `json:"port"` // a number, a name, or {number: 80}
}

// ServiceReferences returns the backends of the custom resources that minato does not read.
func (s *Set) ServiceReferences() (refs []ServiceReference) {
	for _, o := range s.unsupportedResources {
		if o.doc != nil {
			spec := document.DecodeLenient[rawHeader](o.json).Spec
			refs = append(refs, findServiceReferences(o, "spec", "spec", spec)...)
		}
	}
	return refs
}

// maxReferencePath limits the depth of the search, which decodes a value once for each level.
const maxReferencePath = 100

// findServiceReferences searches value, which is at field. key is the last name in field.
func findServiceReferences(o *object, field, key string, value json.RawMessage) (refs []ServiceReference) {
	if len(value) == 0 || len(field) > maxReferencePath {
		return nil
	}

	switch value[0] {
	case '[':
		for i, item := range document.DecodeLenient[[]json.RawMessage](value) {
			refs = append(refs, findServiceReferences(o, fmt.Sprintf("%s[%d]", field, i), key, item)...)
		}
	case '{':
		if slices.Contains(backendKeys, key) {
			if ref, ok := parseBackend(o, field, value); ok {
				return []ServiceReference{ref}
			}
		}

		fields := document.DecodeLenient[map[string]json.RawMessage](value)
		for _, name := range slices.Sorted(maps.Keys(fields)) {
			refs = append(refs, findServiceReferences(o, field+"."+name, name, fields[name])...)
		}
	}
	return refs
}

// parseBackend reads a backend. ok is false if it names no Service.
func parseBackend(o *object, field string, value json.RawMessage) (ref ServiceReference, ok bool) {
	b := document.DecodeLenient[backendFields](value)
	name, rest, _ := strings.Cut(cmp.Or(b.Service, b.Host, b.Name), ".")
	namespace, domain, _ := strings.Cut(rest, ".")
	isInCluster := domain == "" || strings.HasPrefix(domain+".", "svc.")
	if name == "" || !isInCluster || cmp.Or(b.Kind, "Service") != "Service" {
		return ref, false
	}

	port := cmp.Or(document.DecodeLenient[uint16](b.Port), document.DecodeLenient[map[string]uint16](b.Port)["number"])
	return ServiceReference{
		Object:  o.ref(),
		Field:   field,
		Service: model.ServiceName{Namespace: cmp.Or(namespace, b.Namespace, o.namespace), Name: name},
		Port:    port,
	}, true
}
