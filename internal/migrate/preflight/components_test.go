package preflight_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/inspect/report"
	"minato/internal/migrate/preflight"
	"minato/internal/source/kube"
	"minato/test/kit/preflighttest"
)

func TestWhoServesEachJob(t *testing.T) {
	const healthy = "proxy[kube-proxy] dns[CoreDNS] loadbalancer[] ingress[]"
	ready := func(config string) string {
		return strings.Replace(agents(config), "spec: {template:",
			"status: {desiredNumberScheduled: 1, updatedNumberScheduled: 1, numberReady: 1}, spec: {template:", 1)
	}
	switched := []string{"hostNetwork: true", "hostNetwork: true\n      nodeName: " + preflight.StoppedNodeName}
	refused := object("v1", "Event", "kube-system", "e", "reason: FailedCreate, message: violates PodSecurity")
	class := object("networking.k8s.io/v1", "IngressClass", "", "minato", "spec: {controller: minato.io/ingress}")
	ingress := class + object("networking.k8s.io/v1", "Ingress", "shop", "web", "spec: {ingressClassName: minato}")
	proxies := func(kind, status string) string {
		return object("apps/v1", kind, "minato-system", "minato-ingress",
			"status: {"+status+"}, spec: {template: {metadata: "+
				"{labels: {app.kubernetes.io/name: minato-ingress, minato.io/class: minato}}, spec: {containers: "+
				"[{args: [--ingress-service=minato-system/front]}]}}}")
	}
	front := object("v1", "Service", "minato-system", "front", "spec: {selector: {minato.io/class: minato}}")
	serving := proxies("Deployment", "readyReplicas: 1")
	const unreached = "proxy[kube-proxy] dns[CoreDNS] loadbalancer[] ingress[minato-ingress]!"
	// balanced has a Service with an address, its pool and a peer, and no MetalLB.
	_, balanced, _ := strings.Cut(preflighttest.MetalLBManifests, "caBundle: abcd}}}}}")
	const balancers = "components: loadbalancer"
	clusterDNS := func(addr string) string {
		return object("v1", "ConfigMap", "kube-system", "kubelet-config", "data: {kubelet: 'clusterDNS: ["+addr+"]'}") +
			object("v1", "Service", "dns", "other", "spec: {clusterIP: 10.96.0.53}")
	}
	unadvertised := []string{"kind: BGPAdvertisement", "kind: Other"}
	for name, c := range map[string]struct {
		replace           []string
		more, want, words string
	}{
		"before minato": {want: healthy},
		"installed without a pool": {more: ready("components: proxy,loadbalancer") + class + proxies("Deployment", ""),
			want: "proxy[kube-proxy minato-agent] dns[CoreDNS] loadbalancer[] ingress[]"},
		"switched": {replace: switched, more: ready("{components: proxy, api-server: a}"),
			want: "proxy[minato-agent] dns[CoreDNS] loadbalancer[] ingress[]"},
		"uninstalled after a switch": {replace: switched, want: "proxy[]! dns[CoreDNS] loadbalancer[] ingress[]",
			words: "nor an agent is ready on n1"},
		"EKS Auto Mode has a proxy outside of pods": {want: "proxy[] dns[CoreDNS] loadbalancer[] ingress[]",
			replace: append(switched, "labels: {}", "labels: {eks.amazonaws.com/compute-type: auto}")},
		"Pod Security refuses the agents": {more: agents("") + refused, want: healthy + " blocked",
			words: "rejects the pods of DaemonSet kube-system/minato-agent: violates PodSecurity"},
		"a quota refuses the proxies": {want: healthy + " blocked", words: "exceeded quota",
			more: proxies("Deployment", "conditions: [{type: ReplicaFailure, status: 'True', message: exceeded quota}]")},

		"DNS has no server": {replace: []string{"ready: true", "ready: false"}, words: "kube-dns has no ready endpoint",
			want: "proxy[kube-proxy] dns[]! loadbalancer[] ingress[]"},
		"DNS has another address than the kubelets": {more: clusterDNS("10.96.0.10"), words: "queries to 10.96.0.10",
			want: "proxy[kube-proxy] dns[CoreDNS]! loadbalancer[] ingress[]"},
		"the kubelets name a Service": {more: clusterDNS("10.96.0.53"), want: healthy},
		"the kubelets name a cache":   {more: clusterDNS("169.254.20.10"), want: healthy},
		"Cloud DNS needs no pods": {want: "proxy[kube-proxy] dns[] loadbalancer[] ingress[]",
			replace: []string{"ready: true", "ready: false", "kubeletVersion: v1.34.3", "kubeletVersion: v1.34.3-gke.1"}},
		"DNS selects other pods after the switch": {want: "proxy[kube-proxy] dns[]! loadbalancer[] ingress[]",
			replace: []string{"ready: true", "ready: false", "selector: {k8s-app: kube-dns}", "selector: {k8s-app: typo}"},
			more: object("apps/v1", "Deployment", "kube-system", "minato-dns", "status: {readyReplicas: 1}, spec: {template: "+
				"{metadata: {labels: {k8s-app: kube-dns}}, spec: {containers: [{}]}}}"),
			words: "give it the selector k8s-app=kube-dns"},
		"minato answers": {replace: []string{"{a: b}", "{app.kubernetes.io/name: minato-dns}"},
			want: "proxy[kube-proxy] dns[minato-dns] loadbalancer[] ingress[]"},

		"MetalLB": {more: preflighttest.MetalLBManifests + ready(balancers),
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[MetalLB] ingress[]"},
		"ServiceLB": {more: serviceLB("web"), words: "ServiceLB    ok\n",
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[ServiceLB] ingress[]"},
		"ServiceLB does not serve the pools": {more: balanced + agents(balancers) + serviceLB("web"),
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[ServiceLB]! ingress[]", words: "nor an agent announces"},
		"the agents announce": {more: balanced + ready(balancers),
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[minato-agent] ingress[]"},
		"no agent is ready": {more: balanced + agents(balancers), words: "nor an agent announces",
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[]! ingress[]"},
		"no node has a peer": {replace: []string{"kind: BGPPeer", "kind: Other"}, more: balanced + ready(balancers),
			want:  "proxy[kube-proxy] dns[CoreDNS] loadbalancer[minato-agent]! ingress[]",
			words: "no node announces 198.51.100.1 of shop/web: n1: the node has no BGPPeer"},
		"no advertisement": {replace: unadvertised, more: balanced + ready(balancers), words: "no L2Advertisement",
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[minato-agent]! ingress[]"},
		"a node has the address itself": {more: balanced + ready(balancers),
			replace: append(unadvertised, "  nodeInfo:", "  addresses: [{type: ExternalIP, address: 198.51.100.1}]\n  nodeInfo:"),
			want:    "proxy[kube-proxy] dns[CoreDNS] loadbalancer[minato-agent] ingress[]"},
		"Calico advertises": {replace: unadvertised,
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[minato-agent] ingress[]",
			more: balanced + ready(balancers) + object("crd.projectcalico.org/v1", "BGPConfiguration", "", "default",
				"spec: {serviceLoadBalancerIPs: [{cidr: 198.51.100.0/24}]}")},
		"an application without endpoints": {replace: []string{"nodeName: n1}", "conditions: {ready: false}}"},
			more: balanced + ready(balancers), want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[minato-agent] ingress[]"},
		"a pool of one address": {replace: []string{"100.0/24", "100.1/32"}, more: balanced + ready(balancers),
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[minato-agent] ingress[]"},
		"a full pool": {replace: []string{"100.0/24", "100.1/32"}, words: "pool routed is full",
			more: balanced + ready(balancers) + object("v1", "Service", "shop", "new",
				"spec: {type: LoadBalancer, clusterIP: 10.96.0.81}"),
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[minato-agent]! ingress[]"},

		"the Service of the proxies is gone": {more: ingress + serving, want: unreached, words: "front is missing"},
		"it selects other pods": {more: ingress + serving + front, want: unreached, words: "does not select the pods",
			replace: []string{"selector: {minato.io/class: minato}", "selector: {a: b}"}},
		"it selects the agents": {more: ingress + serving + front, want: strings.TrimSuffix(unreached, "!"),
			replace: []string{"selector: {minato.io/class: minato}", "selector: {app.kubernetes.io/name: minato-agent}"}},
		"nobody needs it": {more: class + serving, want: healthy},
		"the IngressClass is gone": {more: strings.TrimPrefix(ingress, class) + serving + front, want: unreached,
			words: "IngressClass minato is missing"},
		"Ingress pods": {more: ingress + serving + front,
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[] ingress[minato-ingress]"},
		"no Ingress pod is ready": {more: ingress + proxies("Deployment", ""), words: "class minato has Ingresses",
			want: "proxy[kube-proxy] dns[CoreDNS] loadbalancer[] ingress[]!"},
		"the Ingresses of another program": {replace: []string{"minato.io/ingress", "example.com/other"}, more: ingress,
			want: healthy},
	} {
		r := check(t, strings.NewReplacer(c.replace...).Replace(kubeadmCluster(t)+c.more))
		var got []string
		for _, j := range r.Components {
			got = append(got, fmt.Sprintf("%s%v%s", j.Name, j.ServedBy, strings.Repeat("!", len(j.Outages))))
		}
		failing := strings.Contains(c.want, "!")
		if len(r.Blocked) > 0 && !failing {
			got = append(got, "blocked")
		}
		var text strings.Builder
		if err := r.WriteText(&text); err != nil || strings.Join(got, " ") != c.want ||
			!strings.Contains(text.String(), c.words) || failing && len(r.Blocked) == 0 {
			t.Errorf("%s: got %q, want %q and the words %q:\n%s", name, got, c.want, c.words, &text)
		}
	}
}

func TestTheCheckNamesTheValuesThatAreNeeded(t *testing.T) {
	networking := []string{"    dns: {}", "    networking: {dnsDomain: corp.test, podSubnet: 10.1.0.0/16}"}
	noKubeProxy := append(networking, "name: kube-proxy", "name: gone")
	dns := object("apps/v1", "Deployment", "kube-system", "minato-dns", "spec: {template: {spec: {containers: [{}]}}}")
	for want, manifests := range map[string]string{
		"set clusterDomain=corp.test":                 strings.NewReplacer(networking...).Replace(kubeadmCluster(t)) + dns,
		"set agent.config.api-server":                 strings.NewReplacer(noKubeProxy...).Replace(kubeadmCluster(t)) + agents(""),
		"set agent.config.cluster-cidr={10.1.0.0/16}": strings.NewReplacer(noKubeProxy...).Replace(kubeadmCluster(t)) + agents(""),
		"set kubeProxy.enabled=false": kubeadmCluster(t) + "\n---\n{apiVersion: v1, kind: Service, metadata: " +
			"{namespace: kube-system, name: stack, labels: {jobLabel: kube-proxy}}}",
	} {
		if got := fmt.Sprint(check(t, manifests).Findings); !strings.Contains(got, want) {
			t.Errorf("no finding says %q: %s", want, got)
		}
	}
}

func TestAnAccountThatReadsTooLittleReportsNoOutage(t *testing.T) {
	for _, restricted := range []bool{false, true} {
		api, custom := preflighttest.NewFakeClients(t, strings.Replace(kubeadmCluster(t), "ready: true", "ready: false", 1))
		api.PrependReactor("list", "ingresses", func(a clienttesting.Action) (bool, runtime.Object, error) {
			return restricted, nil, apierrors.NewForbidden(a.GetResource().GroupResource(), "", errors.New("no right"))
		})
		o, err := preflight.ReadOverview(t.Context(), kube.WithDynamicClient(api, custom))
		if outages := o.Component(report.ComponentDNS).Outages; apierrors.IsForbidden(err) != restricted ||
			len(outages) > 0 == restricted {
			t.Errorf("restricted: %t; got the outages %v, and the error %v", restricted, outages, err)
		}
	}
}

func TestLoadBalancersWithoutAPoolAreAWarning(t *testing.T) {
	pending := object("v1", "Service", "shop", "new", "spec: {type: LoadBalancer}")
	balancers, cloud := agents("components: loadbalancer"), object("v1", "Node", "", "n2", "spec: {providerID: 'aws:a'}")
	for more, want := range map[string]bool{
		pending: false, balancers: false, balancers + pending: true,
		balancers + pending + preflighttest.MetalLBManifests: false, balancers + pending + cloud: false,
	} {
		o, err := preflight.ReadOverview(t.Context(),
			kube.WithDynamicClient(preflighttest.NewFakeClients(t, kubeadmCluster(t)+more)))
		if err != nil || strings.Contains(fmt.Sprint(o.Warnings), "no address: shop/new") != want {
			t.Errorf("got the warnings %v and the error %v for%s", o.Warnings, err, more)
		}
	}
}
