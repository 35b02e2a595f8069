package preflight_test

import (
	"slices"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/migrate/preflight"
	"minato/test/kit/preflighttest"
)

func runningPod(namespace, label, node string) string {
	return "---\n{apiVersion: v1, kind: Pod, metadata: {namespace: " + namespace + ", name: a, labels: {" + label +
		"}}, spec: {nodeName: " + node + "}, status: {phase: Running}}\n"
}

func TestWhatTheCheckSaysAboutATakeOver(t *testing.T) {
	const front, open = "spec: {type: ClusterIP,", "  loadBalancerSourceRanges: [192.0.2.0/24]\n"
	const publish, noFlags = ", --publish-service=$(POD_NAMESPACE)/controller", "take-over-flag: []"
	apart := runningPod("edge", "app: nginx", "a") + runningPod("minato-system", "minato.io/class: nginx", "b")
	sharing := "---\n{apiVersion: v1, kind: Service, metadata: {namespace: dns, name: a}, " +
		"status: {loadBalancer: {ingress: [{ip: 198.51.100.1}]}}}\n"
	ingress := func(class string) string {
		return object("networking.k8s.io/v1", "Ingress", "shop", "more", "spec: {"+class+"}")
	}
	for name, c := range map[string]struct {
		replace []string
		more    string
		refused string // a resource, outside of the namespaces of minato
		want    string
	}{
		"nothing special": {},
		"a closed Ingress": {replace: []string{"a: b", `nginx.ingress.kubernetes.io/enable-modsecurity: "true"`},
			want: "blocks closed"},
		"a second class of ingress-nginx": {more: ingress("ingressClassName: alias") + object("networking.k8s.io/v1",
			"IngressClass", `""`, "alias", "spec: {controller: k8s.io/ingress-nginx}"), want: "blocks classes"},
		"the class of another installation": {replace: []string{"class: nginx, take", "class: [nginx, inner], take"},
			more: ingress("ingressClassName: inner"), want: "blocks classes"},
		"Ingresses without a class": {replace: []string{publish, publish + ", --watch-ingress-without-class"},
			more: ingress(""), want: "blocks classes"},
		"an IngressClass that does not exist": {want: "blocks classes",
			replace: []string{"{name: nginx},\n  spec: {controller: k8s.io/ingress-nginx}", "{name: a}"}},
		"pods for one namespace": {replace: []string{noFlags, "take-over-flag: [--watch-namespace=a]"},
			want: "blocks classes"},
		"unreadable ConfigMaps": {refused: "configmaps", want: "blocks unread"},
		"an unreadable Secret": {refused: "secrets", want: "note not-checked",
			replace: []string{"a: b", "nginx.ingress.kubernetes.io/auth-tls-secret: shop/ca"}},
		"a port of tcp-services": {replace: []string{"tcp-22", "udp-22"}, want: "blocks ports"},
		"a headless Service":     {replace: []string{open, "  clusterIP: None\n"}, want: "blocks ports, blocks ports"},
		"the host's network":     {replace: []string{"hostNetwork: false", "hostNetwork: true"}, want: "blocks host-ports"},
		"host ports":             {replace: []string{"containerPort: 80}", "containerPort: 80, hostPort: 80}"}, want: "blocks host-ports"},
		"Flux":                   {replace: []string{"team: edge", "helm.toolkit.fluxcd.io/name: a"}, want: "differs gitops"},
		"a balancer with pods as targets": {want: "blocks pod-targets", replace: []string{"annotations: {}",
			"annotations: {service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: ip}"}},

		"a status with nodes":           {replace: []string{publish, ""}, want: "blocks status"},
		"and a fixed one":               {replace: []string{publish, "", noFlags, "take-over-flag: [--publish-status-address=a.test]"}},
		"the status of another Service": {replace: []string{publish, publish + "-2"}, want: "blocks status"},

		"Local on other nodes":            {more: apart, want: "differs nodes"},
		"Cluster on other nodes":          {replace: []string{"Policy: Local", "Policy: Cluster"}, more: apart + sharing},
		"a Local NodePort on other nodes": {replace: []string{"LoadBalancer\n", "NodePort\n"}, more: apart, want: "blocks nodes"},
		"Local on a node that balancers leave out": {want: "blocks nodes", more: apart + object("v1", "Node", `""`, "a", "spec: {}") +
			"---\n{apiVersion: v1, kind: Node, metadata: {name: b, labels: {node.kubernetes.io/exclude-from-external-load-balancers: ''}}}\n"},
		"a shared address with Local": {more: sharing, want: "blocks shared-address"},

		"an open Service of minato": {replace: []string{front, "spec: {type: LoadBalancer,"}, want: "blocks exposure"},
		"with wider ranges": {want: "blocks exposure",
			replace: []string{front, "spec: {type: LoadBalancer, loadBalancerSourceRanges: [192.0.0.0/16],"}},
		"with narrower ranges": {replace: []string{front, "spec: {type: LoadBalancer, loadBalancerSourceRanges: [192.0.2.0/25],"}},
		"both are open":        {replace: []string{front, "spec: {type: LoadBalancer,", open, ""}},
		"an internal balancer": {want: "blocks exposure", replace: []string{front, "spec: {type: LoadBalancer,", open, "",
			"annotations: {}", "annotations: {networking.gke.io/load-balancer-type: Internal}"}},

		"another ConfigMap": {replace: []string{"configmap: edge/controller", "configmap: a/b"}, want: "note no-controller"},
		"a tenant's pods":   {replace: []string{"minato-system", "tenant"}},
	} {
		t.Run(name, func(t *testing.T) {
			api, _ := preflighttest.NewFakeClients(t,
				kubeadmCluster(t)+strings.NewReplacer(c.replace...).Replace(preflighttest.TakeOverManifests)+c.more)
			api.PrependReactor("*", c.refused, func(a clienttesting.Action) (bool, runtime.Object, error) {
				return !strings.HasSuffix(a.GetNamespace(), "-system"), nil,
					apierrors.NewForbidden(a.GetResource().GroupResource(), "", nil)
			})
			cluster, err := preflight.Read(t.Context(), api)
			if err != nil {
				t.Fatal(err)
			}
			report := preflight.Check(cluster)
			var got []string
			for _, f := range report.Findings {
				if f.Class == "nginx" {
					got = append(got, string(f.Level)+" "+f.Topic)
				}
			}
			if strings.Join(got, ", ") != c.want {
				t.Errorf("got %v, want %s: %v", got, c.want, report.Findings)
			}
			movable := !strings.HasPrefix(c.want, "blocks") && !slices.Contains([]string{"another ConfigMap", "a tenant's pods"}, name)
			if strings.HasSuffix(report.NextCommand, ",ingress") != movable {
				t.Errorf("the next command is %s", report.NextCommand)
			}
		})
	}
}
