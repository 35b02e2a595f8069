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

// ExplainName says why an answer about a name is not known if the name has a variable; it is zero otherwise.
func (u *Placeholders) ExplainName(name string) model.Finding {
	if written := u.Restore(name); written != name {
		return placeholderFinding("the files have the name " + written)
	}
	return model.Finding{}
}

// UncertaintyReason says why a finding about a field of an object may be wrong with the real values. It returns "" if
// no variable can change the finding. Missing pods and Services are not its concern: see Elsewhere.
func (u *Placeholders) UncertaintyReason(
	about model.ObjectRef, field string, code model.Code, cause model.ObjectRef,
) string {
	o := u.lookupObject(about)
	if o == nil || len(u.variablesByStandIn) == 0 {
		return ""
	}

	var variable *variableField
	switch {
	case code == model.BackendMissing || field == "spec.selector":
	case code == model.RouteDetached:
		variable = u.attachmentVariable(o, field)
	case code == model.BackendPortMissing:
		variable = o.variableAt(field)
		if variable == nil && u.lookupObject(cause) != nil {
			variable = u.lookupObject(cause).variableAt("spec.ports")
		}
	case o.kind == "Service" && strings.HasSuffix(field, ".targetPort"):
		variable = u.portVariable(o, strings.TrimSuffix(field, ".targetPort"))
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

// portVariable returns a variable in a port of a Service, or in the ports of its pods.
func (u *Placeholders) portVariable(service *object, port string) *variableField {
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

// attachmentVariable returns a variable that only a route has, or only its Gateway. If both have the same ones in their
// hostnames, the stand-ins match as the real values do.
func (u *Placeholders) attachmentVariable(route *object, field string) *variableField {
	if value := route.variableAt(field); value != nil {
		return value
	}

	spec := document.DecodeLenient[commonRoute](route.json).Spec
	var gatewayVariables []variableField
	listenerExists := false // no hostname can repair a reference to a listener that does not exist
	for i, p := range spec.ParentRefs {
		gw := u.set.byKey[objectKey{model.KindGateway, refNamespace(p.Namespace, route), string(p.Name)}]
		if gw == nil || field != fmt.Sprintf("spec.parentRefs[%d]", i) {
			continue
		}
		gatewayVariables = gw.variables
		listenerExists = slices.ContainsFunc(document.DecodeLenient[listenerOwner](gw.json).Spec.Listeners,
			func(l gatewayv1.Listener) bool {
				return ptr.Deref(p.SectionName, l.Name) == l.Name
			})
	}

	isHost := func(v variableField) bool { return strings.Contains(v.field, ".hostname") }
	for i, value := range gatewayVariables {
		if strings.HasPrefix(value.field, "spec.listeners.") && !strings.Contains(value.field, ".tls.") &&
			(!isHost(value) || (listenerExists && len(spec.Hostnames) > 0 && route.variableAt("spec.hostnames") == nil)) {
			return &gatewayVariables[i]
		}
	}

	for i, routeVar := range route.variables {
		if listenerExists && isHost(routeVar) &&
			!slices.ContainsFunc(gatewayVariables, func(v variableField) bool { return v.variable == routeVar.variable }) {
			return &route.variables[i]
		}
	}
	return nil
}

// mayEqual reports whether two texts are equal for some values of their variables. It may err towards yes.
func (u *Placeholders) mayEqual(a, b string) bool {
	matches := func(pattern, text string) bool {
		if !strings.Contains(pattern, "unknown-") {
			return false
		}
		pattern = regexp.QuoteMeta(pattern)
		for _, standIn := range u.sortedStandIns() {
			pattern = strings.ReplaceAll(pattern, standIn, ".*")
		}
		matched, _ := regexp.MatchString("^"+pattern+"$", text) // it is quoted
		return matched
	}
	return a == b || matches(a, b) || matches(b, a)
}

// explainSelector says why a Service may select a pod with the real values.
func (u *Placeholders) explainSelector(svc *corev1.Service) model.Finding {
	if len(u.variablesByStandIn) == 0 {
		return model.Finding{}
	}

	for _, o := range u.set.objects {
		if o.workload == nil || o.doc == nil || !u.mayEqual(o.namespace, svc.Namespace) {
			continue
		}
		if !slices.ContainsFunc(sortedKeys(svc.Spec.Selector), func(name string) bool {
			value, has := o.workload.template.Labels[name]
			return !has || !u.mayEqual(value, svc.Spec.Selector[name])
		}) {
			return placeholderFinding(fmt.Sprint("they may be the pods of ", o.objectKey))
		}
	}
	return model.Finding{}
}

// explainObjectName says why an object of the files may have a name with the real values.
func (u *Placeholders) explainObjectName(k objectKey) model.Finding {
	if len(u.variablesByStandIn) == 0 {
		return model.Finding{}
	}
	for _, o := range u.set.objects {
		if o.kind == k.kind && o.doc != nil && o.objectKey != k && u.mayEqual(o.namespace, k.namespace) &&
			(u.mayEqual(o.name, k.name) || k.kind == model.KindReferenceGrant) {
			return placeholderFinding(fmt.Sprint("it may be ", o.objectKey))
		}
	}
	return model.Finding{}
}

func placeholderFinding(guess string) model.Finding {
	return uncheckedFinding("%s: that depends on a value that is not in the files", guess)
}
