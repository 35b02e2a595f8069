package manifest

import (
	"cmp"
	"encoding/json"
	"regexp"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"

	"minato/internal/gather/facts"
	"minato/internal/gather/manifest/document"
	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/ingress"
	"minato/internal/source/nginx"
)

// Protections finds the access control that the files have, but a snapshot lacks: Traefik's Middlewares, and the
// annotations and policies of other controllers.
type Protections struct {
	set              *Set
	middlewares      map[string]*object // and TLSOptions; by "KIND NAMESPACE-NAME", as in annotations
	defaultTLSOption *object
	policies         map[objectKey][]targetPolicy // by target; the name is empty for a label selector
}

type targetPolicy struct {
	gateway.RestrictedTarget
	kind string
}

// protectedSpec has the fields through which routes and Middlewares restrict access.
type protectedSpec struct {
	Routes []struct {
		Middlewares []middlewareRef `json:"middlewares"`
	} `json:"routes"`
	Rules []struct {
		Filters []struct {
			ExtensionRef struct{ Kind, Name string } `json:"extensionRef"`
		} `json:"filters"`
	} `json:"rules"`
	TLS        *struct{ Options middlewareRef }
	ClientAuth struct{ ClientAuthType string }
	Chain      struct {
		Middlewares []middlewareRef `json:"middlewares"`
	} `json:"chain"`
	RedirectScheme           struct{ Scheme string }
	IPAllowList, IPWhiteList struct{ SourceRange []string }
	Plugin                   map[string]json.RawMessage `json:"plugin"`
}

type middlewareRef struct{ Namespace, Name string }

func decodeProtectedSpec(o *object) protectedSpec {
	if o == nil {
		return protectedSpec{}
	}
	var decoded struct{ Spec protectedSpec }
	_ = json.Unmarshal(o.json, &decoded) // a field of the wrong type stays empty
	return decoded.Spec
}

// Protections indexes the access control of the Set.
func (s *Set) Protections() *Protections {
	p := &Protections{set: s, middlewares: map[string]*object{}, policies: map[objectKey][]targetPolicy{}}
	for _, o := range slices.Concat(s.objects, s.unsupportedResources) {
		if strings.HasPrefix(o.kind, "Middleware") || o.kind == "TLSOption" {
			p.middlewares[o.kind+" "+o.namespace+"-"+o.name] = o
		}
		if o.kind == "TLSOption" && o.name == "default" {
			p.defaultTLSOption = o
		}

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

// OfIngress is like OfObject, but leaves out the annotations that the controller ignores.
func (p *Protections) OfIngress(ref model.ObjectRef, controller Controller) facts.Protection {
	return p.ofObject(ref, "", controller)
}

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
		case controller.Ignores(key):
		case key == traefikPrefix+"router.tls.options":
			p.addTLSOption(&result, middlewareRef{Name: value})
		case key == traefikPrefix+"router.middlewares":
			for name := range strings.SplitSeq(value, ",") {
				p.addMiddleware(&result, "Middleware", middlewareRef{Name: strings.TrimSpace(name)}, map[*object]bool{})
			}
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
		if isSelected && (policy.Section == "" || policy.Section == section) {
			result.Recognized = append(result.Recognized, "its "+policy.kind)
		}
	}
	return result
}

// OfRules returns the protection that Middlewares and extension filters give each rule of a Traefik or Gateway API
// route, by index.
func (p *Protections) OfRules(ref model.ObjectRef) map[int]facts.Protection {
	spec := decodeProtectedSpec(p.set.byKey[objectKey{ref.Kind, ref.Namespace, ref.Name}])
	byIndex := map[int]facts.Protection{}
	for i, route := range spec.Routes {
		var result facts.Protection
		kind := "Middleware" + strings.TrimPrefix(ref.Kind, facts.KindIngressRoute)
		p.addMiddlewares(&result, kind, ref.Namespace, route.Middlewares, map[*object]bool{})
		if spec.TLS != nil {
			option := spec.TLS.Options
			option.Namespace = cmp.Or(option.Namespace, ref.Namespace)
			p.addTLSOption(&result, option)
		}
		byIndex[i] = result
	}

	for i, rule := range spec.Rules {
		var result facts.Protection
		for _, filter := range rule.Filters {
			if to := filter.ExtensionRef; to.Kind == "Middleware" {
				p.addMiddleware(&result, to.Kind, middlewareRef{ref.Namespace, to.Name}, map[*object]bool{})
			} else if suggestsAccessControl(to.Name) || strings.Contains(to.Kind, "Auth") {
				result.Recognized = append(result.Recognized, "the filter "+to.Kind+" "+to.Name)
			}
		}
		byIndex[i] = result
	}
	return byIndex
}

