package gateway

import (
	"reflect"
	"slices"
	"unique"

	"minato/internal/model"
)

// Thousands of routes repeat the same few names, parents and conditions. These are immutable, so equal ones can be
// shared. Nothing with a filter or a credential is.

// internString returns a string that equal ones share.
func internString[T ~string](s T) string { return unique.Make(string(s)).Value() }

// recentValues has the last few different values, the newest first.
type recentValues[T any] []T

const maxRecentValues = 8

// intern returns an earlier value that equals v, or else v.
func (r *recentValues[T]) intern(v T) T {
	if at := slices.IndexFunc(*r, func(old T) bool { return reflect.DeepEqual(old, v) }); at >= 0 {
		return (*r)[at]
	}
	*r = slices.Insert((*r)[:min(len(*r), maxRecentValues-1)], 0, v)
	return v
}

// internedParts are the parts of routes that a Graph keeps only once.
type internedParts struct {
	statuses     recentValues[*model.ReportedStatus]
	parentRefs   recentValues[[]model.ParentRef]
	routeParents recentValues[[]model.RouteParent]
	conditions   recentValues[model.Conditions]
	dependencies recentValues[[]model.ObjectRef]
}
