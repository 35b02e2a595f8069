package apiserver_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic/dynamicinformer"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/metadata/metadatainformer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"

	"minato/internal/cluster/apiserver"
	"minato/test/kit/apiservertest"
)

func TestUnusedCustomResourceIsDormantUntilItsFirstObject(t *testing.T) {
	s := apiservertest.Start(t, t.TempDir())
	cfg := s.PrivilegedConfig()
	cfg.ContentType, cfg.AcceptContentTypes = "", ""
	define(t, cfg, widgetDefinition())
	own := dynamicClient(t, cfg).Resource(widgets).Namespace("default")
	dormant := func(ctx context.Context) string {
		all, err := own.List(ctx, metav1.ListOptions{})
		if err != nil || all.GetResourceVersion() != "0" || all.GetKind() != "WidgetList" {
			return fmt.Sprintf("the list of a dormant kind is %v, %v", all, err)
		}
		return ""
	}
	apiservertest.Eventually(t, dormant)

	informers := []cache.SharedIndexInformer{
		dynamicinformer.NewFilteredDynamicInformer(dynamicClient(t, cfg), widgets, "", 0, nil, nil).Informer(),
		metadatainformer.NewFilteredMetadataInformer(metadata.NewForConfigOrDie(cfg), widgets, "", 0, nil, nil).Informer(),
	}
	for _, informer := range informers {
		go informer.RunWithContext(t.Context())
	}
	informersHave := func(want int) {
		t.Helper()
		apiservertest.Eventually(t, func(context.Context) string {
			for i, informer := range informers {
				if got := len(informer.GetStore().List()); !informer.HasSynced() || got != want {
					return fmt.Sprintf("informer %d has %d objects, synced: %v", i, got, informer.HasSynced())
				}
			}
			return ""
		})
	}
	informersHave(0)
	if err := own.DeleteCollection(t.Context(), metav1.DeleteOptions{}, metav1.ListOptions{}); err != nil {
		t.Fatal(err)
	}
	if problem := dormant(t.Context()); problem != "" {
		t.Fatal(problem)
	}

	widget := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "example.com/v1", "kind": "Widget",
		"metadata": map[string]any{"name": "w"}}}
	if _, err := own.Apply(t.Context(), "w", widget, metav1.ApplyOptions{FieldManager: "test"}); err != nil {
		t.Fatal(err)
	}
	informersHave(1)
	if err := own.DeleteCollection(t.Context(), metav1.DeleteOptions{}, metav1.ListOptions{}); err != nil {
		t.Fatal(err)
	}
	informersHave(0)
}

// adminConfig returns an administrator's configuration. Unlike minato's own clients, it sees no dormant kinds.
func adminConfig(t *testing.T, s *apiserver.Server) *rest.Config {
	t.Helper()
	file, err := s.Kubeconfig("test", s.PrivilegedConfig().Host[len("https://"):])
	if err != nil {
		t.Fatal(err)
	}
	admin, err := clientcmd.RESTConfigFromKubeConfig(file)
	if err != nil {
		t.Fatal(err)
	}
	return admin
}

func TestUsersNeverSeeADormantKind(t *testing.T) {
	admin := adminConfig(t, apiservertest.Start(t, t.TempDir()))
	define(t, admin, widgetDefinition())
	var all *unstructured.UnstructuredList
	apiservertest.Eventually(t, func(ctx context.Context) string {
		var err error
		all, err = dynamicClient(t, admin).Resource(widgets).List(ctx, metav1.ListOptions{})
		return text(err)
	})
	if all.GetResourceVersion() == "0" {
		t.Error("a user's list has no real resource version")
	}
}

// A client that gets status 429 waits a second. Every start would wait too, because the nodes watch GatewayClasses.
func TestTheFirstWatchOfACustomResourceNeedsNoRetry(t *testing.T) {
	admin := adminConfig(t, apiservertest.Start(t, t.TempDir()))
	api := apiservertest.ClientForConfig(t, admin).Discovery().RESTClient()

	// The watch races with the kind's cache, so one kind would prove little.
	for i := range 20 {
		crd := widgetDefinition()
		crd.Spec.Group = fmt.Sprintf("example%d.com", i)
		crd.Name = "widgets." + crd.Spec.Group
		define(t, admin, crd)

		watch := api.Get().AbsPath("/apis", crd.Spec.Group, "v1/widgets").Param("watch", "true").MaxRetries(0)
		apiservertest.Eventually(t, func(ctx context.Context) string {
			events, err := watch.Stream(ctx)
			if apierrors.IsNotFound(err) {
				return crd.Name + " is not served yet"
			}
			if err != nil {
				t.Fatalf("the first watch of %s: %v", crd.Name, err)
			}
			return text(events.Close())
		})
	}
}

func TestOpenAPIDocumentOfACustomResourceFollowsItsDefinition(t *testing.T) {
	s := apiservertest.Start(t, t.TempDir())
	define(t, s.PrivilegedConfig(), widgetDefinition())
	api := apiservertest.Client(t, s).Discovery()
	var url string
	describes := func(want string) {
		t.Helper()
		before := url
		apiservertest.Eventually(t, func(context.Context) string {
			paths, err := api.OpenAPIV3().Paths()
			document := paths["apis/example.com/v1"]
			if err != nil || document == nil || document.ServerRelativeURL() == before {
				return fmt.Sprintf("the index has %v, %v", document, err)
			}
			url = document.ServerRelativeURL()
			if data, err := document.Schema("application/json"); !strings.Contains(string(data), want) {
				return fmt.Sprintf("the document lacks %q: %v", want, err)
			}
			return ""
		})
	}
	describes("What the widget is to do.")
	const definition = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/widgets.example.com"
	patch := `[{"op": "add", "path": "/spec/versions/0/schema/openAPIV3Schema/description", "value": "A gadget."}]`
	if _, err := api.RESTClient().Patch(types.JSONPatchType).AbsPath(definition).Body([]byte(patch)).
		DoRaw(t.Context()); err != nil {
		t.Fatal(err)
	}
	describes("A gadget.")
	if _, err := api.RESTClient().Delete().AbsPath(definition).DoRaw(t.Context()); err != nil {
		t.Fatal(err)
	}
	apiservertest.Eventually(t, func(context.Context) string {
		if paths, err := api.OpenAPIV3().Paths(); err != nil || paths["apis/example.com/v1"] != nil {
			return fmt.Sprintf("the index still has the document, error %v", err)
		}
		return ""
	})
}
