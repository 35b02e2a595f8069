package manifest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"minato/internal/gather/manifest/document"
	"minato/internal/model"
)

func dependsOnReason(variable string) string {
	return "it depends on " + variable + ": its value is not in the files"
}

// ExplainName returns a Finding if name contains a variable's stand-in, which means that the real name is unknown.
// Otherwise it returns the zero Finding.
func (u *Placeholders) ExplainName(name string) model.Finding {
	if written := u.Restore(name); written != name {
		return placeholderFinding("the files have the name " + written)
	}
	return model.Finding{}
}

// UncertaintyReason explains why a finding about an object's field may be wrong once the variables have their real
// values. It returns "" if no variable can affect the finding. Missing pods and Services are handled by
// UnrenderedSources instead.
func (u *Placeholders) UncertaintyReason(
	about model.ObjectRef, field string, code model.Code, cause model.ObjectRef,
) string {
	o := u.lookupObject(about)
	if o == nil || len(u.variablesByStandIn) == 0 {
		return ""
	}

	var variable *variableField
	switch {
	case code == model.BackendMissing || field == "spec.selector": // UnrenderedSources explains missing Services and pods
	case code == model.RouteDetached:
		variable = u.variableAffectingAttachment(o, field)
	case code == model.BackendPortMissing:
		variable = o.variableAt(field)
		if variable == nil && u.lookupObject(cause) != nil {
			variable = u.lookupObject(cause).variableAt("spec.ports")
		}
	case o.kind == "Service" && strings.HasSuffix(field, ".targetPort"):
		variable = u.variableAffectingPort(o, strings.TrimSuffix(field, ".targetPort"))
	default:
		variable = o.variableAt(field)
	}

	if variable == nil {
		return ""
	}
	return dependsOnReason(variable.variable)
}

func (u *Placeholders) lookupObject(ref model.ObjectRef) *object {
	return u.set.byKey[objectKey{ref.Kind, ref.Namespace, ref.Name}]
}

// variableAffectingPort returns a variable that affects a Service port, either in the port itself or in the container
// ports of the selected pods. It returns nil if there is none.
func (u *Placeholders) variableAffectingPort(service *object, port string) *variableField {
	if value := service.variableAt(port + ".targetPort"); value != nil {
		return value
	}
	for _, p := range u.set.selectedPods(service.typed.(*corev1.Service)) {
		for i, value := range p.owner.variables {
			if strings.Contains(value.field, ".ports.") {
				return &p.owner.variables[i]
			}
		}
	}
	return service.variableAt(port)
}

// variableAffectingAttachment returns a variable whose value may decide whether a route attaches to its Gateway, or
// nil. field is the route's parentRef. A variable that both objects use in their hostnames does not count, because it
// has the same value in both.
func (u *Placeholders) variableAffectingAttachment(route *object, field string) *variableField {
	if value := route.variableAt(field); value != nil {
		return value
	}

	// Find the Gateway that the parentRef points to, and check whether it has the requested listener.
	spec := document.DecodeLenient[commonRoute](route.json).Spec
	var gatewayVariables []variableField
	listenerExists := false // hostnames are irrelevant if the listener does not exist
	for i, p := range spec.ParentRefs {
		gw := u.set.byKey[objectKey{model.KindGateway, refNamespace(p.Namespace, route), string(p.Name)}]
		if gw == nil || field != fmt.Sprintf("spec.parentRefs[%d]", i) {
			continue
		}
		gatewayVariables = gw.variables
		listeners := document.DecodeLenient[listenerOwner](gw.json).Spec.Listeners
		listenerExists = slices.ContainsFunc(listeners, func(l gatewayv1.Listener) bool {
			return ptr.Deref(p.SectionName, l.Name) == l.Name
		})
	}

	// A variable in a listener may affect attachment. If it is in the listener's hostname, it counts only if the route's
	// hostnames have no variables.
	isHostname := func(v variableField) bool { return strings.Contains(v.field, ".hostname") }
	hasFixedHostnames := listenerExists && len(spec.Hostnames) > 0 && route.variableAt("spec.hostnames") == nil
	for i, value := range gatewayVariables {
		inListener := strings.HasPrefix(value.field, "spec.listeners.") && !strings.Contains(value.field, ".tls.")
		if inListener && (!isHostname(value) || hasFixedHostnames) {
			return &gatewayVariables[i]
		}
	}

	// A variable in the route's hostnames may also affect attachment, unless the Gateway uses the same variable.
	for i, routeVar := range route.variables {
		isSameVariable := func(v variableField) bool { return v.variable == routeVar.variable }
		if listenerExists && isHostname(routeVar) && !slices.ContainsFunc(gatewayVariables, isSameVariable) {
			return &route.variables[i]
		}
	}
	return nil
}

// mayEqual reports whether a and b could be equal for some values of their variables. It may return false positives.
func (u *Placeholders) mayEqual(a, b string) bool {
	matches := func(pattern, text string) bool {
		if !strings.Contains(pattern, "unknown-") {
			return false
		}
		pattern = regexp.QuoteMeta(pattern)
		for _, standIn := range u.sortedStandIns() {
			pattern = strings.ReplaceAll(pattern, standIn, ".*")
		}
		matched, _ := regexp.MatchString("^"+pattern+"$", text) // cannot fail: the pattern is quoted
		return matched
	}
	return a == b || matches(a, b) || matches(b, a)
}

// findPossiblySelectedWorkload looks for a workload that svc may select once the variables have their real values.
func (u *Placeholders) findPossiblySelectedWorkload(svc *corev1.Service) model.Finding {
	if len(u.variablesByStandIn) == 0 {
		return model.Finding{}
	}

	for _, o := range u.set.objects {
		if o.workload == nil || o.doc == nil || !u.mayEqual(o.namespace, svc.Namespace) {
			continue
		}
		mismatches := func(key string) bool {
			value, ok := o.workload.template.Labels[key]
			return !ok || !u.mayEqual(value, svc.Spec.Selector[key])
		}
		if !slices.ContainsFunc(sortedKeys(svc.Spec.Selector), mismatches) {
			return placeholderFinding(fmt.Sprint("they may be the pods of ", o.objectKey))
		}
	}
	return model.Finding{}
}

// findObjectPossiblyNamed looks for an object in the files that may be named k once the variables have their real
// values.
func (u *Placeholders) findObjectPossiblyNamed(k objectKey) model.Finding {
	if len(u.variablesByStandIn) == 0 {
		return model.Finding{}
	}

	for _, o := range u.set.objects {
		if o.kind != k.kind || o.doc == nil || o.objectKey == k || !u.mayEqual(o.namespace, k.namespace) {
			continue
		}
		if u.mayEqual(o.name, k.name) || k.kind == model.KindReferenceGrant {
			return placeholderFinding(fmt.Sprint("it may be ", o.objectKey))
		}
	}
	return model.Finding{}
}

func placeholderFinding(guess string) model.Finding {
	return uncheckedFinding("%s: that depends on a value that is not in the files", guess)
}
