package preflight_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"sigs.k8s.io/yaml"

	"minato/internal/migrate/preflight"
	"minato/internal/sys/version"
)

// variant is a cluster of another distribution: testdata/kubeadm.yaml with replacements, and more objects.
type variant struct {
	replace []string
	more    string
}

func (v variant) with(more string, replace ...string) variant {
	return variant{slices.Concat(replace, v.replace), v.more + more}
}

func (v variant) text(t *testing.T) string {
	return strings.NewReplacer(append(slices.Clone(v.replace), "kubeadm-config", "unused")...).Replace(kubeadmCluster(t)) +
		object("v1", "Namespace", "", "default", "") +
		object("v1", "Service", "default", "kubernetes", "spec: {clusterIP: 10.43.0.1}") +
		object("discovery.k8s.io/v1", "EndpointSlice", "default", "kubernetes",
			"ports: [{port: 6443}], endpoints: [{addresses: [192.0.2.1]}]") + v.more
}

const proxyFile, proxyConfigMap = "--config=/var/lib/kube-proxy/config.conf", "kube-proxy, namespace: kube-system}"

func (v variant) withoutKubeProxy() variant {
	return v.with("", "{name: kube-proxy, command", "{name: x, command", proxyConfigMap, "x, namespace: kube-system}")
}

func (v variant) withoutDNS() variant { return v.with("", "kube-dns", "a", "coredns", "b") }

func talos(release string) variant {
	return variant{replace: []string{
		"Debian}", "Talos (" + release + ")}\n  addresses: [{type: InternalIP, address: 192.0.2.1}]",
		"labels: {}", "labels: {node-role.kubernetes.io/control-plane: ''}",
		proxyConfigMap, "hashed, namespace: kube-system}", "{name: kube-proxy}", "{name: hashed}",
		proxyFile, "--proxy-mode=nftables, --cluster-cidr=10.244.0.0/16, --conntrack-max-per-core=0"}}
}

func k3s(args string) variant {
	return variant{}.withoutKubeProxy().with("", "v1.34.3", "v1.34.3+k3s1",
		"annotations: {}", `annotations: {k3s.io/node-args: '["server"`+args+`]'}`)
}

