package preflight_test

import (
	"slices"
	"strings"
	"testing"

	"minato/internal/migrate/preflight"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/test/kit/preflighttest"
)

// The labels of MetalLB's manifests and of its Helm chart.
const manifestLabels, chartLabels = "app: metallb", "app.kubernetes.io/name: metallb"

// speaker returns MetalLB's DaemonSet, on one node.
func speaker(namespace, labels, args string) string {
	return object("apps/v1", "DaemonSet", namespace, "speaker", "status: {currentNumberScheduled: 1}, spec: {template: "+
		"{metadata: {labels: {"+labels+"}}, spec: {hostNetwork: true, containers: [{name: speaker, "+
		"env: [{name: METALLB_NODE_NAME}], args: ["+args+"]}]}}}") + object("v1", "Pod", namespace,
		"speaker", admitted)
}

func agents(config string) string {
	return object("v1", "ConfigMap", "kube-system", "minato-agent", "data: {agent.yaml: '"+config+"'}") +
		object("apps/v1", "DaemonSet", "kube-system", "minato-agent", "spec: {template: {metadata: {labels: "+
			"{app.kubernetes.io/name: minato-agent}}, spec: {containers: [{args: [--config=/etc/agent.yaml]}], "+
			"volumes: [{configMap: {name: minato-agent}}]}}}")
}

func pool(namespace string) string {
	return object("metallb.io/v1beta1", "IPAddressPool", namespace, "lan", "spec: {addresses: [192.0.2.0/24]}")
}

// A revert stops agents that have no other job, so a wrong "no" takes all load balancers down.
func TestWhenTheAgentsServeLoadBalancers(t *testing.T) {
	const usual = "metallb-system"
	for name, c := range map[string]struct {
		more string
		want bool
	}{
		"no pool":           {agents(""), false},
		"a pool":            {agents("") + pool(usual), true},
		"MetalLB":           {agents("") + pool(usual) + speaker(usual, manifestLabels, ""), false},
		"MetalLB's chart":   {agents("pool-namespace: net") + pool("net") + speaker("net", chartLabels, ""), false},
		"MetalLB elsewhere": {agents("") + pool(usual) + speaker("net", chartLabels, ""), true},
		"a stopped MetalLB": {agents("") + pool(usual) + object("apps/v1", "DaemonSet", usual, "speaker",
			"spec: {template: {metadata: {labels: {app: metallb}}, spec: {containers: [{name: speaker}]}}}"), true},
		"old pools in another namespace": {agents("pool-namespace: net") +
			object("v1", "ConfigMap", "net", "config", "data: {config: 'address-pools: []'}"), true},
	} {
		cluster, err := preflight.Read(t.Context(),
			kube.WithDynamicClient(preflighttest.NewFakeClients(t, kubeadmCluster(t)+c.more)))
		if err != nil {
			t.Fatal(err)
		}
		if got := slices.Contains(cluster.NonProxyComponents(cluster.Agents()[0]), preflight.LoadBalancer); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestTheCheckSaysWhenInstallingAllocatesAddresses(t *testing.T) {
	const usual = "metallb-system"
	for more, want := range map[string]bool{
		"": false, pool(usual): true, pool("net"): false, pool(usual) + agents(""): false,
		pool(usual) + speaker(usual, manifestLabels, ""):                                  false,
		object("v1", "ConfigMap", usual, "config", "data: {config: 'address-pools: []'}"): true,
	} {
		if got := slices.ContainsFunc(check(t, kubeadmCluster(t)+more).Findings,
			func(f preflight.Finding) bool { return f.Topic == "allocation" }); got != want {
			t.Errorf("got %t with %s", got, more)
		}
	}
}

func TestTheCheckSaysWhoLosesAccessThroughSourceRanges(t *testing.T) {
	const usual = "metallb-system"
	service := func(name, annotations, spec string) string {
		return "---\n{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: " + name + ", annotations: {" +
			annotations + "}}, spec: {type: LoadBalancer, clusterIP: 10.96.9.9, " + spec + "}, " +
			"status: {loadBalancer: {ingress: [{ip: 192.0.2.7}]}}}\n"
	}
	const ranges = "loadBalancerSourceRanges: [198.51.100.0/24], "
	metalLB := pool(usual) + speaker(usual, manifestLabels, "")
	withNodePort := service("web", "", ranges+"ports: [{port: 80, nodePort: 30080}]")

	for name, c := range map[string]struct {
		more      string
		component preflight.Component
		want      string
	}{
		"a NodePort":     {metalLB + withNodePort, preflight.LoadBalancer, "shop/web (NodePort 30080)"},
		"no MetalLB":     {pool(usual) + withNodePort, preflight.Proxy, "shop/web (NodePort 30080)"},
		"no pools":       {more: withNodePort},
		"only the field": {more: metalLB + service("web", "", ranges+"ports: [{port: 80}]")},
		"no ranges":      {more: metalLB + service("web", "", "ports: [{port: 80, nodePort: 30080}]")},
		"the annotation": {metalLB + service("old", model.SourceRangesAnnotation+": 198.51.100.0/24", "ports: [{port: 80}]"),
			preflight.LoadBalancer, "shop/old (192.0.2.7)"},
		"the other family": {metalLB + service("six", "", "loadBalancerSourceRanges: ['2001:db8::/32'], ports: [{port: 80}]"),
			preflight.LoadBalancer, "shop/six (192.0.2.7)"},
	} {
		var got preflight.Finding
		for _, f := range check(t, kubeadmCluster(t)+c.more).Findings {
			if f.Topic == "source-ranges" {
				got = f
			}
		}
		if _, lost, _ := strings.Cut(got.Text, "lose access to "); lost != c.want || got.Component != c.component {
			t.Errorf("%s: got %+v, want %q for %q", name, got, c.want, c.component)
		}
	}
}
