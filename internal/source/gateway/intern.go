package gateway

import (
	"reflect"
	"slices"
	"unique"

	"minato/internal/model"
)

// Thousands of routes repeat the same few names, parents and conditions. These are immutable, so equal ones can be
// shared. Nothing with a filter or a credential is.

// shared returns a string that equal ones share.
func shared[T ~string](s T) string { return unique.Make(string(s)).Value() }

// recent has the last few different values, the newest first.
type recent[T any] []T

const maxRecent = 8

// share returns an earlier value that equals v, or else v.
func (r *recent[T]) share(v T) T {
	if at := slices.IndexFunc(*r, func(old T) bool { return reflect.DeepEqual(old, v) }); at >= 0 {
		return (*r)[at]
	}
	*r = slices.Insert((*r)[:min(len(*r), maxRecent-1)], 0, v)
	return v
}

// sharedParts are the parts of routes that a Graph keeps only once.
type sharedParts struct {
	statuses   recent[*model.ReportedStatus]
	parents    recent[[]model.ParentRef]
	attached   recent[[]model.RouteParent]
	conditions recent[model.Conditions]
	reads      recent[[]model.ObjectRef]
}
