package manifest

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"

	"minato/internal/gather/facts"
	"minato/internal/gather/manifest/document"
	"minato/internal/model"
	"minato/internal/source/gateway"
	"minato/internal/source/ingress"
)

// Protections finds the access control that the files have, but a snapshot lacks: Traefik's Middlewares, and the
// annotations and policies of other controllers.
type Protections struct {
	set         *Set
	middlewares map[string]*object           // by "KIND NAMESPACE-NAME", because annotations name them that way
	policies    map[objectKey][]targetPolicy // by target; the name is empty for a label selector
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
	Chain struct {
		Middlewares []middlewareRef `json:"middlewares"`
	} `json:"chain"`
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
		if strings.HasPrefix(o.kind, "Middleware") {
			p.middlewares[o.kind+" "+o.namespace+"-"+o.name] = o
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
func (p *Protections) OfObject(ref model.ObjectRef, section string) (result facts.Protection) {
	o := p.set.byKey[objectKey{ref.Kind, ref.Namespace, ref.Name}]
	if o == nil {
		return result
	}

	for _, key := range sortedKeys(o.meta.Annotations) {
		switch value := o.meta.Annotations[key]; {
		case strings.HasSuffix(key, "/router.middlewares"):
			for name := range strings.SplitSeq(value, ",") {
				p.addMiddleware(&result, "Middleware", middlewareRef{Name: strings.TrimSpace(name)}, map[*object]bool{})
			}
		case ingress.RestrictsAccess(key, value), internalBalancerPattern.MatchString(key + "=" + value):
			result.Recognized = append(result.Recognized, "the annotation "+key)
		}
	}

	for _, v := range o.variables {
		key, isAnnotation := strings.CutPrefix(v.field, "metadata.annotations.")
		if isAnnotation && ingress.RestrictsAccess(key, v.variable) && v.standIn == "" {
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
	name, provider, _ := strings.Cut(ref.Name, "@")
	qualified := name
	if provider == "" {
		qualified = ref.Namespace + "-" + name
	}

	o := p.middlewares[kind+" "+qualified]
	if o == nil || (provider != "" && provider != "kubernetescrd") {
		result.IsIncomplete = true
		if suggestsAccessControl(name) {
			result.Recognized = append(result.Recognized, "the middleware "+qualified)
		}
		return
	}
	if visited[o] {
		return
	}
	visited[o] = true

	spec := decodeProtectedSpec(o)
	result.Allowlist = slices.Concat(result.Allowlist, spec.IPAllowList.SourceRange, spec.IPWhiteList.SourceRange)
	for _, v := range o.variables {
		if strings.Contains(v.field, "List.sourceRange") {
			result.Allowlist = append(result.Allowlist, v.variable)
		}
	}

	for field := range document.DecodeLenient[struct {
		Spec map[string]json.RawMessage `json:"spec"`
	}](o.json).Spec {
		result.HasLogin = result.HasLogin || strings.HasSuffix(field, "Auth")
	}
	for plugin := range spec.Plugin {
		if suggestsAccessControl(plugin) {
			result.Recognized = append(result.Recognized, "the plugin "+plugin)
		}
	}
	p.addMiddlewares(result, kind, o.namespace, spec.Chain.Middlewares, visited)
}

// suggestsAccessControl judges a name by the rules for the annotations of ingress controllers.
func suggestsAccessControl(name string) bool {
	// Every annotation with these words may restrict access, but here they only repeat the kind.
	name = strings.NewReplacer("middleware", "", "plugin", "", "filter", "").Replace(name)
	return !strings.Contains(name, "header") && ingress.RestrictsAccess("traefik.io/"+name, "true")
}
