package apiserver_test

import (
	"context"
	"encoding/json"
	"net/http"
	"testing"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"minato/test/kit/apiservertest"
)

// convert answers conversion reviews: it renames spec.size to spec.width.
func convert(w http.ResponseWriter, r *http.Request) {
	var review apiextensionsv1.ConversionReview
	if err := json.NewDecoder(r.Body).Decode(&review); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	answer := &apiextensionsv1.ConversionResponse{UID: review.Request.UID,
		Result: metav1.Status{Status: metav1.StatusSuccess}}
	for _, object := range review.Request.Objects {
		var o unstructured.Unstructured
		if err := json.Unmarshal(object.Raw, &o); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		size, _, _ := unstructured.NestedInt64(o.Object, "spec", "size")
		o.Object["spec"] = map[string]any{"width": size}
		o.SetAPIVersion(review.Request.DesiredAPIVersion)
		answer.ConvertedObjects = append(answer.ConvertedObjects, runtime.RawExtension{Object: &o})
	}
	review.Request, review.Response = nil, answer
	json.NewEncoder(w).Encode(review)
}

func TestCustomResourceIsConvertedByAServiceOfTheCluster(t *testing.T) {
	s := apiservertest.StartWithConfig(t, withService(t, http.HandlerFunc(convert)))
	createHookService(t, apiservertest.Client(t, s))
	cfg := s.PrivilegedConfig()
	cfg.ContentType, cfg.AcceptContentTypes = "", "" // custom resources are JSON
	crd := widgetDefinition()
	second := *crd.Spec.Versions[0].DeepCopy()
	second.Name, second.Storage = "v2", false
	second.Schema.OpenAPIV3Schema.Properties["spec"].Properties["width"] = apiextensionsv1.JSONSchemaProps{Type: "integer"}
	crd.Spec.Versions = append(crd.Spec.Versions, second)
	path := "/convert"
	crd.Spec.Conversion = &apiextensionsv1.CustomResourceConversion{Strategy: apiextensionsv1.WebhookConverter,
		Webhook: &apiextensionsv1.WebhookConversion{ConversionReviewVersions: []string{"v1"},
			ClientConfig: &apiextensionsv1.WebhookClientConfig{CABundle: s.CACertPEM(),
				Service: &apiextensionsv1.ServiceReference{Namespace: "default", Name: "hook", Path: &path}}}}
	define(t, cfg, crd)
	client := dynamicClient(t, cfg)
	widget := &unstructured.Unstructured{Object: map[string]any{"apiVersion": "example.com/v1", "kind": "Widget",
		"metadata": map[string]any{"name": "w"}, "spec": map[string]any{"size": int64(3)}}}
	apiservertest.Eventually(t, func(ctx context.Context) string {
		_, err := client.Resource(widgets).Namespace("default").Create(ctx, widget, metav1.CreateOptions{})
		return text(err)
	})
	got, err := client.Resource(widgets.GroupResource().WithVersion("v2")).Namespace("default").Get(t.Context(), "w",
		metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if width, _, _ := unstructured.NestedInt64(got.Object, "spec", "width"); width != 3 {
		t.Errorf("the converted widget is %v", got.Object)
	}
}
