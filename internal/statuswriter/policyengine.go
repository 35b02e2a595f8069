package statuswriter

import (
	"context"
	"encoding/json"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/internal/model"
	"minato/internal/model/netpol"
)

// PublishNetworkPolicyState stores the state of NetworkPolicy enforcement in an annotation of the DNS Service, for
// clients that can reach only the Kubernetes API. A nil state removes the annotation.
func (a API) PublishNetworkPolicyState(ctx context.Context, e *netpol.EngineState) error {
	var value *string
	if e != nil {
		text, _ := json.Marshal(e) // cannot fail: it holds only strings
		value = new(string(text))
	}

	patch, _ := json.Marshal(map[string]map[string]map[string]*string{
		"metadata": {"annotations": {netpol.EngineAnnotation: value}}})
	_, err := a.Client.CoreV1().Services(model.DNSService.Namespace).Patch(ctx, model.DNSService.Name,
		types.MergePatchType, patch, metav1.PatchOptions{})
	if err != nil {
		return fmt.Errorf("annotate Service %s: %w", model.DNSService, err)
	}
	return nil
}
