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
type Routes struct{ byService map[key]key }

// RouteToService names an object that has a Service as its backend. It returns "" if there is none.
func (r Routes) RouteToService(namespace, service string) string {
	return r.byService[key{"Service", namespace, service}].String()
}

func (r Routes) addIngress(ingress key, spec *networkingv1.IngressSpec) {
	add := func(b *networkingv1.IngressBackend) {
		if b != nil && b.Service != nil {
			r.byService[key{"Service", ingress.namespace, b.Service.Name}] = ingress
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
func (r Routes) AddTraefik(all []*facts.TraefikRoute) {
	for _, route := range all {
		for _, b := range route.Backends {
			r.byService[key{"Service", b.Service.Namespace, b.Service.Name}] = key{route.Ref.Kind, route.Ref.Namespace,
				route.Ref.Name}
		}
	}
}

// hostWord matches the names with a stand-in in a field such as the rule of an IngressRoute.
var hostWord = regexp.MustCompile(`[a-z0-9.-]*unknown-[a-z0-9.-]*`)

// ExplainMissingRoute says why an Ingress or a route for a host may exist although the files have none.
func (e *UnrenderedSources) ExplainMissingRoute(host string) model.Finding {
	if host == "" {
		return model.Finding{}
	}

	for _, o := range e.own.objects {
		for _, value := range o.unknown {
			mayBeHost := func(word string) bool { return word != host && e.own.Placeholders.mayEqual(word, host) }
			if strings.Contains(o.kind, "Ingress") || strings.HasSuffix(o.kind, "Route") {
				if hostField.MatchString(value.field) && slices.ContainsFunc(hostWord.FindAllString(value.standIn, -1), mayBeHost) {
					return mayBe(fmt.Sprint(o.key, " may have it"))
				}
			}
		}
	}

	first, _, _ := strings.Cut(host, ".")
	for _, o := range e.own.unread {
		if bytes.Contains(o.json, []byte(host)) && !slices.Contains(describingKinds, o.kind) {
			return mayExist("%s names the host, and minato does not read its kind", o.key)
		}
	}

	return e.among(func(m repository.UnrenderedSource) bool {
		return bytes.Contains(m.Values, []byte(`"`+first+".")) || bytes.Contains(m.Values, []byte("`"+first+".")) ||
			(m.Release != "" && (hasWords(m.Release, first) || hasWords(first, m.Release)))
	})
}

var hostField = regexp.MustCompile(`\.(host|match|hostnames\.\d+)$`)

// describingKinds name hosts, and route nothing.
var describingKinds = []string{"Certificate", "DNSEndpoint", "Probe", "PrometheusRule"}
