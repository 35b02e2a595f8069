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
func (c *collector) setParameters(ctx context.Context, b *source.Batch) {
	c.setIngressClassParameters(ctx, b)
	c.setGatewayParameters(ctx, b)
}

// setIngressClassParameters adds minato's IngressClasses that have parameters, and their ConfigMaps, to a batch. If a
// ConfigMap could not be read, each Ingress of that class gets a finding.
func (c *collector) setIngressClassParameters(ctx context.Context, b *source.Batch) {
	for _, class := range c.classesWithParameters {
		b.IngressClasses.Set(source.ConvertIngressClass(class))
		ref := source.ClassParametersRef(class)
		configMap, unseenReason := c.readParameters(ctx, ref)
		if configMap != nil {
			b.IngressConfigMaps.Set(source.ConvertHeadersConfigMap(configMap))
		}

		for _, i := range b.Ingresses.Sorted() {
			changed := *i
			if unseenReason != "" && i.Class == class.Name {
				changed.Findings.Add(model.UncheckedObject.Findingf("the parameters of IngressClass %s in %s: %s",
					class.Name, ref, unseenReason))
				b.Ingresses.Set(&changed)
			}
		}
	}
}

// setGatewayParameters adds the parameter ConfigMaps of minato's Gateways and their classes to a batch. If a ConfigMap
// could not be read, it records an assumption about the Gateway.
func (c *collector) setGatewayParameters(ctx context.Context, b *source.Batch) {
	gateways := &c.gateways
	for _, o := range slices.SortedFunc(maps.Keys(gateways.objects), model.ObjectRef.Compare) {
		if o.Kind != model.KindGateway || !gateways.belongsToMinato(o) {
			continue
		}

		class := gateways.spec(gatewayClassRef(gateways.spec(o).stringField("gatewayClassName")))
		classParameters := class.nestedObject("parametersRef").asObjectRef("", "")
		gatewayParameters := gateways.spec(o).nestedObject("infrastructure", "parametersRef").asObjectRef("", o.Namespace)
		for _, ref := range []model.ObjectRef{classParameters, gatewayParameters} {
			configMap, unseenReason := c.readParameters(ctx, ref)
			if configMap != nil {
				b.GatewayConfigMaps.Set(source.ConvertGatewayConfigMap(configMap))
			}
			if unseenReason != "" {
				gateways.addAssumptionf(o, "the parameters of %s in %s: %s", o, ref, unseenReason)
			}
		}
	}
}

// readParameters reads the ConfigMap that ref names. If the ConfigMap may exist but could not be read, it returns an
// empty one together with the reason.
func (c *collector) readParameters(
	ctx context.Context, ref model.ObjectRef,
) (configMap *corev1.ConfigMap, unseenReason string) {
	if ref.Kind != source.ConfigMapKind.Name || ref.Namespace == "" || ref.Name == "" {
		return nil, ""
	}

	err := c.reader.Each(ctx, source.ConfigMapKind, source.QueryByName(ref.ObjectName),
		func(o source.Object) { configMap = o.(*corev1.ConfigMap) })
	switch {
	case configMap != nil:
		return configMap, ""
	case err != nil:
		unseenReason = err.Error()
	default:
		unseenReason = c.gateways.unseenReason(ref)
	}

	if unseenReason != "" {
		configMap = new(corev1.ConfigMap)
		configMap.Namespace, configMap.Name = ref.Namespace, ref.Name
	}
	return configMap, unseenReason
}
