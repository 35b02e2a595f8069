package remote

import (
	"testing"

	"minato/internal/inspect/explain"
)

func TestPoliciesApplyToThePodsOfAnOperator(t *testing.T) {
	files := func(targetPort, podSelector, rule string) string {
		return document("example.com/v1", "Database", "db, namespace: shop", "") +
			document("v1", "Service", "db, namespace: shop",
				"selector: {app: db}, ports: [{port: 5432, targetPort: "+targetPort+"}]") +
			deployment("shop", "cart", "", "env: [{name: DB_ADDR, value: 'db:5432'}]") + deployment("shop", "api", "", "") +
			networkPolicy("shop", "p", "podSelector: {matchLabels: {"+podSelector+"}}, ingress: ["+rule+"]")
	}
	const onlyAPI = "{from: [{podSelector: {matchLabels: {app: api}}}]}"
	dropped := []string{"dropped: NetworkPolicy shop/p blocks", "!matches no pod", "!at 0/", "DB_ADDR names db:5432", "[PolicyBlocks]"}
	unknown := []string{"verdict unknown", "0 broken, 0 warnings"}
	for _, c := range []struct {
		name, manifests string
		says            []string
	}{
		{"another client", files("5432", "app: db", onlyAPI), dropped},
		{"another client at a named port", files("sql", "app: db", onlyAPI), append(dropped, "at sql/tcp")},
		{"another port", files("6432", "app: db", "{ports: [{port: 5432}]}"), append(dropped, "change it to 6432")},
		{"the right port", files("5432", "app: db", "{ports: [{port: 5432}]}"), unknown},
		{"a name may have any number", files("sql", "app: db", "{ports: [{port: 1}]}"), unknown},
		{"a number may have any name", files("5432", "app: db", "{ports: [{port: sql}]}"), unknown},
		{"a label that the selector lacks", files("5432", "tier: data", onlyAPI), unknown},
		{"a policy that may allow it", files("5432", "", onlyAPI) +
			networkPolicy("shop", "q", "podSelector: {matchLabels: {tier: data}}, ingress: [{}]"), unknown},
	} {
		got := askFiles(t, c.manifests, explain.Query{}) +
			askFiles(t, c.manifests, explain.Query{To: "db:5432", From: "deploy/cart", Namespace: "shop"})
		if !says(got, c.says...) {
			t.Errorf("%s:\n%s", c.name, got)
		}
	}
}

func TestCiliumLosesTheClientIPBetweenNodes(t *testing.T) {
	files := func(trafficPolicy string) string {
		return deployment("shop", "api", "", "") + document("v1", "Service", "api, namespace: shop", "type: LoadBalancer, "+
			"externalTrafficPolicy: "+trafficPolicy+", selector: {app: api}, ports: [{port: 80, targetPort: 8080}]")
	}
	cilium := func(namespace, rule string) string {
		return document("cilium.io/v2", "CiliumNetworkPolicy", "c, namespace: "+namespace,
			"endpointSelector: {}, ingress: [{"+rule+"}]")
	}
	office := cilium("shop", "fromCIDR: [203.0.113.0/24]")
	ipBlock := networkPolicy("shop", "p", "podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 203.0.113.0/24}}]}]")
	const local = "externalTrafficPolicy: Local"
	for _, c := range []struct{ name, manifests, all, query string }{
		{"fromCIDR", files("Cluster") + office, local, local},
		{"an unrelated policy of Cilium", files("Cluster") + ipBlock + cilium("other", ""), local, local},
		{"policy Local", files("Local") + office, "0 warnings", "!" + local},
		{"the whole world", files("Cluster") + cilium("shop", "fromEntities: [world]"), "0 warnings", "!" + local},
		{"all addresses", files("Cluster") + cilium("shop", "fromCIDR: [0.0.0.0/0]"), "0 warnings", "!" + local},
		{"another client", files("Cluster") + cilium("shop", "fromCIDR: [198.51.100.0/24]"), local, local},
	} {
		if got := askFiles(t, c.manifests, explain.Query{}); !says(got, c.all) {
			t.Errorf("%s:\n%s", c.name, got)
		}
		got := askFiles(t, c.manifests, explain.Query{To: "svc/shop/api:80", From: "203.0.113.7"})
		if !says(got, "verdict", c.query) {
			t.Errorf("%s:\n%s", c.name, got)
		}
	}
}
