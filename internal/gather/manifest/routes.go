package manifest

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"

	"minato/internal/gather/facts"
	"minato/internal/gather/manifest/repository"
	"minato/internal/model"
)

// Routes knows which Services are the backends of Ingresses and of routes.
type Routes struct{ byService map[objectKey]objectKey }

// RouteToService names an object that has a Service as its backend. It returns "" if there is none.
func (r Routes) RouteToService(namespace, service string) string {
	return r.byService[objectKey{"Service", namespace, service}].String()
}

func (r Routes) addIngress(ingress objectKey, spec *networkingv1.IngressSpec) {
	add := func(b *networkingv1.IngressBackend) {
		if b != nil && b.Service != nil {
			r.byService[objectKey{"Service", ingress.namespace, b.Service.Name}] = ingress
		}
	}
	add(spec.DefaultBackend)
	for _, rule := range spec.Rules {
		for i := 0; rule.HTTP != nil && i < len(rule.HTTP.Paths); i++ {
			add(&rule.HTTP.Paths[i].Backend)
		}
	}
}

// AddTraefik adds the backends of Traefik's routes.
func (r Routes) AddTraefik(routes []*facts.TraefikRoute) {
	for _, route := range routes {
		for _, b := range route.Backends {
			r.byService[objectKey{"Service", b.Service.Namespace, b.Service.Name}] = objectKey{route.Ref.Kind, route.Ref.Namespace,
				route.Ref.Name}
		}
	}
}

// standInHostPattern matches the names with a stand-in in a field such as the rule of an IngressRoute.
var standInHostPattern = regexp.MustCompile(`[a-z0-9.-]*unknown-[a-z0-9.-]*`)

// ExplainMissingRoute says why an Ingress or a route for a host may exist although the files have none.
func (e *UnrenderedSources) ExplainMissingRoute(host string) model.Finding {
	if host == "" {
		return model.Finding{}
	}

	for _, o := range e.set.objects {
		for _, value := range o.variables {
			mayBeHost := func(word string) bool { return word != host && e.set.Placeholders.mayEqual(word, host) }
			if strings.Contains(o.kind, "Ingress") || strings.HasSuffix(o.kind, "Route") {
				if hostField.MatchString(value.field) && slices.ContainsFunc(standInHostPattern.FindAllString(value.standIn, -1), mayBeHost) {
					return placeholderFinding(fmt.Sprint(o.objectKey, " may have it"))
				}
			}
		}
	}

	firstLabel, _, _ := strings.Cut(host, ".")
	for _, o := range e.set.unsupportedResources {
		if bytes.Contains(o.json, []byte(host)) && !slices.Contains(nonRoutingKinds, o.kind) {
			return uncheckedFinding("%s names the host, and minato does not read its kind", o.objectKey)
		}
	}

	return e.explainBySource(func(src repository.UnrenderedSource) bool {
		return bytes.Contains(src.Values, []byte(`"`+firstLabel+".")) || bytes.Contains(src.Values, []byte("`"+firstLabel+".")) ||
			(src.Release != "" && (hasWords(src.Release, firstLabel) || hasWords(firstLabel, src.Release)))
	})
}

var hostField = regexp.MustCompile(`\.(host|match|hostnames\.\d+)$`)

// nonRoutingKinds name hosts, and route nothing.
var nonRoutingKinds = []string{"Certificate", "DNSEndpoint", "Probe", "PrometheusRule"}
