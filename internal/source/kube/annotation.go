package kube

import (
	"context"
	"slices"

	"minato/internal/model"
	"minato/internal/source"
)

// NewAnnotationLookup returns a function that fetches the value of the annotation key for any object, or "" if the
// object cannot be read. It is needed because snapshots contain no annotations. The function lists each kind only once.
// An empty namespace means all namespaces.
func NewAnnotationLookup(ctx context.Context, client API, namespace, key string) func(model.ObjectRef) string {
	var kinds []source.Kind
	for _, in := range source.DefaultInputs() {
		kinds = append(kinds, in.Kind)
	}
	kinds = append(kinds, source.NetworkPolicyKind, source.PodKind, source.ConfigMapKind, source.DeploymentKind,
		source.DaemonSetKind, source.StatefulSetKind, source.JobKind, source.CronJobKind)

	type listKey struct{ kind, namespace string }
	listResults := map[listKey]error{}
	values := map[model.ObjectRef]string{}

	// listOnce stores the annotation of every listed object in values. It remembers errors too, so no list is repeated.
	listOnce := func(kind source.Kind, namespace string) error {
		if err, done := listResults[listKey{kind.Name, namespace}]; done {
			return err
		}

		err := ClientReader(client).Each(ctx, kind, source.Query{Namespace: namespace}, func(obj source.Object) {
			if value := obj.GetAnnotations()[key]; value != "" {
				values[model.ObjectRef{Kind: kind.Name, ObjectName: model.NameOf(obj)}] = value
			}
		})
		listResults[listKey{kind.Name, namespace}] = err
		return err
	}

	return func(ref model.ObjectRef) string {
		i := slices.IndexFunc(kinds, func(k source.Kind) bool { return k.Name == ref.Kind })
		if i < 0 {
			return ""
		}

		if err := listOnce(kinds[i], namespace); err != nil {
			// The account may be limited to the object's own namespace. If that list fails too, treat the annotation as unset.
			_ = listOnce(kinds[i], ref.Namespace)
		}
		return values[ref]
	}
}
