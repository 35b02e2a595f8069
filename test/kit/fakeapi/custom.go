package fakeapi

import (
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/yaml"
)

// SetCustom sets the custom resources of a manifest. The API has a custom kind from its first object on.
func (s *Server) SetCustom(manifest string) {
	for document := range strings.SplitSeq(manifest, "\n---\n") {
		o := new(unstructured.Unstructured)
		if err := yaml.Unmarshal([]byte(document), o); err != nil {
			panic(fmt.Sprintf("feed: %v in\n%s", err, document))
		}
		s.Set(o)
	}
}

// empty returns an empty object or list of a kind.
func empty(kind schema.GroupVersionKind) runtime.Object {
	o, err := scheme.Scheme.New(kind)
	switch {
	case err == nil:
	case strings.HasSuffix(kind.Kind, "List"):
		o = new(unstructured.UnstructuredList)
	default:
		o = new(unstructured.Unstructured)
	}
	o.GetObjectKind().SetGroupVersionKind(kind)
	return o
}
