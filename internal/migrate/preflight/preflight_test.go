package preflight_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	clienttesting "k8s.io/client-go/testing"

	"minato/internal/migrate/preflight"
	"minato/internal/source/kube"
	"minato/test/kit/preflighttest"
)

func kubeadmCluster(t *testing.T) string {
	text, err := os.ReadFile("testdata/kubeadm.yaml")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func check(t *testing.T, manifests string) preflight.Report { return checkWith(t, manifests, nil) }

// checkWith has an API that answers a new pod with an error, unless its namespace is minato-system.
func checkWith(t *testing.T, manifests string, refusal error) preflight.Report {
	api, custom := preflighttest.NewFakeClients(t, manifests)
	api.PrependReactor("create", "pods", func(a clienttesting.Action) (bool, runtime.Object, error) {
		return a.GetNamespace() != "minato-system", nil, refusal
	})
	cluster, err := preflight.Read(t.Context(), kube.WithDynamicClient(api, custom))
	if err != nil {
		t.Fatal(err)
	}
	for _, a := range slices.Concat(api.Actions(), custom.Actions()) {
		created, _ := a.(clienttesting.CreateActionImpl)
		if a.GetVerb() != "get" && a.GetVerb() != "list" && len(created.CreateOptions.DryRun) == 0 {
			t.Errorf("the check writes: %v", a)
		}
	}
	return preflight.Check(cluster)
}

func object(version, kind, namespace, name, rest string) string {
	return fmt.Sprintf("\n---\n{apiVersion: %s, kind: %s, metadata: {namespace: %q, name: %s}, %s}\n",
		version, kind, namespace, name, rest)
}

func daemon(name, container string) string {
	return object("apps/v1", "DaemonSet", "net", name,
		"status: {currentNumberScheduled: 1}, spec: {template: {metadata: {labels: {app: metallb}}, "+
			"spec: {hostNetwork: true, containers: [{name: "+container+"}]}}}") +
		object("v1", "Pod", "net", name, admitted)
}

const admitted = "spec: {hostNetwork: true}"

// ofTenant has the objects as a tenant can make them: Pod Security only warns about a template with hostNetwork.
func ofTenant(objects string) string {
	return strings.ReplaceAll(objects, admitted, "spec: {}")
}

func serviceLB(service string) string {
	return object("apps/v1", "DaemonSet", "kube-system", "svclb-"+service,
		"spec: {template: {spec: {containers: [{ports: [{hostPort: 80}]}]}}}")
}

func cilium(mode string) string {
	return daemon("cilium", "cilium-agent") +
		object("v1", "ConfigMap", "net", "cilium-config", `data: {kube-proxy-replacement: "`+mode+`"}`)
}

func policy(namespace, name, spec string) string {
	return object("networking.k8s.io/v1", "NetworkPolicy", namespace, name, "spec: {"+spec+"}")
}

func egressTo(labels string) string {
	return policy("shop", "dns", "egress: [{to: [{namespaceSelector: {}, podSelector: {matchLabels: {"+labels+"}}}]}]")
}

// minatoPod returns a pod of one of minato's workloads, whose container has a state.
func minatoPod(workload, state string) string {
	return "\n---\n{apiVersion: v1, kind: Pod, metadata: {namespace: kube-system, name: " + workload + "-1, labels: " +
		"{app.kubernetes.io/name: " + workload + "}}, status: {containerStatuses: [{name: main, state: {" + state + "}}]}}"
}

func TestFindings(t *testing.T) {
	const noDaemonSet, config = "{name: kube-proxy, command", "mode: nftables"
	const finalized = "\n---\n{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: web, " +
		"finalizers: [service.kubernetes.io/load-balancer-cleanup]}}"
	const noImage = "waiting: {reason: ErrImagePull, message: refused}"
	cloudNode := func(id string) string {
		return object("v1", "Node", "", "n2", "spec: {providerID: '"+id+"'}, "+
			"status: {conditions: [{type: Ready, status: 'True'}]}")
	}
	kubeVIP := func(spec string) string {
		return "\n---\n{apiVersion: v1, kind: Service, metadata: {namespace: shop, name: web, annotations: " +
			"{kube-vip.io/loadbalancerIPs: 192.0.2.8, metallb.io/unknown: x}}, spec: {type: LoadBalancer, " + spec + "}}"
	}
	servingDNS := object("apps/v1", "Deployment", "kube-system", "minato-dns",
		"spec: {replicas: 2, template: {metadata: {labels: {k8s-app: kube-dns}}, spec: {containers: [{}]}}}")
	const fromFlux = "helm.sh/chart: coredns-1.46.2, helm.toolkit.fluxcd.io/name: dns, " +
		"helm.toolkit.fluxcd.io/namespace: flux"
	chart := []string{"ports: [{port: 53", "ports: [{port: 53}, {port: 53",
		"system, labels: {k8s-app: kube-dns", "system, labels: {" + fromFlux,
		"kube-dns, namespace: kube-system", "kube-dns, namespace: kube-system, labels: {" + fromFlux + "}",
		"selector: {k8s-app: kube-dns", "selector: {vendor: coredns, k8s-app: kube-dns"}
	hosts := func(file, pod string) []string {
		return []string{"loop", "hosts " + file, "[{name: coredns}], volumes: [", "[{name: coredns, volumeMounts: " +
			"[{name: config, mountPath: /etc/coredns}, {name: node, mountPath: /node/}]}], " + pod +
			"volumes: [{name: node, hostPath: {path: /etc}}, "}
	}
	for name, c := range map[string]struct {
		replace []string
		more    string
		want    string // level, component and topic of each finding that is no note
		words   string
	}{
		"plain": {words: "cluster-cidr: 10.244.0.0/16"},

		"Cilium's proxy":  {more: cilium("true"), want: "blocks proxy other-proxy", words: "Cilium"},
		"an older Cilium": {more: cilium("strict"), want: "blocks proxy other-proxy"},
		"Cilium beside it": {more: cilium("false"), want: "differs proxy cilium, differs proxy cilium-invalid",
			words: "conntrack-tcp-be-liberal=true"},
		"Calico": {more: daemon("calico", "calico-node, image: 'calico/node:v3.31.2'")},
		"Calico that follows kube-proxy": {more: daemon("calico", "calico-node, image: 'calico/node:v3.32.0'"),
			want: "differs proxy calico-nftables"},
		"the same beside iptables": {more: daemon("calico", "calico-node"), replace: []string{config, "mode: iptables"}},
		"Calico with a fixed mode": {more: daemon("calico", "calico-node") +
			object("crd.projectcalico.org/v1", "FelixConfiguration", "", "default", "spec: {nftablesMode: Enabled}")},
		"Calico's eBPF by Felix": {want: "blocks proxy other-proxy", more: daemon("calico", "calico-node") +
			object("crd.projectcalico.org/v1", "FelixConfiguration", "", "default", "spec: {bpfEnabled: true}")},
		"Calico's eBPF by the operator": {want: "blocks proxy other-proxy", more: daemon("calico", "calico-node") +
			object("operator.tigera.io/v1", "Installation", "", "default", "spec: {calicoNetwork: {linuxDataplane: BPF}}")},
		"Calico's eBPF by a variable": {want: "blocks proxy other-proxy",
			more: daemon("calico", `calico-node, env: [{name: FELIX_BPFENABLED, value: "true"}]`)},
		"kube-router's proxy":   {more: daemon("router", "kube-router"), want: "blocks proxy other-proxy"},
		"kube-router's routing": {more: daemon("router", "kube-router, args: [--run-service-proxy=false]")},

		"iptables": {replace: []string{config, `mode: ""`}, words: "mode iptables"},
		"IPVS": {replace: []string{config, "mode: ipvs\n    ipvs: {scheduler: lc}"}, want: "differs proxy ipvs",
			words: "scheduler lc"},
		"metrics": {replace: []string{config, config + "\n    metricsBindAddress: 0.0.0.0:9249"},
			want: "differs proxy metrics"},
		"another health port": {replace: []string{config, config + "\n    healthzBindAddress: '[::]:9000'"},
			want: "blocks proxy health-port"},
		"a setting that minato lacks": {want: "differs proxy settings", words: "featureGates.Later",
			replace: []string{config, config + "\n    featureGates: {Later: true}"}},
		"a wrong range": {want: "differs proxy settings", words: "clusterCIDR: \"10.244/16\"",
			replace: []string{"10.244.0.0/16\n    mode", "10.244/16\n    mode"}},
		"broken settings": {replace: []string{config, "mode: ["}, want: "differs proxy settings", words: "not checked"},
		"flags in a shell": {want: "differs proxy settings",
			words: "cluster-cidr: 10.0.0.0/8; masquerade-all: true; nodeport-addresses: primary",
			replace: []string{"kube-proxy, --config=/var/lib/kube-proxy/config.conf",
				"sh, -c, 'exec kube-proxy --proxy-mode nftables --cluster-cidr=10.0.0.0/8 --masquerade-all'"}},

		"k3s": {replace: []string{"v1.34.3", "v1.34.3+k3s1", noDaemonSet, "{name: x, command"},
			want: "blocks proxy no-daemonset, differs dns managed", words: "`disable-kube-proxy: true` in /etc/rancher/k3s"},
		"k3s without kube-proxy": {want: "differs dns managed", replace: []string{"v1.34.3", "v1.34.3+k3s1", noDaemonSet,
			"{name: x, command", "annotations: {}",
			`annotations: {k3s.io/node-args: '["server","--disable-kube-proxy","true","--disable","servicelb"]'}`}},
		"RKE2": {want: "blocks proxy no-daemonset, blocks dns corefile, blocks dns service, differs proxy localhost",
			words: "/etc/rancher/rke2/config.yaml",
			replace: []string{"v1.34.3", "v1.34.3+rke2r1", noDaemonSet, "{name: x, command", "name: coredns",
				"name: rke2-coredns", "selector: {k8s-app: kube-dns", "selector: {vendor: coredns, k8s-app: kube-dns"},
			more: "\n---\n{apiVersion: v1, kind: Pod, spec: {nodeName: n1, containers: [{name: kube-proxy}]}, " +
				"status: {conditions: [{type: Ready, status: 'True'}]}, metadata: " +
				"{name: kube-proxy-n1, namespace: kube-system, annotations: {kubernetes.io/config.mirror: x}}}"},
		"the Corefile of RKE2": {want: "blocks dns corefile, blocks dns corefile", words: "etcd",
			replace: []string{"name: coredns", "name: rke2-coredns-rke2-coredns", "      loop", "      etcd"}},
		"Talos": {replace: []string{"Debian", "Talos (v1.9.0)"}, want: "differs proxy managed, differs dns managed",
			words: "{cluster: {proxy: {disabled: true}}}"},
		"AKS": {want: "blocks proxy managed, blocks dns managed", words: "az aks update", replace: []string{
			"system, labels: {", "system, labels: {addonmanager.kubernetes.io/mode: Reconcile, ",
			"labels: {}", "labels: {kubernetes.azure.com/cluster: x}"}},
		"Kubespray": {want: "differs proxy managed, differs dns managed", words: "Kubespray",
			replace: []string{"system, labels: {", "system, labels: {addonmanager.kubernetes.io/mode: Reconcile, "}},
		"v1beta3": {replace: []string{"v1beta4", "v1beta3"}, want: "differs proxy kubeadm, differs dns kubeadm",
			words: "CoreDNS stays stopped"},

		"an old kernel": {replace: []string{"6.1.0-28-amd64", "5.4.0-200-generic"}, want: "blocks proxy kernel"},
		"a dead node":   {replace: []string{`"True"`, "Unknown"}, want: "blocks proxy not-ready"},
		"Windows": {want: "differs proxy other-nodes",
			more: object("v1", "Node", "", "w", "status: {nodeInfo: {operatingSystem: windows, kernelVersion: 4.0.1}}")},

		"a plugin": {replace: []string{"loop", "etcd"}, want: "blocks dns corefile", words: "line 6"},
		"a password in the Corefile": {replace: []string{"loop", "forward a.test 192.0.2.2 https://u:hush@192.0.2.1"},
			want: "blocks dns corefile, blocks dns corefile", words: "https://***@192.0.2.1 has no effect"},
		"a plugin's block":  {replace: []string{"loop", "etcd {\n    }"}, want: "blocks dns corefile", words: "its block"},
		"a broken Corefile": {replace: []string{"loop", "forward"}, want: "blocks dns corefile", words: "cannot use"},
		"a Corefile in Latin-1": {replace: []string{"data:\n  Corefile: |", // ". {\n etcd # \xfc\n}"
			"binaryData: {Corefile: LiB7CiBldGNkICMg/Ap9}\nunused:\n  text: |"}, words: "etcd",
			want: "blocks dns corefile, differs dns corefile"},
		"pods verified": {replace: []string{"insecure", "verified"}, want: "blocks dns corefile",
			words: "dns.watchPods=true"},
		"pods verified, and watched": {replace: []string{"insecure", "verified"},
			more: strings.Replace(servingDNS, "[{}]", "[{args: [--dns-watch-pods, --claim-queries]}]", 1)},
		"autopath":    {replace: []string{"loop", "autopath @kubernetes"}, want: "differs dns corefile", words: "ndots: 2"},
		"a zone file": {replace: []string{"loop", "file db corp.test"}, want: "blocks dns corefile", words: "`corp.test`"},

		"hosts without a file":   {replace: hosts("", "")},
		"hosts with hostAliases": {replace: hosts("", "hostAliases: [{ip: 192.0.2.1}], "), want: "blocks dns corefile"},
		"hosts with a dummy":     {replace: hosts("dummy.hosts corp.test", ""), want: "differs dns corefile"},
		"hosts with no such key": {replace: hosts("/etc/coredns/more", ""), want: "differs dns corefile"},
		"hosts beside a volume":  {replace: hosts("/nodes", ""), want: "differs dns corefile"},
		"hosts in a volume":      {replace: hosts("node/hosts", ""), want: "blocks dns corefile"},
		"hosts in a renamed key": {want: "blocks dns corefile", replace: append(hosts("/etc/coredns/more", ""),
			"configMap: {name: coredns}", "configMap: {name: coredns, items: [{key: a, path: more}]}")},

		"CoreDNS's chart": {replace: chart, want: "differs dns chart", words: "flux suspend helmrelease dns -n flux"},
		"CoreDNS's chart without TCP": {replace: chart[2:], want: "differs dns chart, differs dns service",
			words: "and with use_tcp"},
		"an old chart of CoreDNS": {want: "blocks dns chart", words: "before 1.31",
			replace: []string{chart[2], "system, labels: {helm.sh/chart: coredns-1.30.0_5e1f"}},
		"a policy with the chart's port name": {want: "blocks dns policy", words: "shop/dns",
			replace: []string{"[{name: coredns}]", "[{name: coredns, ports: [{name: udp-53, containerPort: 53}]}]"},
			more:    policy("shop", "dns", "egress: [{ports: [{port: udp-53}]}]")},
		"CoreDNS's chart after the switch": {replace: append(chart[:6:6], "replicas: 2", "replicas: 0"), more: servingDNS,
			words: "configmap/coredns service/kube-dns helm.sh/resource-policy=keep"},
		"CoreDNS's chart beside another CoreDNS": {replace: chart, want: "blocks dns service, differs dns chart",
			more: strings.NewReplacer("minato-dns", "other", "replicas: 2", "replicas: 0").Replace(servingDNS)},

		"another domain":     {replace: []string{"cluster.local", "example.internal"}},
		"two domains":        {replace: []string{"kubernetes cluster.local", "kubernetes k8s.corp.test cluster.local"}},
		"another port":       {replace: []string{"targetPort: 53", "targetPort: 1053"}, want: "blocks dns service"},
		"NodeLocal DNSCache": {more: daemon("node-local-dns", "node-cache"), words: "NodeLocal DNSCache stays"},
		"a plugin after the switch": {replace: []string{"loop", "etcd", "replicas: 2", "replicas: 0"}, more: servingDNS,
			want: "differs dns corefile"},
		"a plugin while CoreDNS answers too": {replace: []string{"loop", "etcd"}, more: servingDNS,
			want: "blocks dns corefile", words: "--force"},
		"CoreDNS with other labels": {want: "blocks dns service, differs dns service", words: "lacks the label",
			replace: []string{"k8s-app: kube-dns", "k8s-app: coredns"}},
		"an autoscaler": {want: "differs dns autoscaler", more: object("apps/v1", "Deployment", "kube-system", "scaler",
			"spec: {template: {spec: {containers: [{args: [--target, deployment/coredns]}]}}}")},
		"a budget": {want: "differs dns budget", more: object("policy/v1", "PodDisruptionBudget", "kube-system", "dns",
			"spec: {selector: {matchLabels: {k8s-app: kube-dns}}}")},

		"egress to kube-dns":     {more: egressTo("k8s-app: kube-dns")},
		"egress to CoreDNS only": {more: egressTo("vendor: coredns"), want: "blocks dns policy", words: "shop/dns"},
		"kube-system is closed": {want: "blocks dns policy", words: "from reaching the API",
			more: policy("kube-system", "deny", "policyTypes: [Egress]") + policy("kube-system", "dns",
				"podSelector: {matchLabels: {k8s-app: kube-dns}}, policyTypes: [Egress], egress: [{}]")},
		"ingress to CoreDNS only": {want: "blocks dns policy", words: "kube-system/dns",
			more: policy("kube-system", "deny", "policyTypes: [Ingress]") + policy("kube-system", "dns",
				"podSelector: {matchLabels: {vendor: coredns}}, policyTypes: [Ingress], ingress: [{}]")},
		"ingress from a controller": {want: "differs ingress policy",
			more: object("networking.k8s.io/v1", "Ingress", "shop", "web", "spec: {}") +
				policy("shop", "web", "ingress: [{from: [{namespaceSelector: {matchLabels: {name: nginx}}}]}]")},

		"MetalLB":         {more: speaker("metallb-system", manifestLabels, ""), words: "--switch loadbalancer"},
		"MetalLB's chart": {more: speaker("metallb-system", chartLabels, ""), words: "`helm uninstall` deletes the pools"},
		"MetalLB elsewhere": {more: speaker("net", chartLabels, ""), want: "differs loadbalancer metallb",
			words: "agent.config.pool-namespace=net"},
		"a tenant's speaker":    {more: ofTenant(speaker("shop", "app: other", "--lb-class=x"))},
		"MetalLB as configured": {more: speaker("net", chartLabels, "") + pool("net") + agents("pool-namespace: net")},
		"MetalLB with another name": {more: speaker("metallb-system", "app.kubernetes.io/name: lb", ""),
			want: "blocks loadbalancer metallb", words: "label app=metallb"},
		"MetalLB with a class": {more: speaker("metallb-system", chartLabels, "--lb-class=lan"),
			want: "differs loadbalancer metallb", words: "agent.config.load-balancer-class=lan"},
		"a stale finalizer":      {more: finalized, want: "differs loadbalancer finalizer", words: "shop/web"},
		"a finalizer in a cloud": {more: finalized + cloudNode("aws:///eu/i-1")},
		"a finalizer from k3s":   {more: finalized + cloudNode("k3s://n2"), want: "differs loadbalancer finalizer"},
		"ServiceLB": {more: finalized + cloudNode("k3s://n2") + serviceLB("web"),
			want: "differs loadbalancer other-balancer"},
		"kube-vip":                  {more: daemon("vip", "kube-vip"), want: "differs loadbalancer other-balancer"},
		"kube-vip only for the API": {more: daemon("vip", "kube-vip, env: [{name: svc_enable, value: 'false'}]")},
		"an address for kube-vip": {more: kubeVIP(""), want: "differs loadbalancer annotations",
			words: "shop/web: minato does not read annotation kube-vip.io/loadbalancerIPs"},
		"an address for kube-vip's class": {more: kubeVIP("loadBalancerClass: kube-vip.io/kube-vip-class")},
		"pools elsewhere": {more: object("metallb.io/v1beta1", "IPAddressPool", "net", "lan", "spec: {}"),
			want: "differs loadbalancer pools"},
		"a tenant's DaemonSet with minato's label": {words: "Next: install minato",
			more: object("apps/v1", "DaemonSet", "shop", "minato-agent", "spec: {template: {spec: {hostNetwork: true, "+
				"containers: [{}]}, metadata: {labels: {app.kubernetes.io/name: minato-agent}}}}")},
		"an image that cannot be pulled": {want: "blocks proxy pods, blocks dns pods",
			words: "pod kube-system/minato-agent-1 cannot start: container main waits (ErrImagePull): refused",
			more:  agents("") + minatoPod("minato-agent", noImage) + minatoPod("minato-dns", noImage)},
		"a pod that crashes": {want: "blocks ingress pods", words: "exit code 1: Error",
			more: agents("") + minatoPod("minato-ingress", "terminated: {reason: Error, exitCode: 1}")},
		"an evicted pod": {more: agents("") + strings.Replace(minatoPod("minato-ingress", "terminated: {exitCode: 137}"),
			"status: {", "status: {phase: Failed, ", 1)},
		"a pod that starts": {more: agents("") + minatoPod("minato-agent", "waiting: {reason: ContainerCreating}")},
		"an interrupted switch without the image": {want: "blocks dns pods, differs dns unfinished",
			words: "Next: fix what blocks it, then run minato migrate cluster --switch dns",
			more: minatoPod("minato-dns", noImage) +
				object("v1", "ConfigMap", "kube-system", preflight.JournalName, `data: {dns: '{"direction": "switch"}'}`)},
		"an interrupted switch whose next component is blocked": {want: "blocks dns pods, differs proxy unfinished",
			words: "Next: fix what blocks it, then run minato migrate cluster --switch proxy,dns",
			more: minatoPod("minato-dns", noImage) + object("v1", "ConfigMap", "kube-system", preflight.JournalName,
				`data: {proxy: '{"direction": "switch", "components": ["proxy", "dns"]}'}`)},
		"an interrupted revert without the image": {want: "blocks dns pods, differs dns unfinished",
			words: "Next: minato migrate cluster --revert dns", more: minatoPod("minato-dns", noImage) +
				object("v1", "ConfigMap", "kube-system", preflight.JournalName, `data: {dns: '{"direction": "revert"}'}`)},
		"an interrupted move": {want: "differs dns unfinished", words: "Next: minato migrate cluster --revert dns",
			more: object("v1", "ConfigMap", "kube-system", preflight.JournalName, `data: {dns: '{"direction": "revert"}'}`)},
	} {
		r := check(t, strings.NewReplacer(c.replace...).Replace(kubeadmCluster(t))+c.more)
		var got []string
		for _, f := range r.Findings {
			if f.Level != preflight.Note {
				got = append(got, fmt.Sprint(f.Level, " ", f.Component, " ", f.Topic))
			}
		}
		var text strings.Builder
		if err := r.WriteText(&text); err != nil || strings.Join(got, ", ") != c.want ||
			!strings.Contains(text.String(), c.words) || (len(r.Blocked) > 0) != strings.Contains(c.want, "blocks") {
			t.Errorf("%s: got %q, want %q and the words %q:\n%s", name, got, c.want, c.words, &text)
		}
	}
}

func TestText(t *testing.T) {
	var got strings.Builder
	if err := check(t, kubeadmCluster(t)+cilium("true")).WriteText(&got); err != nil {
		t.Fatal(err)
	}
	want := `kubeadm v1.34.3, 1 node

COMPONENT   PROGRAM      OBJECT                             STATE
proxy       kube-proxy   DaemonSet kube-system/kube-proxy   1 of 1 ready, mode nftables
proxy       Cilium       DaemonSet net/cilium               0 of 0 ready
dns         CoreDNS      Deployment kube-system/coredns     2 of 2 ready

COMPONENT      SERVED BY            STATE
proxy          Cilium, kube-proxy   ok
dns            CoreDNS              ok
loadbalancer   -                    ok; not needed
ingress        -                    ok; not needed

blocks   proxy: Cilium forwards Services itself (kube-proxy-replacement: true)
         -> keep it, and install minato without the component proxy
note `
	const end = "\nBlocked: proxy.\nNext: install minato with the steps of this report\n\n## Steps."
	if !strings.HasPrefix(got.String(), want) || !strings.Contains(got.String(), end) ||
		!strings.HasSuffix(got.String(), "\nhelm uninstall minato -n minato-system\n") {
		t.Error(cmp.Diff(want+end, got.String()))
	}
}

func TestEachPodIsReadOnceWithAgentsInSeveralNamespaces(t *testing.T) {
	manifests := kubeadmCluster(t) + minatoPod("minato-agent", "running: {}")
	for _, namespace := range []string{"edge", "kube-system"} {
		manifests += object("v1", "Pod", namespace, "on-the-host", admitted)
		manifests += object("apps/v1", "DaemonSet", namespace, "minato-agent",
			"status: {currentNumberScheduled: 1}, spec: {template: {metadata: {labels: "+
				"{app.kubernetes.io/name: minato-agent}}, spec: {hostNetwork: true, containers: [{name: agent}]}}}")
	}

	cluster, err := preflight.Read(t.Context(), kube.WithDynamicClient(preflighttest.NewFakeClients(t, manifests)))
	if err != nil {
		t.Fatal(err)
	}
	if len(cluster.MinatoPods) != 1 {
		t.Errorf("%d pods were read, want 1", len(cluster.MinatoPods))
	}
}

func TestMissingRightsAreReported(t *testing.T) {
	for resource, essential := range map[string]bool{"networkpolicies": false, "configmaps": false, "daemonsets": true} {
		api, _ := preflighttest.NewFakeClients(t, kubeadmCluster(t))
		api.PrependReactor("*", resource, func(a clienttesting.Action) (bool, runtime.Object, error) {
			return true, nil, apierrors.NewForbidden(a.GetResource().GroupResource(), "", errors.New("no right"))
		})
		cluster, err := preflight.Read(t.Context(), api)
		if (err != nil) != essential {
			t.Fatalf("without %s: %v", resource, err)
		}
		if !essential && !slices.ContainsFunc(preflight.Check(cluster).Findings,
			func(f preflight.Finding) bool { return f.Topic == "unread" && strings.Contains(f.Text, resource) }) {
			t.Errorf("the report does not say that it lacks %s", resource)
		}
	}
}
