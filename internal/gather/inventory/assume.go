package inventory

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"minato/internal/gather/facts"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/gateway"
)

// complete makes up the objects that routes need and that are likely to exist, and returns all objects. It may add
// labels to the namespaces.
func (a *gatewayAPI) complete(namespaces map[string]source.Namespace) (all []*gateway.Object) {
	sorted := func() []model.ObjectRef { return slices.SortedFunc(maps.Keys(a.objects), model.ObjectRef.Compare) }
	read := sorted()
	for _, ofHTTP := range []bool{true, false} { // HTTPS has the first claim to port 443
		for _, o := range read {
			if isRoute(o) && ofHTTP == (o.Kind == model.KindHTTPRoute || o.Kind == model.KindGRPCRoute) {
				a.assumeParents(o)
			}
		}
	}

	for _, o := range read {
		if o.Kind == model.KindGateway {
			a.assumeClass(a.spec(o).text("gatewayClassName"))
		}
	}

	for _, o := range read {
		a.removeExtensions(o)
		a.assumeGrants(o)
		if _, known := namespaces[o.Namespace]; !known && o.Namespace != "" {
			namespaces[o.Namespace] = source.Namespace{Name: o.Namespace}
		}
		if isRoute(o) {
			a.assumeLabels(o, namespaces)
		}
	}

	for _, o := range sorted() {
		u := a.objects[o]
		u.SetAPIVersion(model.GatewayGroup + "/v1") // older versions have no other fields
		converted, err := source.ConvertGatewayObject(u)
		if err != nil {
			a.unreadable = append(a.unreadable, fmt.Sprintf("%s, which minato cannot read: %v", o, err))
			continue
		}
		all = append(all, converted)
		if converted.UnknownFields != "" {
			a.assumef(o, "a part of %s that minato does not know: %s", o, converted.UnknownFields)
		}
	}
	return all
}

func (a *gatewayAPI) makeUp(o model.ObjectRef, spec map[string]any) {
	u := &unstructured.Unstructured{Object: map[string]any{"spec": spec}}
	u.SetKind(o.Kind)
	u.SetNamespace(o.Namespace)
	u.SetName(o.Name)
	a.objects[o], a.assumed[o] = u, facts.Assumption{Synthesized: true}
}

// assumeClass makes up a class. Its controller is unknown, unless it has the name of minato's.
func (a *gatewayAPI) assumeClass(name string) {
	if class := classOf(name); a.objects[class] == nil && a.unseen(class) != "" {
		a.makeUp(class, map[string]any{
			"controllerName": map[string]string{model.DefaultGatewayClass: model.GatewayController}[name]})
	}
}

// assumeParents makes up the Gateways of a route, with listeners that take it.
func (a *gatewayAPI) assumeParents(route model.ObjectRef) {
	for _, p := range a.spec(route).items("parentRefs") {
		parent := p.ref(model.KindGateway, route.Namespace)
		if _, otherGroup := p["group"]; (otherGroup && p.text("group") != model.GatewayGroup) ||
			(parent.Kind != model.KindGateway && parent.Kind != model.KindListenerSet) {
			continue
		}

		if a.objects[parent] == nil {
			switch why := a.unseen(parent); {
			case why == "":
			case parent.Kind == model.KindListenerSet:
				a.assumed[parent] = facts.Assumption{Synthesized: true}
				a.assumef(parent, "%s and its routes: %s", parent, why)
			default:
				a.makeUp(parent, map[string]any{"gatewayClassName": "", "listeners": []any{}})
				a.assumef(parent, "%s: %s, so it is taken to have listeners for all routes that name it", parent, why)
			}
		}

		if a.assumed[parent].Synthesized && parent.Kind == model.KindGateway {
			assumeListeners(a.spec(parent), route.Kind, p)
		}
	}
}

// The usual names of listeners. Any other name may stand for either protocol.
var (
	secureListener = regexp.MustCompile(`https|secure|tls|ssl|443`)
	plainListener  = regexp.MustCompile(`http|^web$|80`)
)

