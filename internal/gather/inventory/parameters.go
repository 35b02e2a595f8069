package inventory

import (
	"context"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/model"
	"minato/internal/source"
)

// setParameters adds the ConfigMaps that minato's own classes and their Gateways name as parameters.
func (c *collection) setParameters(ctx context.Context, b *source.Batch) {
	for _, class := range c.parametrized {
		b.IngressClasses.Set(source.ConvertIngressClass(class))
		to := source.ClassParametersRef(class)
		found, unseen := c.parameters(ctx, to)
		if found != nil {
			b.IngressConfigMaps.Set(source.ConvertHeadersConfigMap(found))
		}

		for _, i := range b.Ingresses.Sorted() {
			changed := *i
			if unseen != "" && i.Class == class.Name {
				changed.Findings.Add(model.UncheckedObject.Findingf("the parameters of IngressClass %s in %s: %s",
					class.Name, to, unseen))
				b.Ingresses.Set(&changed)
			}
		}
	}

	a := &c.gateways
	for _, o := range slices.SortedFunc(maps.Keys(a.objects), model.ObjectRef.Compare) {
		if o.Kind != model.KindGateway || !a.ofMinato(o) {
			continue
		}

		class := a.spec(classOf(a.spec(o).text("gatewayClassName")))
		for _, to := range []model.ObjectRef{class.child("parametersRef").ref("", ""),
			a.spec(o).child("infrastructure", "parametersRef").ref("", o.Namespace)} {
			found, unseen := c.parameters(ctx, to)
			if found != nil {
				b.GatewayConfigMaps.Set(source.ConvertCAConfigMap(found))
			}
			if unseen != "" {
				a.assumef(o, "the parameters of %s in %s: %s", o, to, unseen)
			}
		}
	}
}

// parameters reads a ConfigMap. If it may exist although it was not read, an empty one stands in, and unseen says why.
func (c *collection) parameters(ctx context.Context, to model.ObjectRef) (found *corev1.ConfigMap, unseen string) {
	if to.Kind != source.ConfigMapKind.Name || to.Namespace == "" || to.Name == "" {
		return nil, ""
	}

	err := c.from.Each(ctx, source.ConfigMapKind, source.QueryByName(to.ObjectName),
		func(o source.Object) { found = o.(*corev1.ConfigMap) })
	switch {
	case found != nil:
		return found, ""
	case err != nil:
		unseen = err.Error()
	default:
		unseen = c.gateways.unseen(to)
	}

	if unseen != "" {
		found = new(corev1.ConfigMap)
		found.Namespace, found.Name = to.Namespace, to.Name
	}
	return found, unseen
}
