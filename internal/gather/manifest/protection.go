package manifest

import (
	"regexp"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"

	"minato/internal/gather/facts"
	"minato/internal/gather/manifest/document"
	"minato/internal/gather/thirdparty"
	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/ingress"
	"minato/internal/source/nginx"
)

// Protections finds the access control that the files have, but a snapshot lacks: Traefik's Middlewares, and the
// annotations and policies of other controllers.
type Protections struct {
	set      *Set
	traefik  *thirdparty.TraefikProtections
	policies map[objectKey][]targetPolicy // by target; the name is empty for a label selector
}

type targetPolicy struct {
	gateway.RestrictedTarget
	kind string
}

// Protections indexes the access control of the Set.
func (s *Set) Protections() *Protections {
	p := &Protections{
		set:      s,
		traefik:  thirdparty.NewTraefikProtections(s.ThirdParty.Objects),
		policies: map[objectKey][]targetPolicy{},
	}
	for _, o := range slices.Concat(s.objects, s.unsupportedResources) {
		isKind := func(k model.ThirdPartyPolicyKind) bool { return k.Name == o.kind && k.Group == o.apiGroup() }
		var u unstructured.Unstructured
		if !slices.ContainsFunc(model.ThirdPartyKinds(), isKind) || u.UnmarshalJSON(o.json) != nil {
			continue
		}
		for _, target := range gateway.RestrictedTargets(&u, o.ref()) {
			key := objectKey{target.Kind, o.namespace, target.Name}
			p.policies[key] = append(p.policies[key], targetPolicy{target, o.kind})
		}
	}
	return p
}

// internalBalancerPattern matches the annotations, as KEY=VALUE, that keep a cloud's load balancer off the internet.
var internalBalancerPattern = regexp.MustCompile(
	`(?i)(load-balancer-internal|internal-load-balancer)=(true|0\.0\.0\.0/0)$|(scheme|load-balancer-type)=internal$`)

// OfObject returns the protection that annotations and third-party policies give an object. section is the name of a
// rule or a listener, and may be empty.
func (p *Protections) OfObject(ref model.ObjectRef, section string) facts.Protection {
	return p.ofObject(ref, section, UnknownController)
}

// OfIngress is like OfObject, but leaves out the annotations that the controller ignores, and follows those of Traefik.
func (p *Protections) OfIngress(ref model.ObjectRef, controller Controller, hasTLS bool) facts.Protection {
	result := p.ofObject(ref, "", controller)
	if controller != NginxController {
		result.Add(p.traefik.OfIngress(p.set.Annotations(ref), hasTLS && controller == TraefikController))
	}
	return result
}

// OfDefaultTLSOption returns the protection of Traefik's TLSOption "default".
func (p *Protections) OfDefaultTLSOption() facts.Protection { return p.traefik.OfDefaultTLSOption() }

// NginxAnnotation returns the value of one of ingress-nginx's annotations, which is named without its prefix.
func (p *Protections) NginxAnnotation(ref model.ObjectRef, name string) string {
	return p.set.Annotations(ref)[nginx.AnnotationPrefix+name]
}

