package client

import (
	"strings"
	"testing"
)

func TestBaseReportsReferencesThatStopWorking(t *testing.T) {
	const (
		caller = shopManifests + cartManifest
		store  = `
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {serviceName: db, selector: {matchLabels: {app: db}},
  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: db, ports: [{containerPort: 5432}]}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{port: 5432}]}}
`
		monitored = shopManifests + `---
{apiVersion: monitoring.coreos.com/v1, kind: ServiceMonitor, metadata: {name: m}, spec: {
  namespaceSelector: {matchNames: [ops]}, selector: {matchLabels: {team: a}}, endpoints: [{port: metrics}]}}
---
{apiVersion: monitoring.coreos.com/v1, kind: Prometheus, metadata: {name: main}, spec: {
  podMonitorSelector: {matchExpressions: []}}}
---
{apiVersion: monitoring.coreos.com/v1, kind: Prometheus, metadata: {name: spare}}
---
{apiVersion: v1, kind: Service, metadata: {name: graphs}, spec: {selector: {prometheus: main}, ports: [{port: 9090}]}}
`
		streams = shopManifests + `---
{apiVersion: v1, kind: Pod, metadata: {name: edge}, spec: {containers: [{name: edge,
  args: [--tcp-services-configmap=default/ports]}]}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: ports}, data: {"22": "default/web:80"}}
`
		scraped = shopManifests + `---
{apiVersion: v1, kind: Service, metadata: {name: stats, labels: {scrape: shop}}, spec: {selector: {app: web},
  ports: [{name: stats, port: 80, targetPort: 8080}]}}
---
{apiVersion: monitoring.coreos.com/v1, kind: ServiceMonitor, metadata: {name: m}, spec: {
  selector: {matchLabels: {"scrape": shop}}, endpoints: [{port: stats}]}}
`
		guarded = caller + `---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: db}, spec: {podSelector: {matchLabels: {app: db}},
  ingress: [{from: [{podSelector: {matchLabels: {"app": cart}}}, {podSelector: {matchLabels: {app: operator}}}]}]}}
`
		beta = shopManifests + `---
{apiVersion: extensions/v1beta1, kind: Ingress, metadata: {name: shop}, spec: {rules: [{host: shop.example.org,
  http: {paths: [{backend: {serviceName: web, servicePort: 80}}]}}]}}
`
		docs = `
{apiVersion: v1, kind: Service, metadata: {name: docs}, spec: {type: ExternalName, externalName: docs.example.org,
  ports: [{port: 8000}]}}
---`
		mesh = docs + `
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: mesh}, spec: {hosts: [a.test],
  http: [{route: [{destination: {host: docs.default.svc.cluster.local, port: {number: 8000}}}]}]}}
`
		contour = docs + `
{apiVersion: projectcontour.io/v1, kind: HTTPProxy, metadata: {name: edge}, spec: {routes: [{services: [
  {name: docs, "port": 8000}, {name: elsewhere, port: 81}]}]}}
`
		quiet = "new: 0 broken, 0 warnings"
	)

	for _, c := range []struct {
		name, old, from, to string
		code                int
		want                string
	}{
		{"an unknown host", caller, "http://web", "http://portal.default.svc", 6, "named http://web:80 before"},
		{"an external host", caller, "http://web", "http://portal.example.org", 0, quiet},
		{"another setting", caller, `WEB_URL, value: "http://web`, `A_URL, value: "http://portal.default.svc`, 0, quiet},
		{"no serviceName", store, "serviceName: db,", "", 6, "no longer has serviceName db"},
		{"an unknown serviceName", store, "serviceName: db", "serviceName: peers", 6, "[ServiceNameMissing]"},
		{"never a serviceName", strings.Replace(store, "serviceName: db,", "", 1), "5432", "5433", 0, quiet},
		{"a string for a list", monitored, "[ops]", "ops", 6, "matchNames cannot be of type string"},
		{"an invalid label", monitored, "team: a", "team: a b", 6, "its selector is invalid"},
		{"no matchLabels", monitored, "{matchLabels: {team: a}}", "{team: a}", 6, `unknown field "team"`},
		{"a server's selector", monitored, "matchExpressions", "expressions", 6, `unknown field "expressions"`},
		{"an unknown resource", monitored, "prometheus: main", "prometheus: other", 6, "named Prometheus default/main"},
		{"another resource", monitored, "prometheus: main", "prometheus: spare", 0, quiet},
		{"another label", monitored, "prometheus: main", "instance: main", 0, quiet},
		{"a monitor's selector", scraped, `"scrape": shop`, "team: billing", 6, "it had targets before"},
		{"a monitor's target", scraped, "{scrape: shop}", "{team: billing}", 6, "it had targets before"},
		{"a monitor and its target", scraped, ": shop}", ": store}", 0, quiet},
		{"a peer without pods", guarded, `"app": cart`, "tier: shop", 6, "selected the pods with app=cart before"},
		{"a peer with other pods", guarded, `"app": cart`, "app: web", 0, quiet},
		{"a peer that was unknown", guarded, "app: operator", "app: backup", 0, quiet},
		{"a port in a beta Ingress", beta, "servicePort: 80", "servicePort: 81", 3, "[BackendPortMissing]"},
		{"a renamed backend", mesh, "name: docs}", "name: manual}", 6,
			"a.yaml:6: VirtualService default/mesh: the files have no Service default/docs"},
		{"a backend's port", contour, "[{port: 8000}]", "[{port: 8001}]", 6, "Service default/docs has no port 8000"},
		{"a reference's port", mesh, "number: 8000", "number: 8001", 6, "Service default/docs has no port 8001"},
		{"a backend and its reference", mesh, "8000", "8001", 0, quiet},
		{"a backend that was unknown", contour, "elsewhere", "other", 0, quiet},
		{"an external backend", mesh, "docs.default.svc.cluster.local", "docs.example.org", 0, quiet},
		{"an accepted reference", strings.Replace(mesh, "mesh}", "mesh, annotations: {minato.io/ignore: BackendMissing}}", 1),
			"name: docs}", "name: manual}", 0, "1 ignored"},
		{"a stream without a port", streams, "web:80", "web", 6, "ingress-nginx skips key 22"},
		{"another stream", streams, `"22"`, `"23"`, 0, quiet},
	} {
		t.Run(c.name, func(t *testing.T) {
			files := map[string]string{"old/a.yaml": c.old, "new/a.yaml": strings.ReplaceAll(c.old, c.from, c.to)}
			out, code := runInTrees(t, files, "-f new --base old")
			if code != c.code || !strings.Contains(out, c.want) {
				t.Errorf("want exit code %d and %q, got %d and\n%s", c.code, c.want, code, out)
			}
		})
	}
}
