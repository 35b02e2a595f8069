package gateway

import (
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
)

// newerAPIFields holds the fields of Gateway API 1.7 that restrict access.
type newerAPIFields struct {
	Spec struct {
		Addresses []struct {
			Routability string `json:"routability"`
		} `json:"addresses"`
		Listeners []struct {
			Name    string               `json:"name"`
			Filters runtime.RawExtension `json:"filters"`
		} `json:"listeners"`
	} `json:"spec"`
}

// newerFieldRestrictions describes the Gateway API 1.7 fields that restrict access to a Gateway or ListenerSet. The
// result is keyed by listener name, or by "" for the whole object. Any routability other than the default counts. So
// does any listener filter, because the only filter types are authentication and extensions.
func newerFieldRestrictions(u *unstructured.Unstructured) map[string][]string {
	var fields newerAPIFields
	var result restrictions
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &fields); err != nil {
		result.add("", "a routability that is not a text")
	}

	for _, addr := range fields.Spec.Addresses {
		if addr.Routability != "" {
			result.add("", fmt.Sprintf("the routability %q", addr.Routability))
		}
	}

	emptyFilters := []string{"", "{}", "[]", `{"requests":[]}`}
	for _, l := range fields.Spec.Listeners {
		if !slices.Contains(emptyFilters, string(l.Filters.Raw)) {
			result.add(l.Name, "the filters of listener "+l.Name)
		}
	}
	return result.descriptionsBySection
}
