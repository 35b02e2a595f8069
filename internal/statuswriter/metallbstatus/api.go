package metallbstatus

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"

	"minato/internal/source/kube"
	"minato/internal/source/metallb"
)

const (
	requestTimeout = 30 * time.Second
	pageSize       = 200 // limits the memory that a list needs
)

func (kw *kindWriter) resourceClient() dynamic.ResourceInterface {
	return kube.DynamicClient(kw.cfg.Client).Resource(kube.MetalLBResource(kw.plural)).Namespace(kw.cfg.Namespace)
}

// forEachObject calls yield for every object that minato or MetalLB has written.
func (kw *kindWriter) forEachObject(ctx context.Context, yield func(statusObject)) error {
	options := metav1.ListOptions{LabelSelector: serviceNameLabel, Limit: pageSize}
	for {
		timeoutCtx, cancel := context.WithTimeout(ctx, requestTimeout)
		page, err := kw.resourceClient().List(timeoutCtx, options)
		cancel()
		if err != nil {
			return fmt.Errorf("list them: %w", err)
		}

		for _, u := range page.Items {
			var o statusObject
			if runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &o) != nil {
				o = statusObject{Metadata: metadata{Name: u.GetName()}} // keep only the name, so that the caller deletes the object
			}
			yield(o)
		}

		options.Continue = page.GetContinue()
		if options.Continue == "" {
			return nil
		}
	}
}

// create creates an object without its status, which the API accepts only in a separate request.
func (kw *kindWriter) create(ctx context.Context, o statusObject) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	u := &unstructured.Unstructured{}
	u.SetAPIVersion(metallb.APIVersion)
	u.SetKind(kw.name)
	u.SetName(o.Metadata.Name)
	u.SetLabels(o.Metadata.Labels)

	_, err := kw.resourceClient().Create(ctx, u, metav1.CreateOptions{})
	if err != nil && !apierrors.IsAlreadyExists(err) {
		return fmt.Errorf("create %s: %w", o.Metadata.Name, err)
	}
	return nil
}

func (kw *kindWriter) setStatus(ctx context.Context, o statusObject) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	type operation struct {
		Op    string       `json:"op"`
		Path  string       `json:"path"`
		Value objectStatus `json:"value"`
	}

	patch, err := json.Marshal([]operation{{Op: "add", Path: "/status", Value: o.Status}}) // replaces the whole status
	if err == nil {
		_, err = kw.resourceClient().Patch(ctx, o.Metadata.Name, types.JSONPatchType, patch, metav1.PatchOptions{}, "status")
	}
	if err != nil {
		return fmt.Errorf("write the status of %s: %w", o.Metadata.Name, err)
	}
	return nil
}

func (kw *kindWriter) delete(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if err := kw.resourceClient().Delete(ctx, name, metav1.DeleteOptions{}); err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete %s: %w", name, err)
	}
	return nil
}
