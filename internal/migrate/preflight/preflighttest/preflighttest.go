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
	var own, custom []runtime.Object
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

		o, err := scheme.Scheme.New(u.GroupVersionKind())
		if err != nil {
			custom = append(custom, u)
			continue
		}
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, o); err != nil {
			t.Fatalf("%s: %v", u.GetName(), err)
		}
		own = append(own, o)
	}

	lists := map[schema.GroupVersionResource]string{}
	for _, kind := range preflight.CustomResources() {
		lists[kind] = kind.Resource + "List"
	}

	return fake.NewSimpleClientset(own...),
		dynamicfake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), lists, custom...)
}
