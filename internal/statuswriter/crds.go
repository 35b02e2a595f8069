package statuswriter

import (
	"context"
	"fmt"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"

	"minato/internal/source/kube"
	"minato/internal/sys/wake"
)

// CreateCRDs creates each CustomResourceDefinition in manifest that the cluster lacks, and leaves existing ones
// unchanged. It retries until it succeeds or ctx is canceled.
func (a API) CreateCRDs(ctx context.Context, manifest string) {
	for document := range strings.SplitSeq(manifest, "\n---\n") {
		for {
			err := a.createCRD(ctx, document)
			if err == nil {
				break
			}

			a.Log.Warn("cannot create a CRD of the pools; trying again", "error", err)
			if wake.Sleep(ctx, 10*time.Second) != nil {
				return
			}
		}
	}
}

// createCRD creates a CRD unless it exists. It uses server-side apply, because RBAC can limit a patch to specific
// resource names, but cannot limit a plain create request.
func (a API) createCRD(ctx context.Context, document string) error {
	var crd unstructured.Unstructured
	if err := yaml.Unmarshal([]byte(document), &crd); err != nil {
		return fmt.Errorf("read the manifest: %w", err)
	}

	crds := kube.DynamicClient(a.Client).Resource(
		schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1", Resource: "customresourcedefinitions"})
	_, err := crds.Get(ctx, crd.GetName(), metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		_, err = crds.Apply(ctx, crd.GetName(), &crd, metav1.ApplyOptions{FieldManager: "minato"})
	}
	return err
}
