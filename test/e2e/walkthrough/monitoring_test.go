//go:build linux

package walkthrough

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"minato/test/kit/poll"
	"minato/test/kit/prometheus"
	"minato/test/kit/world"
)

// guardedRoutes are like closedDevice, but every request to them is refused on purpose.
const guardedRoutes = `
---
{apiVersion: v1, kind: Namespace, metadata: {name: guarded}}
---
{apiVersion: v1, kind: Service, metadata: {name: nas, namespace: guarded}, spec: {ports: [{port: 80}]}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: nas, namespace: guarded,
  annotations: {nginx.ingress.kubernetes.io/allowlist-source-range: 192.0.2.0/24}},
 spec: {rules: [{host: guarded.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: nas, port: {number: 80}}}}]}}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: empty}, spec: {clusterIP: 10.96.0.99, ports: [{port: 80}]}}`

func TestPrometheusAlertsOnFailingTrafficAndAnswersEveryPanel(t *testing.T) {
	t.Parallel()
	w := world.Start(t, world.Config{Up: []string{"--nodes=1"}, Images: []string{"nginx", "busybox"},
		IPv4: "the manifests have IPv4"})
	server := startPrometheus(t, w)
	w.Must(t, "sh", "-c", "echo '"+closedDevice+guardedRoutes+"' | kubectl apply -f -")
	w.Kubectl(t, "create", "deployment", "web", "--image=nginx") // its endpoint has a programming latency
	w.Kubectl(t, "expose", "deployment", "web", "--port=80")
	w.Kubectl(t, "run", "client", "--image=busybox", "--", "sleep", "3600")

	// await sends traffic until a query has a result. Most of it imitates a scanner.
	await := func(query string) {
		t.Helper()
		poll.OKWithin(t, podTime, func() error {
			if len(server.Query(t, query)) > 0 {
				return nil
			}

			ingress := w.Kubectl(t, "get", "ingress/nas", "-o", "jsonpath={.status.loadBalancer.ingress[0].ip}")
			gateway := w.Kubectl(t, "get", "gateway/edge", "-o", "jsonpath={.status.addresses[0].value}")
			for _, addr := range []string{ingress, gateway} {
				for host, requests := range map[string]int{"nas.test": 5, "guarded.test": 50, "unknown.test": 50} {
					w.OnLAN("curl", "-s", "-m", "5", "-H", "Host: "+host, fmt.Sprintf("http://%s/[1-%d]", addr, requests))
				}
			}
			w.OnNode("node1", "curl", "-s", "-m", "5", "http://10.96.0.99/[1-5]")
			w.Verb("kubectl", "exec", "client", "--", "nslookup", "web.default.svc.cluster.local")
			return fmt.Errorf("there is no result for %s", query)
		})
	}

	const firing = `ALERTS{alertstate="firing", namespace="default", `
	await(firing + `alertname="MinatoServiceFailing", service="empty"}`)
	await(firing + `alertname="MinatoIngressFailing", ingress="nas", cause="refused"}`)
	await(firing + `alertname="MinatoRouteFailing", kind="HTTPRoute", route="nas", cause="refused"}`)
	await(`increase(minato_ingress_requests_by_cause_total{namespace="guarded", cause="denied"}[5m]) > 10`)
	if alerts := server.Query(t, "ALERTS"); len(alerts) != 3 {
		t.Errorf("%d alerts are pending or firing, want 3", len(alerts))
	}

	variables := strings.NewReplacer("$node", ".*", "$__rate_interval", "5m")
	for i, query := range dashboardQueries(t) {
		if strings.Contains(query, "programming_duration") { // a rate needs a change after the first scrape
			w.Kubectl(t, "set", "env", "deployment/web", fmt.Sprint("PANEL=", i))
		}
		await(variables.Replace(query))
	}
}

// startPrometheus scrapes node1, with the traffic alerts of the chart. They fire after seconds instead of minutes.
func startPrometheus(t *testing.T, w *world.World) *prometheus.Server {
	rules, err := os.ReadFile("../../../deploy/chart/files/traffic-alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "rules.yaml")
	rules = regexp.MustCompile(`for: \d+m`).ReplaceAll(rules, []byte("for: 2s"))
	if err := os.WriteFile(file, rules, 0o600); err != nil {
		t.Fatal(err)
	}

	return prometheus.Start(t, w.Host, `
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [`+file+`]
scrape_configs:
- job_name: minato-agent
  honor_labels: true
  static_configs: [{targets: ["172.30.0.11:10249"], labels: {node: node1}}]
`)
}

func dashboardQueries(t *testing.T) (queries []string) {
	text, err := os.ReadFile("../../../deploy/monitoring/dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	if err := json.Unmarshal(text, &dashboard); err != nil || len(dashboard.Panels) == 0 {
		t.Fatalf("read the dashboard: %d panels, %v", len(dashboard.Panels), err)
	}

	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries = append(queries, target.Expr)
		}
	}
	return queries
}
