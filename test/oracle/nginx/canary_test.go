//go:build linux

package nginx

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	"minato/test/kit/poll"
)

// canaryQueries returns the queries of the templates in the guide, by "KIND/NAME".
func canaryQueries(t *testing.T) map[string]string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/guides/canary.md")
	check(t, err)

	queries := map[string]string{}
	for _, block := range regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllSubmatch(page, -1) {
		var template struct {
			Kind     string
			Metadata struct{ Name string }
			Spec     struct {
				Query   string // of Flagger
				Metrics []struct {
					Provider struct{ Prometheus struct{ Query string } } // of Argo Rollouts
				}
			}
		}
		check(t, yaml.Unmarshal(block[1], &template))

		name := template.Kind + "/" + template.Metadata.Name
		if template.Spec.Query != "" {
			queries[name] = template.Spec.Query
		}
		for _, metric := range template.Spec.Metrics {
			queries[name] = metric.Provider.Prometheus.Query
		}
	}
	return queries
}

// TestTheQueriesOfTheCanaryGuide lets every canary behave unlike its main Service, unlike the other canary of its
// Ingress, and unlike its namesake in another namespace. So a query that selects too much gets a wrong result.
func TestTheQueriesOfTheCanaryGuide(t *testing.T) {
	t.Parallel()
	manifests := ingress("idle/storefront", nil, "idle.test Prefix / web")
	for _, namespace := range []string{"shop", "staging"} {
		web, api := namespace+".test Prefix / web", namespace+".test Prefix /api api"
		byHeader := map[string]string{"canary": "true", "canary-by-header": "X-Canary"}
		manifests += ingress(namespace+"/storefront", nil, web, api) +
			ingress(namespace+"/api-storefront-canary", byHeader, web, api+"-canary")
		if namespace == "staging" {
			manifests += ingress(namespace+"/web-storefront-canary", byHeader, web+"-canary", api)
		}
	}
	c := installation{flags: []string{"--enable-metrics"}, manifests: manifests}
	minato := startMinato(t, c, c.cluster(t))
	query := startPrometheus(t, minato)

	behavior := answers{
		"shop/api":           {status: 500},
		"shop/api-canary":    {delay: 60 * time.Millisecond},
		"staging/api-canary": {status: 500},
	}
	sendTraffic := func() {
		minato.send(t, request{url: "http://idle.test/"})
		for _, url := range []string{"shop.test/", "shop.test/api", "staging.test/", "staging.test/api"} {
			minato.send(t, request{url: "http://" + url, answers: behavior})
			minato.send(t, request{url: "http://" + url, answers: behavior, header: []string{"X-Canary: always"}})
		}
	}

	queries := canaryQueries(t)
	render := func(template, namespace, service string) string {
		t.Helper()
		if queries[template] == "" {
			t.Fatalf("the guide has no %s", template)
		}
		return strings.NewReplacer("{{ namespace }}", namespace, "{{ ingress }}", "storefront", "{{ interval }}", "1m",
			"{{args.namespace}}", namespace, "{{args.ingress}}", "storefront", "{{args.service}}", service,
		).Replace(queries[template])
	}

	const (
		argoSuccess    = "AnalysisTemplate/canary-success-rate"
		flaggerSuccess = "MetricTemplate/canary-success-rate"
		flaggerLatency = "MetricTemplate/canary-latency"
	)
	for _, want := range []struct {
		template, namespace, service string
		min, max                     float64
	}{
		{argoSuccess, "shop", "api", 99.9, 100.1},
		{argoSuccess, "staging", "web", 99.9, 100.1},
		{argoSuccess, "staging", "api", 0, 0},
		{flaggerSuccess, "shop", "", 99.9, 100.1},
		{flaggerSuccess, "staging", "", 1, 99},
		{flaggerLatency, "shop", "", 50, 10000},
	} {
		text := render(want.template, want.namespace, want.service)
		poll.Until(t, "this query has the expected result:\n"+text, func() bool {
			values := query(text)
			if len(values) == 1 {
				value := must(strconv.ParseFloat(strings.Trim(values[0], `"`), 64))
				if value >= want.min && value <= want.max {
					return true
				}
			}
			sendTraffic()
			return false
		})
	}

	// An analysis must not pass if only the main Service has requests, and the label namespace selects nothing.
	for _, text := range []string{
		render(argoSuccess, "shop", "web"),
		render(flaggerSuccess, "idle", ""),
		render(flaggerLatency, "idle", ""),
		strings.ReplaceAll(render(flaggerSuccess, "shop", ""), "exported_namespace", "namespace"),
	} {
		if values := query(text); len(values) > 0 {
			t.Errorf("got %s, want no result for:\n%s", values, text)
		}
	}
}
