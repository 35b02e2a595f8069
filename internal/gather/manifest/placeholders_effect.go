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

func dependsOn(written string) string {
	return "it depends on " + written + ": its value is not in the files"
}

// ExplainName says why an answer about a name is not known if the name has a variable; it is zero otherwise.
func (u *Placeholders) ExplainName(name string) model.Finding {
	if written := u.Restore(name); written != name {
		return mayBe("the files have the name " + written)
	}
	return model.Finding{}
}

// UncertaintyReason says why a finding about a field of an object may be wrong with the real values. It returns "" if
// no variable can change the finding. Missing pods and Services are not its concern: see Elsewhere.
func (u *Placeholders) UncertaintyReason(
	about model.ObjectRef, field string, code model.Code, cause model.ObjectRef,
) string {
	o := u.object(about)
	if o == nil || len(u.written) == 0 {
		return ""
	}

	var value *unknownValue
	switch {
	case code == model.BackendMissing || field == "spec.selector":
	case code == model.RouteDetached:
		value = u.ofAttachment(o, field)
	case code == model.BackendPortMissing:
		value = o.unknownAt(field)
		if value == nil && u.object(cause) != nil {
			value = u.object(cause).unknownAt("spec.ports")
		}
	case o.kind == "Service" && strings.HasSuffix(field, ".targetPort"):
		value = u.ofPort(o, strings.TrimSuffix(field, ".targetPort"))
	default:
		value = o.unknownAt(field)
	}

	if value == nil {
		return ""
	}
	return dependsOn(value.written)
}

func (u *Placeholders) object(ref model.ObjectRef) *object {
	return u.set.byKey[key{ref.Kind, ref.Namespace, ref.Name}]
}

// ofPort returns a variable in a port of a Service, or in the ports of its pods.
func (u *Placeholders) ofPort(service *object, port string) *unknownValue {
	if value := service.unknownAt(port + ".targetPort"); value != nil {
		return value
	}
	for _, p := range u.set.selected(service.typed.(*corev1.Service)) {
		for i, value := range p.owner.unknown {
			if strings.Contains(value.field, ".ports.") {
				return &p.owner.unknown[i]
			}
		}
	}
	return service.unknownAt(port)
}

// ofAttachment returns a variable that only a route has, or only its Gateway. If both have the same ones in their
// hostnames, the stand-ins match as the real values do.
func (u *Placeholders) ofAttachment(route *object, field string) *unknownValue {
	if value := route.unknownAt(field); value != nil {
		return value
	}

	spec := document.DecodeLenient[anyRoute](route.json).Spec
	var listeners []unknownValue
	named := false // no hostname can repair a reference to a listener that does not exist
	for i, p := range spec.ParentRefs {
		g := u.set.byKey[key{model.KindGateway, namespaceOf(p.Namespace, route), string(p.Name)}]
		if g == nil || field != fmt.Sprintf("spec.parentRefs[%d]", i) {
			continue
		}
		listeners = g.unknown
		named = slices.ContainsFunc(document.DecodeLenient[listenerOwner](g.json).Spec.Listeners,
			func(l gatewayv1.Listener) bool {
				return ptr.Deref(p.SectionName, l.Name) == l.Name
			})
	}

	isHost := func(v unknownValue) bool { return strings.Contains(v.field, ".hostname") }
	for i, value := range listeners {
		if strings.HasPrefix(value.field, "spec.listeners.") && !strings.Contains(value.field, ".tls.") &&
			(!isHost(value) || (named && len(spec.Hostnames) > 0 && route.unknownAt("spec.hostnames") == nil)) {
			return &listeners[i]
		}
	}

	for i, own := range route.unknown {
		if named && isHost(own) &&
			!slices.ContainsFunc(listeners, func(v unknownValue) bool { return v.written == own.written }) {
			return &route.unknown[i]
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
		for _, standIn := range u.standIns() {
			pattern = strings.ReplaceAll(pattern, standIn, ".*")
		}
		matched, _ := regexp.MatchString("^"+pattern+"$", text) // it is quoted
		return matched
	}
	return a == b || matches(a, b) || matches(b, a)
}

// mayBeSelected says why a Service may select a pod with the real values.
func (u *Placeholders) mayBeSelected(svc *corev1.Service) model.Finding {
	if len(u.written) == 0 {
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
			return mayBe(fmt.Sprint("they may be the pods of ", o.key))
		}
	}
	return model.Finding{}
}

// mayExist says why an object of the files may have a name with the real values.
func (u *Placeholders) mayExist(k key) model.Finding {
	if len(u.written) == 0 {
		return model.Finding{}
	}
	for _, o := range u.set.objects {
		if o.kind == k.kind && o.doc != nil && o.key != k && u.mayEqual(o.namespace, k.namespace) &&
			(u.mayEqual(o.name, k.name) || k.kind == model.KindReferenceGrant) {
			return mayBe(fmt.Sprint("it may be ", o.key))
		}
	}
	return model.Finding{}
}

func mayBe(what string) model.Finding {
	return mayExist("%s: that depends on a value that is not in the files", what)
}
