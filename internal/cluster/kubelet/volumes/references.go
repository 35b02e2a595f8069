//go:build linux

package volumes

import (
	"fmt"
	"reflect"
	"strings"

	v1 "k8s.io/api/core/v1"
	podutil "k8s.io/kubernetes/pkg/api/v1/pod"
)

// Kind is a kind of API object whose content can be mounted as a volume.
type Kind string

// The kinds of objects that can be mounted as volumes.
const (
	ConfigMap Kind = "ConfigMap"
	Secret    Kind = "Secret"
)

// PodReferences reports whether a pod refers to the named ConfigMap or Secret, in a volume or anywhere else in its
// spec.
func PodReferences(pod *v1.Pod, kind Kind, name string) bool {
	visit := podutil.VisitPodConfigmapNames
	if kind == Secret {
		visit = podutil.VisitPodSecretNames
	}

	// The visit stops, and returns false, as soon as the visitor returns false.
	visitedAll := visit(pod, func(referenced string) bool { return referenced != name })
	return !visitedAll
}

// unsupportedSourceError returns an ErrUnsupported that names the volume type in use and suggests alternatives. source
// is a struct of pointers, such as v1.VolumeSource, whose non-nil field is the type.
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
