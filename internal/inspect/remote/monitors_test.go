package remote

import (
	"testing"

	"minato/internal/inspect/explain"
)

func TestMonitors(t *testing.T) {
	const group = "monitoring.coreos.com/v1"
	app := deployment("shop", "api", "", "") + document("v1", "Service", "api, namespace: shop, labels: {team: orders}",
		"selector: {app: api}, ports: [{name: metrics, port: 80, targetPort: 8080}]")
	monitor := func(namespace, labels, endpoints, more string) string {
		return document(group, "ServiceMonitor", "m, namespace: "+namespace,
			"selector: {matchLabels: {"+labels+"}}, endpoints: ["+endpoints+"], "+more)
	}
	podMonitor := func(endpoint string) string {
		return document(group, "PodMonitor", "m, namespace: shop",
			"selector: {matchLabels: {app: api}}, podMetricsEndpoints: [{"+endpoint+"}]")
	}
	admit := func(peer string) string {
		return networkPolicy("shop", "p", "podSelector: {}, ingress: [{from: [{"+peer+"}]}]")
	}
	const orders, metrics, fine = "team: orders", "{port: metrics}", "0 broken, 0 warnings"
	right := monitor("shop", orders, metrics, "")
	server := document(group, "Prometheus", "main, namespace: ops", "serviceMonitorNamespaceSelector: {}")
	fromNamespace := func(name string) string {
		return admit("namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: " + name + "}}")
	}

	for _, c := range []struct{ name, manifests, want string }{
		{"right", right, fine},
		{"the container's port name", monitor("shop", orders, "{port: http}", ""), "no port named http"},
		{"an optional port", monitor("shop", orders, metrics+", {port: sidecar}", ""), fine},
		{"a pattern", monitor("shop", orders, "{port: 'met.*'}", ""), fine},
		{"targetPort", monitor("shop", orders, "{targetPort: 8080}", ""), fine},
		{"the Service's port as targetPort", monitor("shop", orders, "{targetPort: 80}", ""), "declare no port 80"},
		{"a typo", monitor("shop", "team: order", metrics, ""), "has team=orders"},
		{"the pods' labels", monitor("shop", "app: api", metrics, ""), "needs them on the Service"},
		{"a Service of a chart", monitor("shop", "app: redis", metrics, ""), fine},
		{"another namespace", monitor("ops", orders, metrics, ""), "add shop to namespaceSelector"},
		{"a named namespace", monitor("ops", orders, metrics, "namespaceSelector: {matchNames: [shop]}"), fine},
		{"any namespace", monitor("ops", orders, "{port: web}", "namespaceSelector: {any: true}"), "no port named web"},
		{"a pod's port", podMonitor("port: http"), fine},
		{"a pod's missing port", podMonitor("portNumber: 9090"), "[MonitorPortMissing]"},
		{"only the own namespace", right + admit("podSelector: {}"), "Prometheus may not connect to port 8080"},
		{"only the own namespace, for pods", podMonitor("port: http") + admit("podSelector: {}"), "[PolicyBlocks]"},
		{"Prometheus may be in that namespace", right + fromNamespace("edge"), fine},
		{"Prometheus is elsewhere", right + server + fromNamespace("edge"), "Prometheus ops/main may not connect"},
		{"Prometheus is admitted", right + server + fromNamespace("ops"), fine},
	} {
		if got := askFiles(t, app+c.manifests, explain.Query{}); !says(got, c.want) {
			t.Errorf("%s:\n%s", c.name, got)
		}
	}
}
