// Package preflighttest builds fake API clients from YAML manifests, for tests. No controllers run behind them.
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

// NewFakeClients parses the manifests and returns two fake clients: a typed one with the built-in Kubernetes objects,
// and a dynamic one with the custom resources.
func NewFakeClients(t testing.TB, manifests string) (*fake.Clientset, *dynamicfake.FakeDynamicClient) {
	t.Helper()

	var builtIn, custom []runtime.Object
	decoder := yaml.NewYAMLToJSONDecoder(strings.NewReader(manifests))
	for {
		u := &unstructured.Unstructured{}
		err := decoder.Decode(&u.Object)
		if err == io.EOF {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		if len(u.Object) == 0 {
			continue
		}

		typed, err := scheme.Scheme.New(u.GroupVersionKind())
		// A kind that client-go's scheme does not know is a custom resource.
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
