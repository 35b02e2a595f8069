package remote

import (
	"strings"
	"testing"

	"minato/internal/inspect/explain"
)

func TestTraefiksSettingsDecideTheLevelOfAFinding(t *testing.T) {
	route := func(entryPoint, middleware string) string {
		return document("traefik.io/v1alpha1", "IngressRoute", "r, namespace: shop", "entryPoints: ['"+entryPoint+"'], "+
			"routes: [{match: 'Host(`a.test`)', middlewares: ["+middleware+"], services: [{name: api, port: 80}]}]")
	}
	release := func(version, spec string) string {
		return document("helm.toolkit.fluxcd.io/v2", "HelmRelease", "traefik, namespace: edge", "chart: {spec: {chart: "+
			"traefik, version: "+version+", sourceRef: {kind: HelmRepository, name: traefik}}}, "+spec)
	}
	old := route("web", "{name: m}") + document("traefik.containo.us/v1alpha1", "Middleware", "m, namespace: shop", "")
	across := route("web", "{name: m, namespace: edge}") +
		document("traefik.io/v1alpha1", "Middleware", "m, namespace: edge", "")
	const fine, warning, broken = "0 broken, 0 warnings", "0 broken, 1 warning", "1 broken, 0 warnings"

	for _, c := range []struct{ name, manifests, want string }{
		{"across, with the chart's defaults", across + release("30.0.0", ""), broken},
		{"across, allowed", across + release("30.0.0", "values: {providers: {kubernetesCRD: {allowCrossNamespace: true}}}"), fine},
		{"across, with unread values", across + release("30.0.0", "valuesFrom: [{kind: Secret, name: v}]"), fine},
		{"across, with an early chart", across + release("9.1.0", ""), fine},
		{"across, without Traefik", across, fine},
		{"the old group in Traefik 3", old + release("30.0.0", ""), broken},
		{"the old group in Traefik 2", old + release("25.0.0", ""), fine},
		{"the old group with an image of Traefik 2", old + release("30.0.0", "values: {image: {tag: v2.11.0}}"), fine},
		{"the old group, without Traefik", old, warning},
		{"a typo, without Traefik", route("websecur", ""), warning},
		{"a custom entry point, without Traefik", route("intern", ""), fine},
		{"a missing entry point", route("intern", "") + release("30.0.0", ""), broken},
		{"an entry point in the values", route("intern", "") + release("30.0.0", "values: {ports: {intern: {port: 81}}}"), fine},
		{"an entry point of a second Traefik", route("intern", "") + release("30.0.0", "") + strings.Replace(
			release("30.0.0", "values: {ports: {intern: {port: 81}}}"), "name: traefik,", "name: inner,", 1), fine},
		{"a variable", route("${ENTRY}", "") + release("30.0.0", ""), fine},
	} {
		if got := askFiles(t, backend+c.manifests, explain.Query{}); !says(got, c.want) {
			t.Errorf("%s:\n%s", c.name, got)
		}
	}
}
