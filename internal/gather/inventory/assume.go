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

// completeAndConvert converts all Gateway API objects. It first synthesizes the Gateways, classes and grants that are
// needed and probably exist, but were not read. It also adds missing namespaces and their assumed labels to namespaces.
func (g *gatewayObjects) completeAndConvert(namespaces map[string]source.Namespace) (objects []*gateway.Object) {
	sortedRefs := func() []model.ObjectRef { return slices.SortedFunc(maps.Keys(g.objects), model.ObjectRef.Compare) }
	readRefs := sortedRefs()
	// HTTP routes go first, so that HTTPS listeners get port 443 before TLS listeners do
	for _, httpPass := range []bool{true, false} {
		for _, o := range readRefs {
			isHTTP := o.Kind == model.KindHTTPRoute || o.Kind == model.KindGRPCRoute
			if isRoute(o) && isHTTP == httpPass {
				g.assumeParentGateways(o)
			}
		}
	}

	for _, o := range readRefs {
		if o.Kind == model.KindGateway {
			g.assumeClass(g.spec(o).stringField("gatewayClassName"))
		}
	}

	for _, o := range readRefs {
		g.removeControllerSpecificFields(o)
		g.assumeReferenceGrants(o)
		if _, known := namespaces[o.Namespace]; !known && o.Namespace != "" {
			namespaces[o.Namespace] = source.Namespace{Name: o.Namespace}
		}
		if isRoute(o) {
			g.assumeNamespaceLabels(o, namespaces)
		}
	}

	// Sort again, to include the synthesized objects.
	for _, o := range sortedRefs() {
		u := g.objects[o]
		u.SetAPIVersion(model.GatewayGroup + "/v1") // v1 has all fields of the older versions
		converted, err := source.ConvertGatewayObject(u)
		if err != nil {
			g.conversionErrors = append(g.conversionErrors, fmt.Sprintf("%s, which minato cannot read: %v", o, err))
			continue
		}

		objects = append(objects, converted)
		if converted.UnknownFields != "" {
			g.addAssumptionf(o, "a part of %s that minato does not know: %s", o, converted.UnknownFields)
		}
	}
	return objects
}

func (g *gatewayObjects) synthesize(o model.ObjectRef, spec map[string]any) {
	u := &unstructured.Unstructured{Object: map[string]any{"spec": spec}}
	u.SetKind(o.Kind)
	u.SetNamespace(o.Namespace)
	u.SetName(o.Name)
	g.objects[o] = u
	g.assumptions[o] = facts.Assumption{Synthesized: true}
}

// assumeClass synthesizes a GatewayClass that may exist but was not read. Its controller is unknown, unless the class
// has minato's default name.
func (g *gatewayObjects) assumeClass(name string) {
	class := gatewayClassRef(name)
	if g.objects[class] != nil || g.unseenReason(class) == "" {
		return
	}

	var controller string
	if name == model.DefaultGatewayClass {
		controller = model.GatewayController
	}
	g.synthesize(class, map[string]any{"controllerName": controller})
}

// assumeParentGateways synthesizes the unread parent Gateways of a route, with listeners that accept the route.
func (g *gatewayObjects) assumeParentGateways(route model.ObjectRef) {
	for _, p := range g.spec(route).objectList("parentRefs") {
		parent := p.asObjectRef(model.KindGateway, route.Namespace)
		_, hasGroup := p["group"]
		isOtherGroup := hasGroup && p.stringField("group") != model.GatewayGroup
		if isOtherGroup || (parent.Kind != model.KindGateway && parent.Kind != model.KindListenerSet) {
			continue
		}

		if g.objects[parent] == nil {
			why := g.unseenReason(parent)
			switch {
			case why == "": // the parent really is missing
			case parent.Kind == model.KindListenerSet: // only record the assumption; no ListenerSet is generated
				g.assumptions[parent] = facts.Assumption{Synthesized: true}
				g.addAssumptionf(parent, "%s and its routes: %s", parent, why)
			default:
				g.synthesize(parent, map[string]any{"gatewayClassName": "", "listeners": []any{}})
				g.addAssumptionf(parent, "%s: %s, so it is taken to have listeners for all routes that name it", parent, why)
			}
		}

		if g.assumptions[parent].Synthesized && parent.Kind == model.KindGateway {
			assumeListeners(g.spec(parent), route.Kind, p)
		}
	}
}

// These patterns guess a listener's protocol from a parentRef's sectionName and port.
var (
	httpsListenerPattern = regexp.MustCompile(`https|secure|tls|ssl|443`)
	httpListenerPattern  = regexp.MustCompile(`http|^web$|80`)
)

