package chart

import (
	"cmp"
	"path"
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/common"
	"helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/dynamic/fake"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/yaml"
)

// installation is one run of Helm. Its cluster and values are YAML.
type installation struct {
	namespace string // default: minato-system
	values    string
	cluster   []string // objects
	apis      []string // beside the usual ones
	version   string   // of Kubernetes; default: v1.30.0
}

// files renders the chart, and returns the text of each template that makes any.
func (i installation) files(t *testing.T) (map[string]string, error) {
	t.Helper()
	chart, err := loader.Load("../../../deploy/chart")
	if err != nil {
		t.Fatal(err)
	}
	given, err := common.ReadValues([]byte(i.values))
	if err != nil {
		t.Fatal(err)
	}
	release := common.ReleaseOptions{Name: "minato", Namespace: i.namespace, IsInstall: true}
	if i.namespace == "" {
		release.Namespace = "minato-system"
	}
	values, err := util.ToRenderValues(chart, given, release, &common.Capabilities{APIVersions: i.apis,
		KubeVersion: common.KubeVersion{Version: cmp.Or(i.version, "v1.30.0")}})
	if err != nil {
		return nil, err
	}
	rendered, err := engine.RenderWithClientProvider(chart, values, newCluster(t, i.cluster))
	files := map[string]string{}
	for name, text := range rendered {
		if text = strings.TrimSpace(text); text != "" {
			files[path.Base(name)] = text + "\n"
		}
	}
	return files, err
}

// objects are what the chart makes, by "Kind namespace/name".
type objects map[string]runtime.Object

// objects renders the chart. An unknown field, or an object that is made twice, ends the test.
func (i installation) objects(t *testing.T) objects {
	t.Helper()
	files, err := i.files(t)
	if err != nil {
		t.Fatal(err)
	}
	delete(files, "NOTES.txt")
	all, strict := objects{}, serializer.NewCodecFactory(scheme.Scheme, serializer.EnableStrict).UniversalDeserializer()
	for name, text := range files {
		for document := range strings.SplitSeq(strings.TrimPrefix(text, "---\n"), "\n---\n") {
			object, _, err := strict.Decode([]byte(document), nil, nil)
			if runtime.IsNotRegisteredError(err) && strings.HasPrefix(document, "apiVersion: monitoring.coreos.com/") {
				object = new(unstructured.Unstructured)
				err = yaml.Unmarshal([]byte(document), object)
			}
			if err != nil {
				t.Fatalf("%s: %v\n%s", name, err, document)
			}
			m := object.(metav1.Object)
			key := object.GetObjectKind().GroupVersionKind().Kind + " " + path.Join(m.GetNamespace(), m.GetName())
			if all[key] != nil {
				t.Fatalf("%s is made twice", key)
			}
			all[key] = object
		}
	}
	return all
}

func get[T runtime.Object](t *testing.T, all objects, key string) T {
	t.Helper()
	object, ok := all[key].(T)
	if !ok {
		t.Fatalf("the chart makes no %s", key)
	}
	return object
}

// cluster answers the chart's lookups.
type cluster struct{ client dynamic.Interface }

func newCluster(t *testing.T, documents []string) cluster {
	t.Helper()
	var all []runtime.Object
	for _, document := range documents {
		object := new(unstructured.Unstructured)
		if err := yaml.Unmarshal([]byte(document), object); err != nil {
			t.Fatal(err)
		}
		all = append(all, object)
	}
	lists := map[schema.GroupVersionResource]string{{Version: "v1", Resource: "nodes"}: "NodeList",
		{Group: "cilium.io", Version: "v2", Resource: "ciliumloadbalancerippools"}: "CiliumLoadBalancerIPPoolList",
		{Version: "v1", Resource: "namespaces"}:                                    "NamespaceList",
		{Version: "v1", Resource: "services"}:                                      "ServiceList",
		{Version: "v1", Resource: "pods"}:                                          "PodList",
		{Group: "apps", Version: "v1", Resource: "daemonsets"}:                     "DaemonSetList",
		{Group: "apps", Version: "v1", Resource: "deployments"}:                    "DeploymentList"}
	return cluster{fake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), lists, all...)}
}

func (c cluster) GetClientFor(apiVersion, kind string) (dynamic.NamespaceableResourceInterface, bool, error) {
	resource, _ := meta.UnsafeGuessKindToResource(schema.FromAPIVersionAndKind(apiVersion, kind))
	return c.client.Resource(resource), true, nil
}
