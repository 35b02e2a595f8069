package gateway

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/model"
	sourcegateway "minato/internal/source/gateway"
	"minato/internal/source/kube"
)

// apiStatus holds the status fields that minato writes, for all Gateway API kinds. A merge patch leaves other fields
// alone.
type apiStatus struct {
	Conditions           []metav1.Condition               `json:"conditions,omitzero"`
	Addresses            []gatewayv1.GatewayStatusAddress `json:"addresses,omitzero"`
	Listeners            []gatewayv1.ListenerStatus       `json:"listeners,omitzero"`
	AttachedListenerSets *int                             `json:"attachedListenerSets,omitzero"`
	// The following fields stay raw JSON, because their contents differ between API versions.
	SupportedFeatures json.RawMessage   `json:"supportedFeatures,omitzero"`
	Parents           []json.RawMessage `json:"parents,omitzero"`
	Ancestors         []json.RawMessage `json:"ancestors,omitzero"`
}

// clearedList returns an empty list, or nil if list is nil. In a merge patch, the empty list clears an existing field,
// whereas nil is omitted and so does not add a missing field.
func clearedList[T any](list []T) []T {
	if list == nil {
		return nil
	}
	return []T{}
}

// resourceForKind returns the API resource of a Gateway API kind. It panics if the kind is unknown.
func resourceForKind(kind, version string) schema.GroupVersionResource {
	kinds := sourcegateway.Kinds()
	i := slices.IndexFunc(kinds, func(k sourcegateway.Kind) bool { return k.Name == kind })
	return kinds[i].GroupVersionResource(version)
}

// patch reads an object from the API and applies the merge patch that change returns, if any. It does nothing if the
// object's UID or generation differs from the snapshot, because a later snapshot will trigger another reconcile.
func (q *queue) patch(ctx context.Context, api *model.GatewayAPI, o model.ObjectMeta,
	change func(*unstructured.Unstructured) (*mergePatch, error), subresource ...string) error {
	reported, _ := api.ReportedStatuses.Get(o.Ref)
	if reported == nil {
		return nil
	}
	if err := q.limiter.Wait(ctx); err != nil {
		return err
	}

	resource := resourceForKind(o.Ref.Kind, path.Base(reported.APIVersion))
	client := kube.DynamicClient(q.api.Client).Resource(resource).Namespace(o.Ref.Namespace)
	live, err := client.Get(ctx, o.Ref.Name, metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
		return nil
	case err != nil:
		return fmt.Errorf("read the object: %w", err)
	case string(live.GetUID()) != o.UID, live.GetGeneration() != o.Generation:
		return nil
	}

	patch, err := change(live)
	if patch == nil || err != nil {
		return err
	}

	patch.Metadata.ResourceVersion = live.GetResourceVersion()
	body, err := json.Marshal(patch)
	if err == nil {
		_, err = client.Patch(ctx, o.Ref.Name, types.MergePatchType, body,
			metav1.PatchOptions{FieldManager: fieldManager, FieldValidation: metav1.FieldValidationIgnore}, subresource...)
	}
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("write the object: %w", err)
	}
	return nil
}

// mergePatch is the body of a JSON merge patch. The resource version makes the patch fail after a concurrent write.
type mergePatch struct {
	Metadata struct {
		ResourceVersion string   `json:"resourceVersion"`
		Finalizers      []string `json:"finalizers,omitzero"`
	} `json:"metadata"`
	Status json.RawMessage `json:"status,omitzero"`
}

// patchStatus lets change edit the live status of an object, and writes the result if it differs.
func (q *queue) patchStatus(ctx context.Context, api *model.GatewayAPI, o model.ObjectMeta,
	change func(*apiStatus) error) error {
	return q.patch(ctx, api, o, func(live *unstructured.Unstructured) (*mergePatch, error) {
		var status apiStatus
		text, err := json.Marshal(live.Object["status"])
		if err == nil {
			err = json.Unmarshal(text, &status)
		}
		if err != nil {
			return nil, fmt.Errorf("decode the status: %w", err)
		}

		before, _ := json.Marshal(status) // cannot fail: status was just decoded
		if err := change(&status); err != nil {
			return nil, err
		}

		after, err := json.Marshal(status)
		if err != nil || bytes.Equal(before, after) {
			return nil, err
		}
		return &mergePatch{Status: after}, nil
	}, "status")
}

// isManagedConditionType reports whether minato writes conditions of this type, and therefore also removes them when
// they no longer apply.
func isManagedConditionType(kind string) bool {
	switch kind {
	case model.Accepted, model.Programmed, model.ResolvedRefs, "Conflicted", "OverlappingTLSConfig", "PartiallyInvalid",
		"InsecureFrontendValidationMode", "SupportedVersion":
		return true
	}
	return false
}

// maxMessageLength is the API's limit for the message of a condition.
const maxMessageLength = 32768

func truncatedMessage(c model.Condition) string {
	if len(c.Message) <= maxMessageLength {
		return c.Message
	}
	return strings.ToValidUTF8(c.Message[:maxMessageLength], "")
}

// conditionsUpToDate reports whether mergeConditions would change nothing.
func conditionsUpToDate(have, want model.Conditions, generation int64) bool {
	for _, c := range want {
		c.Generation = generation
		c.Message = truncatedMessage(c)
		current, _ := have.Get(c.Type)
		if current != c && current.Generation <= generation {
			return false
		}
	}
	return !slices.ContainsFunc(have,
		func(c model.Condition) bool { return isStaleCondition(c.Type, c.Generation, want, generation) })
}

// isStaleCondition reports whether an existing condition should be removed, because minato wrote it and it no longer
// applies. A condition about a newer generation of the object is never stale.
func isStaleCondition(kind string, observed int64, want model.Conditions, generation int64) bool {
	_, wanted := want.Get(kind)
	return !wanted && isManagedConditionType(kind) && observed <= generation
}

// mergeConditions returns have with the wanted conditions set and the stale ones removed. Conditions of other
// controllers and of later generations are kept.
func mergeConditions(have []metav1.Condition, want model.Conditions, generation int64) []metav1.Condition {
	merged := slices.DeleteFunc(slices.Clone(have), func(c metav1.Condition) bool {
		return isStaleCondition(c.Type, c.ObservedGeneration, want, generation)
	})

	for _, c := range want {
		if has := meta.FindStatusCondition(merged, c.Type); has != nil && has.ObservedGeneration > generation {
			continue
		}

		status := metav1.ConditionFalse
		if c.True {
			status = metav1.ConditionTrue
		}

		meta.SetStatusCondition(&merged, metav1.Condition{
			Type:               c.Type,
			Status:             status,
			Reason:             c.Reason,
			Message:            truncatedMessage(c),
			ObservedGeneration: generation,
		})
	}
	return merged
}
