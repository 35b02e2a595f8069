//go:build linux

package volumes

import (
	"fmt"
	"reflect"
	"strings"

	v1 "k8s.io/api/core/v1"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
)

// Kind is a kind of API object whose content volumes can show.
type Kind string

// The kinds of objects in volumes.
const (
	ConfigMap Kind = "ConfigMap"
	Secret    Kind = "Secret"
)

// PodReferences reports whether a pod uses the object of that name in its namespace, in a volume or elsewhere.
func PodReferences(pod *v1.Pod, kind Kind, name string) bool {
	visit := podutil.VisitPodConfigmapNames
	if kind == Secret {
		visit = podutil.VisitPodSecretNames
	}
	return !visit(pod, func(used string) bool { return used != name })
}

// unsupportedSourceError returns an ErrUnsupported that names the set field of source, a struct of pointers, and the fields to use
// instead.
func unsupportedSourceError(source any, alternatives string) error {
	v := reflect.ValueOf(source)
	for i := range v.NumField() {
		if f := v.Field(i); f.Kind() == reflect.Pointer && !f.IsNil() {
			name, _, _ := strings.Cut(v.Type().Field(i).Tag.Get("json"), ",")
			return fmt.Errorf("%s: %w; use %s", name, ErrUnsupported, alternatives)
		}
	}
	return fmt.Errorf("%w; use %s", ErrUnsupported, alternatives)
}
