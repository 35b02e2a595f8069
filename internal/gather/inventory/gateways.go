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

// resourceOf returns the resource of a kind of the Gateway API; empty for other kinds.
func resourceOf(kind string) string {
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

// UnseenReasonFunc says why an object may exist although it was not read. It returns "" if its absence is certain, or
// looks like a mistake. It is asked about Namespaces, the kinds of the Gateway API, and ConfigMaps with parameters. A
// ReferenceGrant has no name.
type UnseenReasonFunc func(model.ObjectRef) (why string)

// node is a part of an object of the Gateway API. The routes of five kinds and four versions have the same fields.
type node map[string]any

func (n node) text(field string) string {
	text, _ := n[field].(string)
	return text
}

func (n node) child(path ...string) node {
	for _, field := range path {
		n, _ = n[field].(map[string]any)
	}
	return n
}

func (n node) items(field string) (all []node) {
	list, _ := n[field].([]any)
	for _, item := range list {
		if m, ok := item.(map[string]any); ok {
			all = append(all, m)
		}
	}
	return all
}

// remove deletes the items of a list for which is returns true.
func (n node) remove(field string, is func(node) bool) {
	if list, ok := n[field].([]any); ok {
		n[field] = slices.DeleteFunc(list, func(item any) bool {
			m, _ := item.(map[string]any)
			return is(m)
		})
	}
}

// ref reads a reference, with the defaults for its kind and its namespace.
func (n node) ref(kind, namespace string) model.ObjectRef {
	return model.ObjectRef{
		Kind:       cmp.Or(n.text("kind"), kind),
		ObjectName: model.ObjectName{Namespace: cmp.Or(n.text("namespace"), namespace), Name: n.text("name")},
	}
}

// gatewayAPI has the objects of the Gateway API. Before they are joined, it completes them with those that it cannot
// see, and removes the parts that only their own controller understands.
type gatewayAPI struct {
	objects    map[model.ObjectRef]*unstructured.Unstructured
	unseen     UnseenReasonFunc
	assumed    map[model.ObjectRef]facts.Assumption
	unreadable []string
}

func (a *gatewayAPI) add(u *unstructured.Unstructured) {
	ref := model.ObjectRef{Kind: u.GetKind(), ObjectName: model.NameOf(u)}
	a.objects[ref] = u.DeepCopy() // a Reader may share its objects
}

// spec returns the spec of an object; nil if there is none.
func (a *gatewayAPI) spec(o model.ObjectRef) node {
	if u := a.objects[o]; u != nil {
		return node(u.Object).child("spec")
	}
	return nil
}

func (a *gatewayAPI) assumef(o model.ObjectRef, format string, v ...any) {
	known := a.assumed[o]
	if text := fmt.Sprintf(format, v...); !slices.Contains(known.Unchecked, text) {
		known.Unchecked = append(known.Unchecked, text)
	}
	a.assumed[o] = known
}

func classOf(name string) model.ObjectRef {
	return model.ObjectRef{Kind: model.KindGatewayClass, ObjectName: model.ObjectName{Name: name}}
}

// gatewayOf returns the Gateway that a parent is, or that it adds listeners to.
func (a *gatewayAPI) gatewayOf(parent model.ObjectRef) model.ObjectRef {
	if parent.Kind == model.KindListenerSet {
		return a.spec(parent).child("parentRef").ref(model.KindGateway, parent.Namespace)
	}
	return parent
}

func (a *gatewayAPI) ofMinato(parent model.ObjectRef) bool {
	class := classOf(a.spec(a.gatewayOf(parent)).text("gatewayClassName"))
	return a.spec(class).text("controllerName") == model.GatewayController
}

func isRoute(o model.ObjectRef) bool { return strings.HasSuffix(o.Kind, "Route") }

// removeExtensions notes the settings that only another controller knows, and takes out those that would fail a rule.
func (a *gatewayAPI) removeExtensions(o model.ObjectRef) {
	spec := a.spec(o)
	unknown := func(what string) { a.assumef(o, "%s of %s, which only its controller can apply", what, o) }
	switch {
	case o.Kind == model.KindGateway && !a.ofMinato(o):
		if p := spec.child("infrastructure", "parametersRef"); p != nil {
			unknown(fmt.Sprintf("the parameters %s %s", p.text("kind"), p.text("name")))
		}
		for _, l := range spec.items("listeners") {
			if len(l.child("tls", "options")) > 0 {
				unknown("the tls.options")
			}
		}
	case isRoute(o) && !slices.ContainsFunc(spec.items("parentRefs"),
		func(p node) bool { return a.ofMinato(p.ref(model.KindGateway, o.Namespace)) }):
		for _, rule := range spec.items("rules") {
			if rule["sessionPersistence"] != nil {
				unknown("sessionPersistence")
				delete(rule, "sessionPersistence")
			}

			for _, filtered := range append(rule.items("backendRefs"), rule) {
				filtered.remove("filters", func(f node) bool {
					kind := f.text("type")
					ref := f.child("extensionRef")
					if kind == "ExtensionRef" {
						unknown(fmt.Sprintf("the filter %s %s", ref.text("kind"), ref.text("name")))
					} else if kind == "ExternalAuth" {
						unknown("the filter " + kind)
					}
					return kind == "ExtensionRef" || kind == "ExternalAuth"
				})
			}
		}
	}
}