// assumeListeners adds listeners for a parentRef to a made-up Gateway, and makes the parentRef name them.
func assumeListeners(spec node, kind string, parent node) {
	taken := func(port int64) bool { // TLSRoutes can share a listener
		return slices.ContainsFunc(spec.items("listeners"), func(l node) bool {
			return l["port"] == port && (kind != model.KindTLSRoute || l.text("protocol") != "TLS")
		})
	}

	add := func(protocol string, port int64) {
		name := fmt.Sprintf("%s-%d", strings.ToLower(protocol), port)
		parent["sectionName"] = name
		if slices.ContainsFunc(spec.items("listeners"), func(l node) bool { return l.text("name") == name }) {
			return
		}

		l := map[string]any{
			"name":          name,
			"protocol":      protocol,
			"port":          port,
			"allowedRoutes": map[string]any{"namespaces": map[string]any{"from": "All"}},
		}
		if protocol == "HTTPS" {
			l["tls"] = map[string]any{"certificateRefs": []any{map[string]any{"name": "unknown"}}}
		} else if protocol == "TLS" {
			l["tls"] = map[string]any{"mode": "Passthrough"}
		}
		spec["listeners"] = append(spec["listeners"].([]any), l)
	}

	port, numbered := parent["port"].(int64)
	hint := parent.text("sectionName")
	protocol := strings.TrimSuffix(kind, "Route")
	if numbered {
		hint += fmt.Sprint(port)
	}

	delete(parent, "port")
	switch {
	case kind != model.KindHTTPRoute && kind != model.KindGRPCRoute:
		if !numbered && protocol == "TLS" {
			port = 443
		} else if !numbered {
			port = 10000
		}
		for !numbered && taken(port) {
			port++
		}
		add(protocol, port)
	case secureListener.MatchString(hint):
		add("HTTPS", map[bool]int64{true: port, false: 443}[numbered])
	case numbered || plainListener.MatchString(hint):
		add("HTTP", map[bool]int64{true: port, false: 80}[numbered])
	default:
		add("HTTP", 80)
		add("HTTPS", 443)
		delete(parent, "sectionName")
	}
}

// assumeGrants makes up the ReferenceGrants for the references of an object into namespaces whose grants are unknown.
func (a *gatewayAPI) assumeGrants(from model.ObjectRef) {
	assume := func(to model.ObjectRef, group string) {
		grant := model.ObjectRef{Kind: model.KindReferenceGrant, ObjectName: model.ObjectName{Namespace: to.Namespace}}
		if to.Namespace == from.Namespace {
			return
		}

		why := a.unseen(grant)
		grant.Name = fmt.Sprint("for ", from, " to ", to.Kind)
		if why == "" {
			return
		}

		a.makeUp(grant, map[string]any{
			"from": []any{map[string]any{"group": model.GatewayGroup, "kind": from.Kind, "namespace": from.Namespace}},
			"to":   []any{map[string]any{"group": group, "kind": to.Kind}},
		})
		a.assumef(from, "the ReferenceGrant that %s needs for %s: %s", from, to, why)
	}

	for _, l := range a.spec(from).items("listeners") {
		for _, secret := range l.child("tls").items("certificateRefs") {
			assume(secret.ref("Secret", from.Namespace), secret.text("group"))
		}
	}

	for _, rule := range a.spec(from).items("rules") {
		backends := rule.items("backendRefs")
		for _, f := range rule.items("filters") {
			backends = append(backends, f.child("requestMirror", "backendRef"))
		}
		for _, b := range backends {
			assume(b.ref("Service", from.Namespace), b.text("group"))
		}
	}
}

// assumeLabels gives the namespace of a route, if its labels are unknown, those that the route's listeners ask for.
func (a *gatewayAPI) assumeLabels(route model.ObjectRef, namespaces map[string]source.Namespace) {
	name := route.Namespace
	why := a.unseen(model.ObjectRef{Kind: "Namespace", ObjectName: model.ObjectName{Name: name}})
	if why == "" {
		return
	}

	labels := map[string]string{corev1.LabelMetadataName: name}
	maps.Copy(labels, namespaces[name].Labels)
	assume := func(key, value string) {
		if key != corev1.LabelMetadataName {
			labels[key] = value
			a.assumef(route, "whether Namespace %s has the label %s, which a listener asks for: %s", name, key, why)
		}
	}

	for _, p := range a.spec(route).items("parentRefs") {
		for _, l := range a.spec(p.ref(model.KindGateway, name)).items("listeners") {
			selector := l.child("allowedRoutes", "namespaces", "selector")
			for _, key := range slices.Sorted(maps.Keys(selector.child("matchLabels"))) {
				assume(key, selector.child("matchLabels").text(key))
			}
			for _, e := range selector.items("matchExpressions") {
				values, _, _ := unstructured.NestedStringSlice(e, "values")
				if operator := e.text("operator"); operator == "In" || operator == "Exists" {
					assume(e.text("key"), append(values, "")[0])
				}
			}
		}
	}
	namespaces[name] = source.Namespace{Name: name, Labels: labels}
}
