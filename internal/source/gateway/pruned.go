package gateway

import (
	"encoding/json"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	v1 "sigs.k8s.io/gateway-api/apis/v1"
)

// The standard CRDs lack the filters of listeners. Once they replace the experimental ones, the API server prunes the
// filters from every object that it reads, and leaves the generation as it is. Only metadata.managedFields tells this
// from a deliberate removal: a write that removes a field also removes it there, and pruning does not.
//
// A rule's ExternalAuth needs no such check. It keeps its type and loses its settings, which closes the rule.

// fieldSet is a set of fields in the format of managedFields, such as {"f:spec": {"f:listeners": {"k:KEY": {}}}}.
type fieldSet map[string]fieldSet

// findPrunedListeners returns the names of the listeners of a Gateway or ListenerSet whose filters were pruned.
func findPrunedListeners(u *unstructured.Unstructured) []string {
	withFilters := listenersWithFilters(u.Object)

	var pruned []string
	for _, entry := range u.GetManagedFields() {
		var owned fieldSet
		if entry.FieldsV1 == nil || json.Unmarshal(entry.FieldsV1.GetRawBytes(), &owned) != nil {
			continue
		}

		for key, fields := range owned["f:spec"]["f:listeners"] {
			name := listenerNameInKey(key)
			isPruned := fields["f:filters"] != nil && !slices.Contains(withFilters, name)
			if isPruned && !isRemovedByClientSideApply(u, owned, name) {
				pruned = append(pruned, name)
			}
		}
	}

	slices.Sort(pruned)
	return slices.Compact(pruned)
}

// listenerNameInKey returns the name in a key of a fieldSet, such as k:{"name":"https"}.
func listenerNameInKey(key string) string {
	var listener struct {
		Name string `json:"name"`
	}
	if len(key) > len("k:") {
		_ = json.Unmarshal([]byte(key[len("k:"):]), &listener) // any other key names no listener
	}
	return listener.Name
}

// listenersWithFilters returns the names of the listeners that have filters in a Gateway or ListenerSet.
func listenersWithFilters(object map[string]any) []string {
	field, _, _ := unstructured.NestedFieldNoCopy(object, "spec", "listeners")
	listeners, _ := field.([]any)

	var names []string
	for _, item := range listeners {
		if listener, _ := item.(map[string]any); listener["filters"] != nil {
			name, _ := listener["name"].(string)
			names = append(names, name)
		}
	}
	return names
}

// isRemovedByClientSideApply reports whether the manager that owns these fields has since applied a manifest in which
// the listener has no filters. Unlike a server-side apply, that leaves a pruned field in managedFields.
func isRemovedByClientSideApply(u *unstructured.Unstructured, owned fieldSet, listener string) bool {
	const key = corev1.LastAppliedConfigAnnotation
	if owned["f:metadata"]["f:annotations"]["f:"+key] == nil {
		return false
	}

	var manifest map[string]any
	err := json.Unmarshal([]byte(u.GetAnnotations()[key]), &manifest)
	return err == nil && !slices.Contains(listenersWithFilters(manifest), listener)
}

// prunedFiltersProblem returns why a listener with pruned filters is closed, or nil for any other listener.
func (s *spec) prunedFiltersProblem(listener string) *problem {
	if !slices.Contains(s.prunedListeners, listener) {
		return nil
	}
	return problemf(v1.ListenerReasonUnsupportedValue, "it is closed, because CRDs without the field have pruned its "+
		"filters, such as a login; install the experimental Gateway API CRDs and apply %s again; to serve without the "+
		"filters, `kubectl apply` a manifest without them, or rename the listener", s.Ref)
}