func (p *Protections) addMiddlewares(
	result *facts.Protection, kind, namespace string, refs []middlewareRef, visited map[*object]bool,
) {
	for _, ref := range refs {
		if ref.Namespace == "" {
			ref.Namespace = namespace
		}
		p.addMiddleware(result, kind, ref, visited)
	}
}

// addMiddleware adds the protection of a Middleware, and of those that it chains. Only its name tells the purpose of a
// Middleware that is not in the files.
func (p *Protections) addMiddleware(
	result *facts.Protection, kind string, ref middlewareRef, visited map[*object]bool,
) {
	o, qualified := p.findTraefikObject(kind, ref)
	if o == nil {
		result.IsIncomplete = true
		if name, _, _ := strings.Cut(ref.Name, "@"); suggestsAccessControl(name) {
			result.Recognized = append(result.Recognized, "the middleware "+qualified)
		} else if name != "" {
			result.Unknown = append(result.Unknown, "the middleware "+qualified)
		}
		return
	}
	if visited[o] {
		return
	}
	visited[o] = true

	spec := decodeProtectedSpec(o)
	allowlist := slices.Concat(spec.IPAllowList.SourceRange, spec.IPWhiteList.SourceRange)
	for _, v := range o.variables {
		if strings.Contains(v.field, "List.sourceRange") {
			allowlist = append(allowlist, v.variable)
		}
	}
	result.Add(facts.Protection{Allowlist: allowlist})

	for field := range document.DecodeLenient[struct {
		Spec map[string]json.RawMessage `json:"spec"`
	}](o.json).Spec {
		result.HasLogin = result.HasLogin || strings.HasSuffix(field, "Auth")
	}
	result.RedirectsToHTTPS = result.RedirectsToHTTPS || spec.RedirectScheme.Scheme == "https"
	for plugin := range spec.Plugin {
		if suggestsAccessControl(plugin) {
			result.Recognized = append(result.Recognized, "the plugin "+plugin)
		}
	}
	p.addMiddlewares(result, kind, o.namespace, spec.Chain.Middlewares, visited)
}

// findTraefikObject resolves a reference to a Middleware or a TLSOption. The object is nil if it is not in the files.
func (p *Protections) findTraefikObject(kind string, ref middlewareRef) (o *object, qualified string) {
	name, provider, _ := strings.Cut(ref.Name, "@")
	if provider == "" {
		name = ref.Namespace + "-" + name
	} else if provider != "kubernetescrd" {
		return nil, name
	}
	return p.middlewares[kind+" "+name], name
}

// addTLSOption adds the client certificates that a TLSOption requires. Without a name, the option "default" applies.
func (p *Protections) addTLSOption(result *facts.Protection, ref middlewareRef) {
	o, qualified := p.findTraefikObject("TLSOption", ref)
	if ref.Name == "" || ref.Name == "default" {
		o = p.defaultTLSOption
	} else if o == nil {
		result.IsIncomplete = true
		result.Unknown = append(result.Unknown, "the TLS option "+qualified)
	}

	if decodeProtectedSpec(o).ClientAuth.ClientAuthType == "RequireAndVerifyClientCert" {
		result.HasClientCertificate = true
	}
}

// Controller is the program that serves a class of Ingresses.
type Controller uint8

// The controllers whose annotations minato evaluates.
const (
	UnknownController Controller = iota
	NginxController
	TraefikController
)

const traefikPrefix = "traefik.ingress.kubernetes.io/"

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
	if strings.HasPrefix(key, traefikPrefix) {
		return c == NginxController
	}
	isMisspelled := strings.HasSuffix(key, "/router.middlewares") || strings.HasSuffix(key, "/router.tls.options")
	return isMisspelled || (c == TraefikController && strings.HasPrefix(key, nginx.AnnotationPrefix))
}

// suggestsAccessControl judges a name by the rules for the annotations of ingress controllers.
func suggestsAccessControl(name string) bool {
	// Every annotation with these words may restrict access, but here they only repeat the kind.
	name = strings.NewReplacer("middleware", "", "plugin", "", "filter", "").Replace(name)
	return !strings.Contains(name, "header") && ingress.RestrictsAccess("traefik.io/"+name, "true")
}