func TestTheStepsAndValuesFitTheCluster(t *testing.T) {
	inventory := object("v1", "ConfigMap", "kube-system", "talos-bootstrap-manifests-inventory",
		"data: {kube-system_kube-dns__Service: ''}")
	traefik := object("v1", "Service", "kube-system", "traefik", "") + serviceLB("traefik")
	ciliumPool := object("cilium.io/v2alpha1", "CiliumLoadBalancerIPPool", "", "lan", "")
	poolFor := func(labels string) string {
		return object("cilium.io/v2", "CiliumLoadBalancerIPPool", "", "lan",
			"spec: {serviceSelector: {matchLabels: {"+labels+"}}}")
	}
	servingDNS := object("apps/v1", "Deployment", "kube-system", "minato-dns",
		"spec: {template: {metadata: {labels: {k8s-app: kube-dns}}, spec: {containers: [{}]}}}")
	front := object("v1", "Service", "minato-system", "minato-ingress", "spec: {type: LoadBalancer}") +
		object("apps/v1", "Deployment", "minato-system", "minato-ingress", "spec: {template: {spec: {containers: [{}]}, "+
			"metadata: {labels: {app.kubernetes.io/name: minato-ingress}}}}")
	besideCilium := variant{}.withoutKubeProxy().with(cilium("true"))
	const both = "agent: {components: [proxy, loadbalancer]"
	const ofKubeProxy = "cluster-cidr: 10.244.0.0/16, nodeport-addresses: primary"
	for name, c := range map[string]struct {
		variant
		values         string // empty: not compared
		inOrder, never string // parts of the report, with | between them
	}{
		"plain": {values: both + "}", never: "kubectl label|talosctl|sudo",
			inOrder: "helm install|--switch proxy,dns|minato verify|--revert proxy,dns|helm uninstall"},
		"MetalLB elsewhere": {variant: variant{more: daemon("lb", "speaker, args: [--lb-class=lan]")},
			values: both + ", poolNamespaceExists: true, config: {pool-namespace: net, load-balancer-class: lan}}"},
		"a tenant's DaemonSets without pods": {values: both + "}", variant: variant{more: strings.NewReplacer(
			"Scheduled: 1", "Scheduled: 0", `"net"`, "a").Replace(cilium("true") + daemon("router", "kube-router") +
			daemon("lb", "speaker, args: [--lb-class=lan]") + daemon("proxy", "kube-proxy, args: [--masquerade-all]"))}},
		"a tenant's templates, whose pods are of earlier ones": {values: both + "}", inOrder: "helm install",
			never: "helm uninstall cilium", variant: variant{more: ofTenant(cilium("true") +
				daemon("svclb-x", "a, ports: [{hostPort: 80}]") + strings.Replace(daemon("minato-agent", "a"),
				"app: metallb", "app.kubernetes.io/name: minato-agent", 1) + strings.NewReplacer(`"minato-system"`, "net",
				"name: minato-ingress},", "name: minato-ingress, annotations: {meta.helm.sh/release-name: cilium}},").Replace(front))}},
		"a plugin blocks DNS": {variant: variant{}.with("", "loop", "etcd"), inOrder: "do not switch dns|--switch proxy\n"},
		"pods verified": {variant: variant{}.with("", "insecure", "verified", "cluster.local", "corp.test"),
			values: both + "}, dns: {watchPods: true}, clusterDomain: corp.test", inOrder: "--switch proxy,dns"},

		"Talos 1.12": {variant: talos("v1.12.6"), never: "inventory|KubeProxyConfig",
			values: both + ", config: {conntrack-max-per-core: 0, " + ofKubeProxy + "}}",
			inOrder: "--switch proxy,dns|--nodes 192.0.2.1 --patch '{cluster: {proxy: {disabled: true}}}'|" +
				"coreDNS: {disabled: true}|proxy: {disabled: false}|--for create|--revert proxy,dns"},
		"Talos 1.13": {variant: talos("v1.13.9").with(inventory),
			inOrder: `coreDNS: {disabled: true}|kube-dns__Service":null|coredns__ConfigMap":null|minato doctor`},
		"Talos 1.14": {variant: talos("v1.14.0").with("", proxyFile, proxyFile), never: "{cluster: {proxy",
			values:  both + ", config: {" + ofKubeProxy + "}}",
			inOrder: "KubeProxyConfig, enabled: false|KubeCoreDNSConfig, enabled: false"},
		"upgraded to Talos 1.14": {variant: talos("v1.14.0"),
			inOrder: "{proxy: {disabled: true}|KubeProxyConfig, enabled: false"},
		"upgraded to Talos 1.14, with a tenant's kube-proxy": {inOrder: "{proxy: {disabled: true}",
			variant: talos("v1.14.0").with(strings.ReplaceAll(ofTenant(daemon("p", "kube-proxy, args: [--config=/x]")), `"net"`, "a"))},
		"Talos with DNS in another namespace": {never: "by hand", inOrder: "Service dns/own, which cannot select",
			values:  both + ", config: {conntrack-max-per-core: 0, " + ofKubeProxy + "}}, dns: {enabled: false}",
			variant: talos("v1.13.9").withoutDNS().with(object("v1", "Service", "dns", "own", "spec: {clusterIP: 10.43.0.10}"))},
		"Talos after the switch of an older release": {inOrder: "deletes the DNS Service if|`talosctl health` fails",
			variant: talos("v1.13.9").with(inventory+servingDNS, "replicas: 2", "replicas: 0")},
		"Talos with another CoreDNS": {variant: talos("v1.13.9").with("", "kube-dns", "own"), never: "serve: true|coreDNS:"},
		"a new Talos with a tenant's kube-proxy": {inOrder: "api-server: 192.0.2.1:6443", never: "cluster --switch",
			variant: talos("v1.13.9").withoutKubeProxy().withoutDNS().with(ofTenant(daemon("p", "kube-proxy")))},
		"a new Talos": {never: "cluster --switch|disabled: true", variant: talos("v1.13.9").withoutKubeProxy().withoutDNS().
			with(object("v1", "Pod", "kube-system", "manager",
				"spec: {containers: [{name: kube-controller-manager, command: [--cluster-cidr=10.9.0.0/16]}]}")),
			values: both + ", config: {api-server: '192.0.2.1:6443', cluster-cidr: 10.9.0.0/16}}, " +
				"dns: {serve: true, clusterIP: 10.43.0.10}"},

		"k3s": {variant: k3s("").with(traefik),
			values: both + ", config: {cluster-cidr: 10.42.0.0/16}}, ingress: {service: {loadBalancerClass: minato.io/lb}}",
			inOrder: "its finalizers|all Gateways|rollout status|'disable-kube-proxy: true'|--switch proxy,dns|" +
				"traefik.yaml.skip|delete helmchart traefik\n|disable+: [servicelb]|/finalizers|rm -f|--revert proxy,dns|" +
				"helm uninstall|minato-lb.yaml"},
		"k3s with MetalLB too": {variant: k3s("").with(traefik + daemon("lb", "speaker")),
			inOrder: "disable+: [servicelb]|/finalizers|--switch loadbalancer", never: "--subresource status|create a pool"},
		"k3s in another directory": {variant: k3s(`,"--data-dir","/a b;c"`).with(traefik), inOrder: "touch '/a b;c/server/"},
		"k3s with variables": {inOrder: "tee /k.yaml.d/|touch /k/server/", variant: k3s("").with(traefik, "annotations: {}",
			`annotations: {k3s.io/node-args: '["server","-c","/k.yaml"]', `+
				`k3s.io/node-env: '{"K3S_DATA_DIR":"/k/data/`+strings.Repeat("a", 64)+`"}'}`)},
		"an older installation on k3s": {inOrder: "request the same host ports",
			variant: k3s("").with(traefik + front + serviceLB("minato-ingress")),
			values:  "agent: {components: []}, dns: {enabled: false}"},
		"k3s after its servers have restarted": {inOrder: "Next: continue|restart k3s-agent|--switch proxy",
			never: "disable-kube-proxy: true",
			variant: k3s(`,"--disable-kube-proxy"`).with(agents("") +
				object("v1", "Node", "", "n2", "status: {conditions: [{type: Ready, status: 'True'}]}"))},
		"a new k3s": {never: "cluster --switch|sudo tee", variant: k3s(`,"--disable-kube-proxy","--disable",` +
			`"coredns,servicelb","--cluster-dns","10.43.0.53"`).withoutDNS(),
			values: both + ", config: {api-server: '192.0.2.1:6443', cluster-cidr: 10.42.0.0/16}}, " +
				"dns: {serve: true, clusterIP: 10.43.0.53}"},

		"Cilium": {variant: besideCilium, values: "agent: {components: [loadbalancer], config: {health-port: 10264}}",
			inOrder: "--switch dns|--revert dns", never: "--switch proxy"},
		"Cilium with pools": {values: "agent: {components: []}", inOrder: "cannot serve TCPRoute shop/db",
			never:   "ingress.service.labels",
			variant: besideCilium.with(ciliumPool + object("gateway.networking.k8s.io/v1alpha2", "TCPRoute", "shop", "db", ""))},
		"Cilium's L2 announcements": {variant: variant{more: cilium(`true", enable-l2-announcements: "true`) + ciliumPool},
			values: "agent: {components: []}, ingress: {kind: DaemonSet, tolerations: [{operator: Exists}]}"},
		"Cilium on k3s": {variant: k3s(`,"--disable-kube-proxy"`).with(cilium("true") + ciliumPool + traefik),
			inOrder: "delete helmchart|To roll back|traefik.yaml.skip", never: "disable-kube-proxy: true"},
		"Cilium on k3s without CoreDNS": {inOrder: "To roll back|Enable CoreDNS|--revert dns",
			variant: k3s(`,"--disable-kube-proxy","--disable","coredns"`).withoutDNS().with(cilium("true") + ciliumPool)},
		"Cilium's pool for other Services": {variant: besideCilium.with(poolFor("lan: 'yes'")),
			inOrder: "set ingress.service.labels"},
		"Cilium's pool for our namespace": {never: "ingress.service.labels",
			variant: besideCilium.with(poolFor("io.kubernetes.service.namespace: minato-system"))},
		"pools of both": {variant: besideCilium.with(ciliumPool + pool("metallb-system") + agents("")),
			inOrder: "both have pools|Blocked: proxy, loadbalancer"},

		"k0s": {variant: variant{}.with("", "v1.34.3", "v1.34.3+k0s"),
			values:  both + ", config: {" + ofKubeProxy + "}}, dns: {enabled: false}",
			inOrder: "helm install|Turn off kube-proxy|--switch proxy\n|Turn on kube-proxy|--revert proxy\n"},
		"MicroK8s": {values: "agent: {components: [loadbalancer]}", inOrder: "leave the add-on dns enabled|--switch dns",
			variant: variant{}.withoutKubeProxy().with("", "labels: {}", "labels: {microk8s.io/cluster: 'true'}",
				"system, labels: {", "system, labels: {addonmanager.kubernetes.io/mode: Reconcile, ")},
	} {
		t.Run(name, func(t *testing.T) {
			r := check(t, c.text(t))
			want, err := yaml.JSONToYAML([]byte("{" + c.values + "}"))
			if diff := cmp.Diff(string(want), r.Values.String()); err != nil || c.values != "" && diff != "" {
				t.Errorf("values (-want +got): %v\n%s", err, diff)
			}
			var text strings.Builder
			if err := r.WriteText(&text); err != nil {
				t.Fatal(err)
			}
			rest := text.String()
			for part := range strings.SplitSeq(c.inOrder, "|") {
				_, after, found := strings.Cut(rest, part)
				if !found {
					t.Fatalf("%q is missing, or too early:\n%s", part, &text)
				}
				rest = after
			}
			for part := range strings.SplitSeq(c.never, "|") {
				if part != "" && strings.Contains(text.String(), part) {
					t.Errorf("the report has %q:\n%s", part, &text)
				}
			}
		})
	}
}

