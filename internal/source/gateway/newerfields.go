package gateway

import (
	"fmt"
	"slices"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
)

// newerFields are those of Gateway API 1.7 that keep clients out. A cluster may have these CRDs, and the types of this
// package lack them.
type newerFields struct {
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

// newerFieldRestrictions returns the titles of such fields of a Gateway or a ListenerSet, as in protection.titlesBySection. Every
// filter counts, because the only types are a login and an extension. So does every routability but the default.
func newerFieldRestrictions(u *unstructured.Unstructured) map[string][]string {
	var fields newerFields
	var p restrictions
	if runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &fields) != nil {
		p.add("", "a routability that is not a text")
	}

	for _, a := range fields.Spec.Addresses {
		if a.Routability != "" {
			p.add("", fmt.Sprintf("the routability %q", a.Routability))
		}
	}

	for _, l := range fields.Spec.Listeners {
		if !slices.Contains([]string{"", "{}", "[]", `{"requests":[]}`}, string(l.Filters.Raw)) {
			p.add(l.Name, "the filters of listener "+l.Name)
		}
	}
	return p.titlesBySection
}
