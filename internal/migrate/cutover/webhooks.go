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

// webhookEditor keeps the API server from depending on the webhooks of MetalLB and ingress-nginx while they are
// stopped, and restores the webhooks afterwards.
type webhookEditor struct{ *env }

// patchAdmission applies change to each validating webhook whose Service satisfies isBackend. An annotation lists the
// webhooks that a switch has modified. change receives that list, and returns the updated one.
func (h webhookEditor) patchAdmission(ctx context.Context, isBackend func(*corev1.Service) bool,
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

	update := func(config *admissionv1.ValidatingWebhookConfiguration) {
		changed := strings.Fields(config.Annotations[savedStateAnnotation])
		for i, webhook := range config.Webhooks {
			if isAffected(webhook) {
				changed = change(&config.Webhooks[i], changed)
			}
		}

		delete(config.Annotations, savedStateAnnotation)
		if len(changed) > 0 {
			setAnnotation(config, savedStateAnnotation, strings.Join(changed, " "))
		}
	}

	for _, config := range configs.Items {
		if !slices.ContainsFunc(config.Webhooks, isAffected) {
			continue
		}
		if err := mutateObject(ctx, h.env, api, config.Name, update); err != nil {
			return fmt.Errorf("change the admission webhook: %w", err)
		}
	}
	return nil
}

// ignoreFailures changes a webhook's failure policy from Fail to Ignore, so that the API server accepts objects while
// the webhook is down. It adds the webhook's name to changed.
func ignoreFailures(w *admissionv1.ValidatingWebhook, changed []string) []string {
	if ptr.Deref(w.FailurePolicy, admissionv1.Fail) != admissionv1.Fail {
		return changed
	}

	w.FailurePolicy = ptr.To(admissionv1.Ignore)
	changed = slices.DeleteFunc(changed, func(name string) bool { return name == w.Name })
	return append(changed, w.Name)
}

// restoreFailurePolicy undoes ignoreFailures for a webhook that is listed in changed, and removes it from the list.
func restoreFailurePolicy(w *admissionv1.ValidatingWebhook, changed []string) []string {
	if slices.Contains(changed, w.Name) {
		w.FailurePolicy = ptr.To(admissionv1.Fail)
	}
	return slices.DeleteFunc(changed, func(name string) bool { return name == w.Name })
}

// dynamicClient adapts a dynamic.ResourceInterface to patchClient.
type dynamicClient struct{ dynamic.ResourceInterface }

func (c dynamicClient) Get(
	ctx context.Context, name string, options metav1.GetOptions,
) (*unstructured.Unstructured, error) {
	return c.ResourceInterface.Get(ctx, name, options)
}

// patchCRD applies change to a CustomResourceDefinition. It does nothing if the CRD does not exist.
func (h webhookEditor) patchCRD(ctx context.Context, name string,
	change func(*unstructured.Unstructured) error) error {
	resource := schema.ParseGroupResource("customresourcedefinitions.apiextensions.k8s.io").WithVersion("v1")
	api := dynamicClient{kube.DynamicClient(h.Client).Resource(resource)}
	_, err := patchObject(ctx, h.env, api, name, change)
	return ignoreNotFound(err)
}

// disableConversionWebhook sets a CRD's conversion strategy to None, so that the API server can serve all versions
// without the webhook. This requires that all versions have the same fields. The old settings are saved in
// savedStateAnnotation.
func disableConversionWebhook(crd *unstructured.Unstructured) error {
	strategy, _, _ := unstructured.NestedString(crd.Object, "spec", "conversion", "strategy")
	if strategy != "Webhook" {
		return nil
	}

	conversion, _, _ := unstructured.NestedMap(crd.Object, "spec", "conversion")
	before, _ := json.Marshal(conversion) // cannot fail: the value was decoded from JSON
	setAnnotation(crd, savedStateAnnotation, string(before))
	return unstructured.SetNestedStringMap(crd.Object, map[string]string{"strategy": "None"}, "spec", "conversion")
}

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
