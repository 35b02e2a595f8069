package inventory

import (
	"context"
	"maps"
	"slices"

	"minato/internal/model"
	"minato/internal/source"
)

// setProtections adds the ConfigMaps that the filters of routes name to a batch. If the content of one is unknown, it
// removes the filter and records an assumption, because the rule would otherwise seem to fail closed.
func (c *collector) setProtections(ctx context.Context, b *source.Batch) {
	gateways := &c.gateways
	unseenReasons := map[model.ObjectRef]string{}
	unseenReason := func(ref model.ObjectRef) string {
		if _, isRead := unseenReasons[ref]; !isRead {
			unseenReasons[ref] = c.setProtection(ctx, b, ref)
		}
		return unseenReasons[ref]
	}

	for _, o := range slices.SortedFunc(maps.Keys(gateways.objects), model.ObjectRef.Compare) {
		if !isRoute(o) || !gateways.mayBeServedByMinato(o) {
			continue
		}

		for _, rule := range gateways.spec(o).objectList("rules") {
			rule.removeItems("filters", func(filter jsonObject) bool {
				ref, ok := protectionRef(filter, o.Namespace)
				if !ok || unseenReason(ref) == "" {
					return false
				}
				gateways.addAssumptionf(o, "the protection of %s in %s: %s", o, ref, unseenReason(ref))
				return true
			})
		}
	}
}

// setProtection adds one ConfigMap to a batch. If its content is unknown, it returns the reason.
func (c *collector) setProtection(ctx context.Context, b *source.Batch, ref model.ObjectRef) (unseenReason string) {
	configMap, unseenReason := c.readParameters(ctx, ref)
	if configMap == nil || unseenReason != "" {
		return unseenReason
	}

	b.GatewayConfigMaps.Set(source.ConvertGatewayConfigMap(configMap))
	return c.gateways.unseenReason(ref) // a manifest may have variables
}

// protectionRef returns the ConfigMap that an ExtensionRef filter names. ok is false for any other filter.
func protectionRef(filter jsonObject, namespace string) (ref model.ObjectRef, ok bool) {
	extension := filter.nestedObject("extensionRef")
	ref = extension.asObjectRef("", namespace)
	return ref, ref.Kind == source.ConfigMapKind.Name && extension.stringField("group") == ""
}

// mayBeServedByMinato reports whether a route has a parent that no other controller is known to serve.
func (g *gatewayObjects) mayBeServedByMinato(route model.ObjectRef) bool {
	return slices.ContainsFunc(g.spec(route).objectList("parentRefs"), func(p jsonObject) bool {
		controller := g.controllerOf(p.asObjectRef(model.KindGateway, route.Namespace))
		return controller == "" || controller == model.GatewayController
	})
}
