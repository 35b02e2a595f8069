package gateway

import (
	"fmt"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	v1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/json"
)

// restrictingFields holds the fields of a Gateway or ListenerSet that may restrict access in ways that minato lacks.
// The filters stay in JSON form, so that fields from a later version of the API are noticed.
type restrictingFields struct {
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

// newerFieldRestrictions describes the fields of Gateway API 1.7 and later that restrict access to a Gateway or
// ListenerSet, and that minato cannot enforce. The result is keyed by listener name, or by "" for the whole object. Any
// routability other than the default counts. So does any listener filter other than ExternalAuth.
func newerFieldRestrictions(u *unstructured.Unstructured) map[string][]string {
	var fields restrictingFields
	var result restrictions
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &fields); err != nil {
		result.add("", "a routability that is not a text")
	}

	for _, addr := range fields.Spec.Addresses {
		if addr.Routability != "" {
			result.add("", fmt.Sprintf("the routability %q", addr.Routability))
		}
	}

	for _, l := range fields.Spec.Listeners {
		if len(l.Filters.Raw) == 0 {
			continue
		}

		var filters v1.ListenerFilters
		unknownFields, err := json.UnmarshalStrict(l.Filters.Raw, &filters)
		if err != nil || len(unknownFields) > 0 {
			result.add(l.Name, "the unknown fields in the filters of listener "+l.Name)
		}
		for _, f := range filters.Requests {
			if f.Type != v1.ListenerFilterExternalAuth || f.ExtensionRef != nil {
				result.add(l.Name, fmt.Sprintf("the filter %s of listener %s", f.Type, l.Name))
			}
		}
	}
	return result.descriptionsBySection
}