func TestTheStepsNameTheFilesThatTheUserHas(t *testing.T) {
	defer func(release string) { version.Release = release }(version.Release)
	cluster := k3s("").with(object("v1", "Service", "kube-system", "traefik", "") + serviceLB("traefik"))
	for release, commands := range map[string][]string{
		"0.7.0":          {"helm install minato ./minato-chart.tgz ", "kubectl apply -f metallb-crds.yaml"},
		"0.7.0+1a2b3c4d": {"helm install minato deploy/chart ", "kubectl apply -f deploy/crds.yaml"},
	} {
		version.Release = release
		steps := fmt.Sprint(check(t, cluster.text(t)).Steps)
		for _, want := range commands {
			if !strings.Contains(steps, want) {
				t.Errorf("the steps of %s lack %q: %s", release, want, steps)
			}
		}
		if version.IsRelease() && strings.Contains(steps, "deploy/") {
			t.Errorf("the steps of %s name a file of a checkout: %s", release, steps)
		}
	}
}

func TestADryRunFindsPodSecurity(t *testing.T) {
	baseline := errors.New(`pods "a" is forbidden: violates PodSecurity "baseline:latest": host namespaces`)
	for name, c := range map[string]struct {
		refusal        error
		more           string
		blocks, labels bool
	}{
		"no level":                 {},
		"a default level":          {refusal: baseline, blocks: true, labels: true},
		"our namespace admits it":  {refusal: baseline, more: object("v1", "Namespace", "", "minato-system", "")},
		"an account without write": {refusal: errors.New("pods is forbidden"), labels: true},
		"no agents are needed": {refusal: baseline,
			more: cilium("true") + object("cilium.io/v2", "CiliumLoadBalancerIPPool", "", "lan", "")},
	} {
		r := checkWith(t, variant{more: c.more}.text(t), c.refusal)
		blocks := slices.ContainsFunc(r.Blockers(preflight.Proxy),
			func(f preflight.Finding) bool { return f.Topic == "pod-security" })
		steps := fmt.Sprint(r.Steps.Migrate)
		if blocks != c.blocks || strings.Contains(steps, "namespace minato-system pod-security") != c.labels ||
			strings.Contains(steps, "do not switch") {
			t.Errorf("%s: got %v and the steps %s", name, r.Findings, steps)
		}
	}
}
