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

// Routes maps each backend Service to an Ingress or route that uses it.
type Routes struct{ byService map[objectKey]objectKey }

// RouteToService returns the kind and name of an Ingress or route that uses the Service as a backend, or "".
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
		if rule.HTTP == nil {
			continue
		}
		for i := range rule.HTTP.Paths {
			add(&rule.HTTP.Paths[i].Backend)
		}
	}
}

// AddTraefik adds the backends of Traefik's routes.
func (r Routes) AddTraefik(routes []*facts.TraefikRoute) {
	for _, route := range routes {
		routeKey := objectKey{route.Ref.Kind, route.Ref.Namespace, route.Ref.Name}
		for _, b := range route.Backends {
			r.byService[objectKey{"Service", b.Service.Namespace, b.Service.Name}] = routeKey
		}
	}
}

// standInHostPattern finds hostnames that contain a stand-in within a longer value, such as the rule of a Traefik
// IngressRoute.
var standInHostPattern = regexp.MustCompile(`[a-z0-9.-]*unknown-[a-z0-9.-]*`)

// ExplainMissingRoute explains why an Ingress or route for host may exist although the files contain none.
func (e *UnrenderedSources) ExplainMissingRoute(host string) model.Finding {
	if host == "" {
		return model.Finding{}
	}

	// An Ingress or route may have the host once its variables are filled in.
	mayBeHost := func(word string) bool { return word != host && e.set.Placeholders.mayEqual(word, host) }
	for _, o := range e.set.objects {
		if !strings.Contains(o.kind, "Ingress") && !strings.HasSuffix(o.kind, "Route") {
			continue
		}
		for _, value := range o.variables {
			if !hostField.MatchString(value.field) {
				continue
			}
			hosts := standInHostPattern.FindAllString(value.standIn, -1)
			if slices.ContainsFunc(hosts, mayBeHost) {
				return placeholderFinding(fmt.Sprint(o.objectKey, " may have it"))
			}
		}
	}

	firstLabel, _, _ := strings.Cut(host, ".")
	for _, o := range e.set.unsupportedResources {
		if bytes.Contains(o.json, []byte(host)) && !slices.Contains(nonRoutingKinds, o.kind) {
			return uncheckedFinding("%s names the host, and minato does not read its kind", o.objectKey)
		}
	}

	// An unrendered chart may create the route if its values or its release name contain the host's first label.
	return e.findMatchingSources(func(src repository.UnrenderedSource) bool {
		inValues := bytes.Contains(src.Values, []byte(`"`+firstLabel+".")) ||
			bytes.Contains(src.Values, []byte("`"+firstLabel+"."))
		inReleaseName := src.Release != "" &&
			(containsDashedWords(src.Release, firstLabel) || containsDashedWords(firstLabel, src.Release))
		return inValues || inReleaseName
	})
}

var hostField = regexp.MustCompile(`\.(host|match|hostnames\.\d+)$`)

// nonRoutingKinds lists kinds that mention hostnames but do not route traffic.
var nonRoutingKinds = []string{"Certificate", "DNSEndpoint", "Probe", "PrometheusRule"}
