package gateway

import (
	"reflect"
	"slices"
	"unique"

	"minato/internal/model"
)

// Thousands of routes repeat the same few names, parents and conditions. These values are immutable, so they are
// interned to save memory. Values that contain a filter or a credential are never interned.

// internString returns a copy of s that shares its memory with equal strings.
func internString[T ~string](s T) string {
	return unique.Make(string(s)).Value()
}

// recentValues holds the last few distinct values, newest first.
type recentValues[T any] []T

const maxRecentValues = 8

// intern returns a recent value that is deeply equal to v. If there is none, it remembers v and returns it.
func (r *recentValues[T]) intern(v T) T {
	i := slices.IndexFunc(*r, func(old T) bool { return reflect.DeepEqual(old, v) })
	if i >= 0 {
		return (*r)[i]
	}

	keep := min(len(*r), maxRecentValues-1)
	*r = slices.Insert((*r)[:keep], 0, v)
	return v
}

// internedRouteValues holds the values that a Graph shares between routes.
type internedRouteValues struct {
	statuses     recentValues[*model.ReportedStatus]
	parentRefs   recentValues[[]model.ParentRef]
	routeParents recentValues[[]model.RouteParent]
	conditions   recentValues[model.Conditions]
	dependencies recentValues[[]model.ObjectRef]
}
