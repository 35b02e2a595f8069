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
	timeout  = 30 * time.Second
	pageSize = 200 // so that a list takes little memory
)

func (t *table) resource() dynamic.ResourceInterface {
	return kube.DynamicClient(t.cfg.Client).Resource(kube.MetalLBResource(t.plural)).Namespace(t.cfg.Namespace)
}

// each calls yield for every object that minato or MetalLB has written.
func (t *table) each(ctx context.Context, yield func(object)) error {
	for options := (metav1.ListOptions{LabelSelector: nameLabel, Limit: pageSize}); ; {
		limited, cancel := context.WithTimeout(ctx, timeout)
		page, err := t.resource().List(limited, options)
		cancel()
		if err != nil {
			return fmt.Errorf("list them: %w", err)
		}

		for _, u := range page.Items {
			var o object
			if runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &o) != nil {
				o = object{Metadata: metadata{Name: u.GetName()}} // so it counts as stale
			}
			yield(o)
		}

		options.Continue = page.GetContinue()
		if options.Continue == "" {
			return nil
		}
	}
}

// create makes an object without a status, which the API takes only in a request of its own.
func (t *table) create(ctx context.Context, o object) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	u := &unstructured.Unstructured{}
	u.SetAPIVersion(metallb.APIVersion)
	u.SetKind(t.name)
	u.SetName(o.Metadata.Name)
	u.SetLabels(o.Metadata.Labels)
	if _, err := t.resource().Create(ctx, u, metav1.CreateOptions{}); err != nil && !apierrors.IsAlreadyExists(err) {
		return fmt.Errorf("create %s: %w", o.Metadata.Name, err)
	}
	return nil
}

func (t *table) setStatus(ctx context.Context, o object) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	type operation struct {
		Op    string  `json:"op"`
		Path  string  `json:"path"`
		Value content `json:"value"`
	}

	patch, err := json.Marshal([]operation{{"add", "/status", o.Status}}) // replaces the whole status
	if err == nil {
		_, err = t.resource().Patch(ctx, o.Metadata.Name, types.JSONPatchType, patch, metav1.PatchOptions{}, "status")
	}
	if err != nil {
		return fmt.Errorf("write the status of %s: %w", o.Metadata.Name, err)
	}
	return nil
}

func (t *table) delete(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := t.resource().Delete(ctx, name, metav1.DeleteOptions{}); err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("delete %s: %w", name, err)
	}
	return nil
}
