// Package preflighttest makes a fake API from the text of manifests, for tests. It runs no controllers.
package preflighttest

import (
	"io"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/yaml"
	dynamicfake "k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes/fake"
	"k8s.io/client-go/kubernetes/scheme"

	"minato/internal/migrate/preflight"
)

// NewFakeClients returns an API with the objects of Kubernetes' own kinds, and one with the others.
func NewFakeClients(t testing.TB, manifests string) (*fake.Clientset, *dynamicfake.FakeDynamicClient) {
	t.Helper()
	var builtIn, custom []runtime.Object
	for documents := yaml.NewYAMLToJSONDecoder(strings.NewReader(manifests)); ; {
		u := &unstructured.Unstructured{}
		if err := documents.Decode(&u.Object); err == io.EOF {
			break
		} else if err != nil {
			t.Fatal(err)
		}

		if len(u.Object) == 0 {
			continue
		}

		typed, err := scheme.Scheme.New(u.GroupVersionKind())
		if err != nil {
			custom = append(custom, u)
			continue
		}
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, typed); err != nil {
			t.Fatalf("%s: %v", u.GetName(), err)
		}
		builtIn = append(builtIn, typed)
	}

	listKinds := map[schema.GroupVersionResource]string{}
	for _, kind := range preflight.CustomResources() {
		listKinds[kind] = kind.Resource + "List"
	}

	return fake.NewSimpleClientset(builtIn...),
		dynamicfake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), listKinds, custom...)
}
