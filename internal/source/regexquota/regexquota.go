// Package regexquota limits how much memory the regular expressions of one namespace can take.
//
// It counts only the steps that an expression has beyond its text, such as the thousand of "a{1000}". The text itself
// is stored in the API, where a ResourceQuota can limit it.
package regexquota

import (
	"maps"
	"slices"

	"minato/internal/model"
	"minato/internal/text/regexsize"
)

// Quota decides which objects may use expressions that expand. The oldest objects that fit are admitted, so the result
// does not depend on the order of the changes. The zero value has no objects.
type Quota struct {
	namespaces map[string]*namespace
	changed    map[string]struct{} // the namespaces that have changed since the last Settle
}

type namespace struct {
	objects map[model.ObjectRef]*object
	steps   int // of all objects
	refused int // how many objects the last Settle has refused, including deleted ones
}

type object struct {
	model.ObjectMeta
	steps     int
	isRefused bool
}

// Set records the steps of an object. A deleted object has none.
func (q *Quota) Set(meta model.ObjectMeta, steps int) {
	ns := q.namespaces[meta.Ref.Namespace]
	if steps == 0 && (ns == nil || ns.objects[meta.Ref] == nil) {
		return
	}

	if q.namespaces == nil {
		q.namespaces = map[string]*namespace{}
		q.changed = map[string]struct{}{}
	}
	if ns == nil {
		ns = &namespace{objects: map[model.ObjectRef]*object{}}
		q.namespaces[meta.Ref.Namespace] = ns
	}
	q.changed[meta.Ref.Namespace] = struct{}{}

	if old := ns.objects[meta.Ref]; old != nil {
		ns.steps -= old.steps
		delete(ns.objects, meta.Ref)
	}
	if steps > 0 {
		ns.steps += steps
		ns.objects[meta.Ref] = &object{ObjectMeta: meta, steps: steps}
	}
}

// Settle decides about the changes since its last call, and returns the objects that it has newly refused or admitted
// again. It visits a namespace's objects only if they exceed the quota, or did so before.
func (q *Quota) Settle() (changed []model.ObjectRef) {
	for name := range q.changed {
		ns := q.namespaces[name]
		if ns.steps > regexsize.MaxNamespaceExpansion || ns.refused > 0 {
			changed = append(changed, ns.admitOldest()...)
		}
		if len(ns.objects) == 0 {
			delete(q.namespaces, name)
		}
		delete(q.changed, name)
	}
	return changed
}

func (ns *namespace) admitOldest() (changed []model.ObjectRef) {
	byAge := func(a, b *object) int { return a.CompareAge(&b.ObjectMeta) }
	left := regexsize.MaxNamespaceExpansion
	ns.refused = 0
	for _, o := range slices.SortedFunc(maps.Values(ns.objects), byAge) {
		isRefused := o.steps > left
		if isRefused {
			ns.refused++
		} else {
			left -= o.steps
		}

		if isRefused != o.isRefused {
			o.isRefused = isRefused
			changed = append(changed, o.Ref)
		}
	}
	return changed
}

// Refuses reports whether the last Settle has refused an object.
func (q *Quota) Refuses(ref model.ObjectRef) bool {
	ns := q.namespaces[ref.Namespace]
	return ns != nil && ns.objects[ref] != nil && ns.objects[ref].isRefused
}
