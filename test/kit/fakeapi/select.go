package fakeapi

import (
	"net/http"

	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
)

// selects returns a function that reports whether a request is for an object. See Server.Selectors.
func (s *Server) selects(r *http.Request) func(Object) bool {
	if !s.Selectors {
		return func(Object) bool { return true }
	}
	byLabel, err := labels.Parse(r.URL.Query().Get("labelSelector"))
	byField, fieldErr := fields.ParseSelector(r.URL.Query().Get("fieldSelector"))
	if err != nil || fieldErr != nil {
		return func(Object) bool { return false }
	}
	name, named := byField.RequiresExactMatch("metadata.name")
	return func(o Object) bool {
		return (!named || o.GetName() == name) && byLabel.Matches(labels.Set(o.GetLabels()))
	}
}
