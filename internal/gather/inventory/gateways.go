package inventory

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/gather/facts"
	"minato/internal/model"
	"minato/internal/source/gateway"
)

// gatewayResource returns the resource name of a Gateway API kind, or "" for other kinds.
func gatewayResource(kind string) string {
	for _, k := range gateway.Kinds() {
		if k.Name == kind {
			return k.Resource
		}
	}
	return ""
}

// IsGatewayResource reports whether an entry of Inventory.ForbiddenResources belongs to the Gateway API.
func IsGatewayResource(resource string) bool {
	return slices.ContainsFunc(gateway.AllKinds(), func(k gateway.Kind) bool { return k.Resource == resource })
}

// UnseenReasonFunc explains why an object may exist although it was not read. It returns "" if the object is certainly
// absent, or if its absence looks like a mistake. It is called for Namespaces, Gateway API kinds, and ConfigMaps with
// parameters or protection. For a ReferenceGrant, the name is empty.
type UnseenReasonFunc func(model.ObjectRef) (why string)

// jsonObject is an untyped part of a Gateway API object. It lets the same code handle all five route kinds in four API
// versions, which have the same fields.
type jsonObject map[string]any

func (n jsonObject) stringField(field string) string {
	text, _ := n[field].(string)
	return text
}

func (n jsonObject) nestedObject(path ...string) jsonObject {
	for _, field := range path {
		n, _ = n[field].(map[string]any)
	}
	return n
}

func (n jsonObject) objectList(field string) (objects []jsonObject) {
	list, _ := n[field].([]any)
	for _, item := range list {
		if m, ok := item.(map[string]any); ok {
			objects = append(objects, m)
		}
	}
	return objects
}

func (n jsonObject) removeItems(field string, match func(jsonObject) bool) {
	if list, ok := n[field].([]any); ok {
		n[field] = slices.DeleteFunc(list, func(item any) bool {
			m, _ := item.(map[string]any)
			return match(m)
		})
	}
}

// asObjectRef interprets n as an object reference. kind and namespace are the defaults for missing fields.
func (n jsonObject) asObjectRef(kind, namespace string) model.ObjectRef {
	return model.ObjectRef{
		Kind:       cmp.Or(n.stringField("kind"), kind),
		ObjectName: model.ObjectName{Namespace: cmp.Or(n.stringField("namespace"), namespace), Name: n.stringField("name")},
	}
}

// gatewayObjects collects the Gateway API objects before they go into the snapshot. It synthesizes the ones that could
// not be read, and removes the parts that only another controller understands.
type gatewayObjects struct {
	objects          map[model.ObjectRef]*unstructured.Unstructured
	unseenReason     UnseenReasonFunc
	assumptions      map[model.ObjectRef]facts.Assumption
	conversionErrors []string
}

func (g *gatewayObjects) add(u *unstructured.Unstructured) {
	ref := model.ObjectRef{Kind: u.GetKind(), ObjectName: model.NameOf(u)}
	g.objects[ref] = u.DeepCopy() // a Reader may share its objects
}

func (g *gatewayObjects) spec(o model.ObjectRef) jsonObject {
	if u := g.objects[o]; u != nil {
		return jsonObject(u.Object).nestedObject("spec")
	}
	return nil
}

func (g *gatewayObjects) addAssumptionf(o model.ObjectRef, format string, v ...any) {
	assumption := g.assumptions[o]
	if text := fmt.Sprintf(format, v...); !slices.Contains(assumption.Unchecked, text) {
		assumption.Unchecked = append(assumption.Unchecked, text)
	}
	g.assumptions[o] = assumption
}

func gatewayClassRef(name string) model.ObjectRef {
	return model.ObjectRef{Kind: model.KindGatewayClass, ObjectName: model.ObjectName{Name: name}}
}

// gatewayOf returns parent itself or, for a ListenerSet, the Gateway to which it adds listeners.
func (g *gatewayObjects) gatewayOf(parent model.ObjectRef) model.ObjectRef {
	if parent.Kind == model.KindListenerSet {
		return g.spec(parent).nestedObject("parentRef").asObjectRef(model.KindGateway, parent.Namespace)
	}
	return parent
}

// controllerOf returns the controller of a Gateway or a ListenerSet, or "" if it is unknown.
func (g *gatewayObjects) controllerOf(parent model.ObjectRef) string {
	class := gatewayClassRef(g.spec(g.gatewayOf(parent)).stringField("gatewayClassName"))
	return g.spec(class).stringField("controllerName")
}

func (g *gatewayObjects) belongsToMinato(parent model.ObjectRef) bool {
	return g.controllerOf(parent) == model.GatewayController
}

func isRoute(o model.ObjectRef) bool { return strings.HasSuffix(o.Kind, "Route") }

// removeControllerSpecificFields records as unchecked the settings that only another Gateway controller understands. It
// removes those for which minato would reject a route rule.
func (g *gatewayObjects) removeControllerSpecificFields(o model.ObjectRef) {
	spec := g.spec(o)
	markUnchecked := func(what string) { g.addAssumptionf(o, "%s of %s, which only its controller can apply", what, o) }
	isMinatoParent := func(p jsonObject) bool { return g.belongsToMinato(p.asObjectRef(model.KindGateway, o.Namespace)) }

	switch {
	case o.Kind == model.KindGateway && !g.belongsToMinato(o):
		if p := spec.nestedObject("infrastructure", "parametersRef"); p != nil {
			markUnchecked(fmt.Sprintf("the parameters %s %s", p.stringField("kind"), p.stringField("name")))
		}
		for _, l := range spec.objectList("listeners") {
			if len(l.nestedObject("tls", "options")) > 0 {
				markUnchecked("the tls.options")
			}
		}
	case isRoute(o) && !slices.ContainsFunc(spec.objectList("parentRefs"), isMinatoParent):
		for _, rule := range spec.objectList("rules") {
			removeRuleExtensions(rule, g.mayBeServedByMinato(o), markUnchecked)
		}
	}
}

// removeRuleExtensions removes session persistence and controller-specific filters from a route rule and its backends.
// It calls markUnchecked for each removed setting. keepProtection keeps minato's own filter, which names a ConfigMap.
func removeRuleExtensions(rule jsonObject, keepProtection bool, markUnchecked func(what string)) {
	if rule["sessionPersistence"] != nil {
		markUnchecked("sessionPersistence")
		delete(rule, "sessionPersistence")
	}

	for _, owner := range append(rule.objectList("backendRefs"), rule) {
		owner.removeItems("filters", func(filter jsonObject) bool {
			switch kind := filter.stringField("type"); kind {
			case "ExtensionRef":
				if _, isProtection := protectionRef(filter, ""); isProtection && keepProtection {
					return false
				}
				ref := filter.nestedObject("extensionRef")
				markUnchecked(fmt.Sprintf("the filter %s %s", ref.stringField("kind"), ref.stringField("name")))
				return true
			case "ExternalAuth":
				markUnchecked("the filter " + kind)
				return true
			}
			return false
		})
	}
}