func (p *Protections) ofObject(ref model.ObjectRef, section string, controller Controller) (result facts.Protection) {
	o := p.set.byKey[objectKey{ref.Kind, ref.Namespace, ref.Name}]
	if o == nil {
		return result
	}

	for _, key := range sortedKeys(o.meta.Annotations) {
		switch value := o.meta.Annotations[key]; {
		case controller.Ignores(key), thirdparty.IsTraefikReference(key):
		case ingress.RestrictsAccess(key, value), internalBalancerPattern.MatchString(key + "=" + value):
			result.Recognized = append(result.Recognized, "the annotation "+key)
		}
	}

	for _, v := range o.variables {
		key, isAnnotation := strings.CutPrefix(v.field, "metadata.annotations.")
		if isAnnotation && !controller.Ignores(key) && ingress.RestrictsAccess(key, v.variable) && v.standIn == "" {
			result.Recognized = append(result.Recognized, "the annotation "+key)
			result.IsIncomplete = true
		} else if strings.HasPrefix(v.field, "spec.loadBalancerSourceRanges") {
			result.Allowlist = append(result.Allowlist, v.variable)
		}
	}

	for _, policy := range slices.Concat(p.policies[o.objectKey], p.policies[objectKey{o.kind, o.namespace, ""}]) {
		selector, err := metav1.LabelSelectorAsSelector(&policy.Selector)
		isSelected := err != nil || selector.Matches(labels.Set(o.meta.Labels))
		if !isSelected || (policy.Section != "" && policy.Section != section) {
			continue
		}

		// Many kinds can set limits beside their access control.
		const maybe = facts.MayBeLimited
		result.Limits = facts.Limits{Rate: maybe, Connections: maybe, BodySize: maybe}
		if !policy.OnlyLimits {
			result.Recognized = append(result.Recognized, "its "+policy.kind)
		}
	}
	return result
}

// filteredRule is a rule of a Gateway API route, with the filters that a snapshot lacks.
type filteredRule struct {
	Filters []struct {
		ExtensionRef struct {
			Kind string `json:"kind"`
			Name string `json:"name"`
		} `json:"extensionRef"`
	} `json:"filters"`
}

// OfFilters returns the protection that extension filters give each rule of a Gateway API route, by index. It leaves
// out the ConfigMaps whose settings are in the rules' policies.
func (p *Protections) OfFilters(route *model.Route) map[int]facts.Protection {
	ref := route.Ref
	o := p.set.byKey[objectKey{ref.Kind, ref.Namespace, ref.Name}]
	if o == nil {
		return nil
	}

	byIndex := map[int]facts.Protection{}
	rules := document.NewRendered(o.json, "", "", nil).Field("spec.rules")
	for i, rule := range document.DecodeLenient[[]filteredRule](rules) {
		var result facts.Protection
		for _, filter := range rule.Filters {
			switch to := filter.ExtensionRef; {
			case to.Kind == "Middleware":
				result.Add(p.traefik.OfMiddleware(model.ObjectName{Namespace: ref.Namespace, Name: to.Name}))
			case to.Kind == "ConfigMap" && i < len(route.Rules) && route.Rules[i].HasProtectionFilter():
			case to.Kind == "ConfigMap", thirdparty.SuggestsAccessControl(to.Name), strings.Contains(to.Kind, "Auth"):
				result.Recognized = append(result.Recognized, "the filter "+to.Kind+" "+to.Name)
			}
		}
		byIndex[i] = result
	}
	return byIndex
}

// Controller is the program that serves a class of Ingresses.
type Controller uint8

// The controllers whose annotations minato evaluates.
const (
	UnknownController Controller = iota
	NginxController
	TraefikController
)

// ControllerOf tells the controller of a class by its IngressClass, or by its name if the files lack that.
func (p *Protections) ControllerOf(class string) Controller {
	if o := p.set.byKey[objectKey{"IngressClass", "", class}]; o != nil {
		if typed, ok := o.typed.(*networkingv1.IngressClass); ok {
			class = typed.Spec.Controller
		}
	}

	switch isNginx, isTraefik := strings.Contains(class, "nginx"), strings.Contains(class, "traefik"); {
	case isNginx && !isTraefik:
		return NginxController
	case isTraefik && !isNginx:
		return TraefikController
	}
	return UnknownController
}

// Ignores reports whether an annotation certainly has no effect on the controller.
func (c Controller) Ignores(key string) bool {
	if strings.HasPrefix(key, thirdparty.TraefikAnnotationPrefix) {
		return c == NginxController
	}
	isMisspelled := thirdparty.IsTraefikReference(key)
	return isMisspelled || (c == TraefikController && strings.HasPrefix(key, nginx.AnnotationPrefix))
}
