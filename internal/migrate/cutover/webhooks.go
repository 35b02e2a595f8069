package cutover

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/utils/ptr"

	"minato/internal/source/kube"
)

// webhooks are what the API calls in the programs that a move stops.
type webhooks struct{ *env }

// patchAdmission changes the admission webhooks behind some Services. savedStateAnnotation lists those that a switch has
// changed.
func (h webhooks) patchAdmission(ctx context.Context, isBackend func(*corev1.Service) bool,
	change func(w *admissionv1.ValidatingWebhook, changed []string) []string) error {
	isAffected := func(w admissionv1.ValidatingWebhook) bool {
		ref := w.ClientConfig.Service
		return ref != nil && slices.ContainsFunc(h.cluster.Services, func(s corev1.Service) bool {
			return s.Namespace == ref.Namespace && s.Name == ref.Name && isBackend(&s)
		})
	}

	api := h.Client.AdmissionregistrationV1().ValidatingWebhookConfigurations()
	configs, err := retryValue(ctx, h.env, "list the admission webhooks",
		func() (*admissionv1.ValidatingWebhookConfigurationList, error) {
			return api.List(ctx, metav1.ListOptions{})
		})
	if err != nil {
		return err
	}

	for _, o := range configs.Items {
		if !slices.ContainsFunc(o.Webhooks, isAffected) {
			continue
		}

		if err := mutateObject(ctx, h.env, api, o.Name, func(o *admissionv1.ValidatingWebhookConfiguration) {
			changed := strings.Fields(o.Annotations[savedStateAnnotation])
			for i, w := range o.Webhooks {
				if isAffected(w) {
					changed = change(&o.Webhooks[i], changed)
				}
			}
			delete(o.Annotations, savedStateAnnotation)
			if len(changed) > 0 {
				setAnnotation(o, savedStateAnnotation, strings.Join(changed, " "))
			}
		}); err != nil {
			return fmt.Errorf("change the admission webhook: %w", err)
		}
	}
	return nil
}

// ignoreFailures lets the API take objects while nobody answers a webhook.
func ignoreFailures(w *admissionv1.ValidatingWebhook, changed []string) []string {
	if ptr.Deref(w.FailurePolicy, admissionv1.Fail) == admissionv1.Fail {
		w.FailurePolicy = ptr.To(admissionv1.Ignore)
		return append(slices.DeleteFunc(changed, func(name string) bool { return name == w.Name }), w.Name)
	}
	return changed
}

// restoreFailurePolicy undoes tolerate.
func restoreFailurePolicy(w *admissionv1.ValidatingWebhook, changed []string) []string {
	if slices.Contains(changed, w.Name) {
		w.FailurePolicy = ptr.To(admissionv1.Fail)
	}
	return slices.DeleteFunc(changed, func(name string) bool { return name == w.Name })
}

// dynamicClient makes the client of a custom resource editable.
type dynamicClient struct{ dynamic.ResourceInterface }

func (c dynamicClient) Get(ctx context.Context, name string, options metav1.GetOptions) (*unstructured.Unstructured, error) {
	return c.ResourceInterface.Get(ctx, name, options)
}

// patchCRD changes a CustomResourceDefinition, if the cluster has it.
func (h webhooks) patchCRD(ctx context.Context, name string,
	change func(*unstructured.Unstructured) error) error {
	resource := schema.ParseGroupResource("customresourcedefinitions.apiextensions.k8s.io").WithVersion("v1")
	_, err := patchObject(ctx, h.env, dynamicClient{kube.DynamicClient(h.Client).Resource(resource)}, name, change)
	return ignoreNotFound(err)
}

// disableConversionWebhook lets the API serve all versions of a kind without a webhook. They must have the same fields.
func disableConversionWebhook(crd *unstructured.Unstructured) error {
	if strategy, _, _ := unstructured.NestedString(crd.Object, "spec", "conversion", "strategy"); strategy != "Webhook" {
		return nil
	}
	conversion, _, _ := unstructured.NestedMap(crd.Object, "spec", "conversion")
	before, _ := json.Marshal(conversion) // it was decoded from JSON
	setAnnotation(crd, savedStateAnnotation, string(before))
	return unstructured.SetNestedStringMap(crd.Object, map[string]string{"strategy": "None"}, "spec", "conversion")
}

// restoreConversionWebhook undoes disableConversionWebhook.
func restoreConversionWebhook(crd *unstructured.Unstructured) error {
	text, changed := crd.GetAnnotations()[savedStateAnnotation]
	if !changed {
		return nil
	}
	var before unstructured.Unstructured
	if err := json.Unmarshal([]byte(text), &before.Object); err != nil {
		return fmt.Errorf("read the annotation %s: %w", savedStateAnnotation, err)
	}
	unstructured.RemoveNestedField(crd.Object, "metadata", "annotations", savedStateAnnotation)
	return unstructured.SetNestedMap(crd.Object, before.Object, "spec", "conversion")
}