// assumeListeners adds listeners to spec, the spec of a synthesized Gateway, so that a route of the given kind can
// attach. It rewrites parent, the route's parentRef, to select those listeners.
func assumeListeners(spec jsonObject, kind string, parent jsonObject) {
	isPortTaken := func(port int64) bool { // a TLS listener does not count for a TLSRoute, which can share it
		return slices.ContainsFunc(spec.objectList("listeners"), func(l jsonObject) bool {
			return l["port"] == port && (kind != model.KindTLSRoute || l.stringField("protocol") != "TLS")
		})
	}

	// addListener points the parentRef at the listener for a protocol and port, and creates that listener if needed.
	addListener := func(protocol string, port int64) {
		name := fmt.Sprintf("%s-%d", strings.ToLower(protocol), port)
		parent["sectionName"] = name
		if slices.ContainsFunc(spec.objectList("listeners"), func(l jsonObject) bool {
			return l.stringField("name") == name
		}) {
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

	port, hasPort := parent["port"].(int64)
	hint := parent.stringField("sectionName")
	protocol := strings.TrimSuffix(kind, "Route")
	if hasPort {
		hint += fmt.Sprint(port)
	}

	// From here on, the parentRef selects its listener by sectionName alone.
	delete(parent, "port")
	switch {
	case kind != model.KindHTTPRoute && kind != model.KindGRPCRoute:
		// If a TLS, TCP or UDP route names no port, use the first free port. Start at 443 for TLS, and at 10000 otherwise.
		if !hasPort && protocol == "TLS" {
			port = 443
		} else if !hasPort {
			port = 10000
		}
		for !hasPort && isPortTaken(port) {
			port++
		}
		addListener(protocol, port)
	case httpsListenerPattern.MatchString(hint):
		if !hasPort {
			port = 443
		}
		addListener("HTTPS", port)
	case hasPort:
		addListener("HTTP", port)
	case httpListenerPattern.MatchString(hint):
		addListener("HTTP", 80)
	default:
		// Nothing hints at the protocol, so attach the route to both listeners.
		addListener("HTTP", 80)
		addListener("HTTPS", 443)
		delete(parent, "sectionName")
	}
}

// assumeReferenceGrants synthesizes a ReferenceGrant for each cross-namespace reference of from, if the grants of the
// target namespace were not read.
func (g *gatewayObjects) assumeReferenceGrants(from model.ObjectRef) {
	assume := func(to model.ObjectRef, group string) {
		if to.Namespace == from.Namespace {
			return
		}

		grant := model.ObjectRef{Kind: model.KindReferenceGrant, ObjectName: model.ObjectName{Namespace: to.Namespace}}
		why := g.unseenReason(grant)
		if why == "" {
			return
		}

		grant.Name = fmt.Sprint("for ", from, " to ", to.Kind)
		g.synthesize(grant, map[string]any{
			"from": []any{map[string]any{"group": model.GatewayGroup, "kind": from.Kind, "namespace": from.Namespace}},
			"to":   []any{map[string]any{"group": group, "kind": to.Kind}},
		})
		g.addAssumptionf(from, "the ReferenceGrant that %s needs for %s: %s", from, to, why)
	}

	for _, l := range g.spec(from).objectList("listeners") {
		for _, secret := range l.nestedObject("tls").objectList("certificateRefs") {
			assume(secret.asObjectRef("Secret", from.Namespace), secret.stringField("group"))
		}
		for _, f := range l.nestedObject("filters").objectList("requests") {
			server := f.nestedObject("externalAuth", "backendRef")
			assume(server.asObjectRef("Service", from.Namespace), server.stringField("group"))
		}
	}

	for _, rule := range g.spec(from).objectList("rules") {
		backends := rule.objectList("backendRefs")
		for _, f := range rule.objectList("filters") {
			backends = append(backends, f.nestedObject("requestMirror", "backendRef"))
		}
		for _, b := range backends {
			assume(b.asObjectRef("Service", from.Namespace), b.stringField("group"))
		}
	}
}

// assumeNamespaceLabels handles a route whose Namespace was not read. It assumes that the Namespace has the labels that
// the listeners of the route's Gateways require in allowedRoutes.
func (g *gatewayObjects) assumeNamespaceLabels(route model.ObjectRef, namespaces map[string]source.Namespace) {
	name := route.Namespace
	why := g.unseenReason(model.ObjectRef{Kind: "Namespace", ObjectName: model.ObjectName{Name: name}})
	if why == "" {
		return
	}

	labels := map[string]string{corev1.LabelMetadataName: name}
	maps.Copy(labels, namespaces[name].Labels)
	assume := func(key, value string) {
		if key != corev1.LabelMetadataName {
			labels[key] = value
			g.addAssumptionf(route, "whether Namespace %s has the label %s, which a listener asks for: %s", name, key, why)
		}
	}

	for _, p := range g.spec(route).objectList("parentRefs") {
		for _, l := range g.spec(p.asObjectRef(model.KindGateway, name)).objectList("listeners") {
			selector := l.nestedObject("allowedRoutes", "namespaces", "selector")
			for _, key := range slices.Sorted(maps.Keys(selector.nestedObject("matchLabels"))) {
				assume(key, selector.nestedObject("matchLabels").stringField(key))
			}
			for _, e := range selector.objectList("matchExpressions") {
				values, _, _ := unstructured.NestedStringSlice(e, "values")
				if operator := e.stringField("operator"); operator == "In" || operator == "Exists" {
					// Take the first allowed value. "Exists" has no values, so the label is left empty.
					assume(e.stringField("key"), append(values, "")[0])
				}
			}
		}
	}
	namespaces[name] = source.Namespace{Name: name, Labels: labels}
}
