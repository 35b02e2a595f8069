package kube

import (
	"context"
	"slices"

	"minato/internal/model"
	"minato/internal/source"
)

// NewAnnotationLookup returns a function that looks up one annotation of objects, since snapshots have none. It lists
// each kind once, in the namespace scope, or for "" in all namespaces. An object that cannot be read has no annotation.
func NewAnnotationLookup(ctx context.Context, client API, scope, key string) func(model.ObjectRef) string {
	inputs := source.DefaultInputs()
	values := map[model.ObjectRef]string{}
	listed := map[[2]string]error{}
	for _, k := range []source.Kind{source.NetworkPolicyKind, source.PodKind, source.ConfigMapKind, source.DeploymentKind,
		source.DaemonSetKind, source.StatefulSetKind, source.JobKind, source.CronJobKind} {
		inputs = append(inputs, source.Input{Kind: k})
	}

	list := func(k source.Kind, namespace string) error {
		err, done := listed[[2]string{k.Name, namespace}]
		if !done {
			err = ClientReader(client).Each(ctx, k, source.Query{Namespace: namespace}, func(o source.Object) {
				if value := o.GetAnnotations()[key]; value != "" {
					values[model.ObjectRef{Kind: k.Name, ObjectName: model.NameOf(o)}] = value
				}
			})
			listed[[2]string{k.Name, namespace}] = err
		}
		return err
	}

	return func(ref model.ObjectRef) string {
		i := slices.IndexFunc(inputs, func(in source.Input) bool { return in.Kind.Name == ref.Kind })
		if i >= 0 && list(inputs[i].Kind, scope) != nil {
			_ = list(inputs[i].Kind, ref.Namespace) // after an error, the finding stays
		}
		return values[ref]
	}
}
