package chart

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
)

// object returns an object of a cluster. The rest are more of its fields.
func object(version, kind, name, rest string) string {
	namespace, name, _ := strings.Cut(name, "/")
	return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {namespace: %q, name: %s}, %s}", version, kind, namespace,
		name, rest)
}

func configMap(name, key, text string) string {
	return object("v1", "ConfigMap", name, fmt.Sprintf("data: {%s: %q}", key, text))
}

func apiServers(family, endpoints string) string {
	return object("discovery.k8s.io/v1", "EndpointSlice", "default/kubernetes",
		"addressType: "+family+", ports: [{port: 6443}], endpoints: "+endpoints)
}

func TestTheChartFindsTheSettingsOfTheAgents(t *testing.T) {
	kubeadm := configMap("kube-system/kubeadm-config", "ClusterConfiguration",
		"networking:\n  dnsDomain: corp.test\n  podSubnet: 10.1.0.0/16,fd01::/48\n  serviceSubnet: 10.2.0.0/16\n")
	kubeProxy := configMap("kube-system/kube-proxy", "config.conf", "mode: iptables")
	serviceCIDRs := []string{"networking.k8s.io/v1/ServiceCIDR"}
	servers := apiServers("IPv4", "[{addresses: [192.0.2.2]}, {addresses: [192.0.2.1]}]")
	for name, c := range map[string]struct {
		installation
		want string
	}{
		"two API servers": {installation{cluster: []string{servers}}, "api-server: - 192.0.2.1:6443 - 192.0.2.2:6443"},
		"IPv6": {installation{cluster: []string{apiServers("IPv6", "[{addresses: ['fd00::1']}]")}},
			"api-server: - '[fd00::1]:6443'"},
		"the user's settings come first": {installation{cluster: []string{servers},
			values: "agent: {config: {api-server: ['api.test:443'], affinity-clients: 1000000, masquerade-all: false}}"},
			"affinity-clients: 1000000 api-server: - api.test:443 masquerade-all: false"},
		"what the agents read themselves is left out": {
			installation{cluster: []string{kubeadm, kubeProxy}, apis: serviceCIDRs}, "cluster-domain: corp.test"},
		"an old cluster without kube-proxy": {installation{cluster: []string{kubeadm}},
			"cluster-cidr: - 10.1.0.0/16 - fd01::/48 cluster-domain: corp.test service-cidr: - 10.2.0.0/16"},
		"an upgrade leaves the agents what they remember of kube-proxy": {installation{apis: serviceCIDRs,
			cluster: []string{kubeadm, configMap("minato-system/minato-agent", "agent.yaml", "components: [proxy]")}},
			"cluster-domain: corp.test"},
	} {
		t.Run(name, func(t *testing.T) {
			text := get[*corev1.ConfigMap](t, c.objects(t), "ConfigMap minato-system/minato-agent").Data["agent.yaml"]
			if got := strings.Join(strings.Fields(text), " "); got != "components: [proxy, loadbalancer] "+c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}

func TestTheHeartbeatKeyIsMadeOnceAndKept(t *testing.T) {
	key := func(cluster ...string) string {
		all := installation{cluster: append(cluster, systemNamespace())}.objects(t)
		return string(get[*corev1.Secret](t, all, "Secret minato-system/minato-heartbeat").Data["key"])
	}
	if a, b := key(), key(); a == b || len(a) < 32 {
		t.Errorf("two installations have the keys %q and %q", a, b)
	}
	if got := key(object("v1", "Secret", "minato-system/minato-heartbeat", "data: {key: b2xk}")); got != "old" {
		t.Errorf("an upgrade changes the key to %q", got)
	}
	if got := key(object("v1", "Secret", "minato-system/minato-shared", "data: {heartbeat-key: b2xk}")); got != "old" {
		t.Errorf("Helm changes the controller's key to %q", got)
	}
}

// systemNamespace is in every cluster.
func systemNamespace() string { return object("v1", "Namespace", "/kube-system", "spec: {}") }

func TestWithoutAClusterTheChartMakesTheSameObjectsEachTime(t *testing.T) {
	for _, values := range []string{"", "controller: {enabled: false}", "monitoring: {monitors: true, alerts: true}"} {
		if i := (installation{values: values}); !reflect.DeepEqual(i.objects(t), i.objects(t)) {
			t.Errorf("the objects differ with %q", values)
		}
	}
	volumes := installation{}.objects(t).pods()["DaemonSet minato-system/minato-agent"].Spec.Volumes
	if key := volumes[1].Secret; key.SecretName != "minato-shared" || *key.Optional {
		t.Errorf("the agents do not wait for the controller's key: %+v", key)
	}
}

func TestNoPaidLoadBalancerIsMadeUnasked(t *testing.T) {
	node := func(spec string) []string { return []string{object("v1", "Node", "/a", "spec: "+spec)} }
	cloud := node("{providerID: 'aws:///zone/i-1'}")
	for name, c := range map[string]struct {
		installation
		want corev1.ServiceType
	}{
		"bare metal": {installation{cluster: node("{}")}, "LoadBalancer"},
		"k3s":        {installation{cluster: node("{providerID: 'k3s://a'}")}, "LoadBalancer"},
		"a cloud":    {installation{cluster: cloud}, "NodePort"},
		"a cloud whose controller has not started": {installation{
			cluster: node("{taints: [{key: node.cloudprovider.kubernetes.io/uninitialized}]}")}, "NodePort"},
		"no cluster to ask":       {installation{}, "LoadBalancer"},
		"a cluster without Nodes": {installation{cluster: []string{systemNamespace()}}, "NodePort"},
		"the version of a cloud":  {installation{version: "v1.31.2-eks-7f9249a"}, "NodePort"},
		"an API of a cloud":       {installation{apis: []string{"networking.gke.io/v1"}}, "NodePort"},
		"asked for": {installation{cluster: cloud, values: "ingress: {service: {type: LoadBalancer}}"},
			"LoadBalancer"},
		"it exists": {installation{cluster: []string{cloud[0],
			object("v1", "Service", "minato-system/minato-ingress", "spec: {type: LoadBalancer}")}}, "LoadBalancer"},
	} {
		t.Run(name, func(t *testing.T) {
			s := get[*corev1.Service](t, c.objects(t), "Service minato-system/minato-ingress").Spec
			if s.Type != c.want || s.ExternalTrafficPolicy != "Local" {
				t.Errorf("type %s with policy %s, want %s with Local", s.Type, s.ExternalTrafficPolicy, c.want)
			}
		})
	}
}

func TestTheNamespaceOfThePoolsIsMadeIfItIsMissingAndNeverDeleted(t *testing.T) {
	const key = "Namespace metallb-system"
	if got := get[*corev1.Namespace](t, installation{}.objects(t), key).Annotations; got["helm.sh/resource-policy"] != "keep" {
		t.Errorf("`helm uninstall` would delete it: %v", got)
	}
	for name, i := range map[string]installation{"the plain manifests": plain(t),
		"values that say that it exists": {values: "agent: {poolNamespaceExists: true}"},
		"a cluster that has it":          {cluster: []string{object("v1", "Namespace", "/metallb-system", "spec: {}")}}} {
		if i.objects(t)[key] != nil {
			t.Errorf("it is made with %s", name)
		}
	}
}

func TestOnlyPodsGetTheLabelOfDNSAndOnlyOnRequest(t *testing.T) {
	for values, want := range map[string]string{"": "", "dns: {serve: true, clusterIP: 10.96.0.10}": "kube-dns"} {
		d := get[*appsv1.Deployment](t, installation{values: values}.objects(t), "Deployment kube-system/minato-dns")
		if d.Spec.Template.Labels["k8s-app"] != want || d.Labels["k8s-app"]+d.Spec.Selector.MatchLabels["k8s-app"] != "" {
			t.Errorf("with %q, the pods have %v, the Deployment %v, and its selector %v", values, d.Spec.Template.Labels,
				d.Labels, d.Spec.Selector.MatchLabels)
		}
	}
}

func TestEachWorkloadCanBeInstalledAlone(t *testing.T) {
	const noAgents, noDNS, noIngress = "agent: {components: null}\n", "dns: {enabled: false}\n", "ingress: {enabled: false}\n"
	for values, want := range map[string][]string{
		noDNS + noIngress: {"DaemonSet minato-system/minato-agent", "Deployment minato-system/minato-controller"},
		noDNS + noIngress + "controller: {enabled: false}": {"DaemonSet minato-system/minato-agent"},
		noAgents + noIngress: {"Deployment kube-system/minato-dns"},
		noAgents + noDNS:     {"Deployment minato-system/minato-ingress"},
	} {
		if got := slices.Sorted(maps.Keys(installation{values: values}.objects(t).pods())); !slices.Equal(got, want) {
			t.Errorf("with %q: %v, want %v", values, got, want)
		}
	}
}

func TestTheIngressServiceFollowsTheJobFromTheAgentsToThePods(t *testing.T) {
	for components, want := range map[string]string{"[proxy, ingress]": "minato-agent", "[proxy]": "minato-ingress"} {
		all := installation{namespace: "kube-system", values: "agent: {components: " + components + "}"}.objects(t)
		selector := get[*corev1.Service](t, all, "Service kube-system/minato-ingress").Spec.Selector
		if selector["app.kubernetes.io/name"] != want {
			t.Errorf("with %s, it selects %v, want %s", components, selector, want)
		}
	}
}

func TestUninstallingIsRefusedAfterTheSwitchOfAnOlderRelease(t *testing.T) {
	const binding = "ValidatingAdmissionPolicyBinding minato-serves-proxy.chart"
	switched := installation{cluster: []string{object("apps/v1", "DaemonSet", "kube-system/kube-proxy",
		"spec: {template: {spec: {nodeName: stopped-by-minato-migrate}}}")}}
	if switched.objects(t)[binding] == nil || (installation{}).objects(t)[binding] != nil {
		t.Error("the policy is not bound just after a switch")
	}
}

func TestGuardsAndNotesGoByEvidenceThatOnlyMinatoServes(t *testing.T) {
	system, kubeadm := object("v1", "Namespace", "/kube-system", ""), configMap("kube-system/kubeadm-config", "a", "b")
	coreDNS := object("apps/v1", "Deployment", "kube-system/coredns",
		"spec: {template: {metadata: {labels: {k8s-app: kube-dns}}}}")
	talos := object("v1", "Node", "/a", "spec: {}, status: {nodeInfo: {osImage: Talos (v1.13.9)}}")
	installed := []string{configMap("minato-system/minato-agent", "agent.yaml", "components: [proxy]"),
		object("apps/v1", "Deployment", "kube-system/minato-dns", ""),
		object("v1", "Service", "kube-system/kube-dns", "spec: {selector: {k8s-app: kube-dns}}")}
	for name, c := range map[string]struct {
		cluster           []string
		guarded, switched string
	}{
		"a new cluster":       {[]string{system, kubeadm}, "proxy dns", ""},
		"with CoreDNS":        {[]string{system, kubeadm, coreDNS}, "proxy", "dns"},
		"with kube-proxy":     {[]string{system, kubeadm, configMap("kube-system/kube-proxy", "a", "b")}, "dns", "proxy"},
		"with Cilium":         {append(cilium("true", ""), system, kubeadm), "dns", ""},
		"a plain Cilium":      {append(cilium("false", ""), system, kubeadm), "proxy dns", ""},
		"k3s with kube-proxy": {[]string{system, coreDNS, k3sServer(`,"--disable-kube-proxy","false"`)}, "", "proxy,dns"},
		"k3s without it":      {[]string{system, coreDNS, k3sServer(`,"--disable-kube-proxy","true"`)}, "proxy", "dns"},
		"a new Talos":         {[]string{system, talos}, "proxy dns", ""},
		"Talos with a tenant's kube-proxy": {[]string{system, talos, object("apps/v1", "DaemonSet", "shop/kube-proxy", "")},
			"proxy dns", ""},
		"Talos with kube-proxy": {[]string{system, talos, object("apps/v1", "DaemonSet", "kube-system/kube-proxy", "")},
			"dns", "proxy"},
		"kube-proxy was deleted after a switch": {[]string{system, configMap("kube-system/minato-migration", "image", "a")},
			"proxy dns", ""},
		"k3s":           {[]string{system, coreDNS}, "", "proxy,dns"},
		"helm template": {nil, "", "proxy,dns"},
		"static pods":   {[]string{system, kubeadm, object("v1", "Pod", "kube-system/kube-proxy-a", "")}, "dns", "proxy"},
		"Calico's eBPF": {[]string{system, kubeadm,
			object("apiextensions.k8s.io/v1", "CustomResourceDefinition", "/felixconfigurations.crd.projectcalico.org", ""),
			object("crd.projectcalico.org/v1", "FelixConfiguration", "/default", "spec: {bpfEnabled: true}")}, "dns", ""},
	} {
		i := installation{cluster: c.cluster, values: "dns: {serve: true}"}
		files, _ := i.files(t)
		_, jobs, _ := strings.Cut(files["NOTES.txt"], "--switch ")
		if jobs, _, _ = strings.Cut(jobs, "\n"); jobs != c.switched {
			t.Errorf("%s: the notes ask to switch %q, want %q", name, jobs, c.switched)
		}
		for job, without := range map[string]string{"proxy": "agent: {components: null}", "dns": "dns: {enabled: false}"} {
			bound := i.objects(t)["ValidatingAdmissionPolicyBinding minato-serves-"+job+".chart"] != nil
			upgrade := installation{cluster: slices.Concat(c.cluster, installed), values: without}
			_, err := upgrade.files(t)
			refused := err != nil && strings.Contains(err.Error(), "insist with uninstallGuard=false")
			if want := strings.Contains(c.guarded, job); bound != want || refused != want {
				t.Errorf("%s, %s: the policy is bound: %t; an upgrade without the job: %v", name, job, bound, err)
			}
			upgrade.values += "\nuninstallGuard: false"
			upgrade.objects(t)
		}
	}
}

func TestMistakesAreRefusedWithTheirCause(t *testing.T) {
	minatoDNS := func(fields string) []string {
		return []string{"{apiVersion: apps/v1, kind: Deployment, metadata: {namespace: kube-system, name: minato-dns" + fields + "}"}
	}
	servingIn := func(release string) []string {
		return minatoDNS(", annotations: {meta.helm.sh/release-namespace: minato-system, meta.helm.sh/release-name: " +
			release + "}}, spec: {template: {metadata: {labels: {k8s-app: kube-dns}}}}")
	}
	for want, i := range map[string]installation{
		"a Service of type ClusterIP":     {values: "ingress: {service: {type: ClusterIP, nodePorts: {http: 30080}}}"},
		"no such alert":                   {values: "monitoring: {alerts: true, disabledAlerts: [PoolFull]}"},
		"have no controller":              {values: "controller: {enabled: false, createPoolCRDs: true}"},
		"set dns.serve":                   {values: "dns: {podLabels: {k8s-app: kube-dns}}"},
		"the chart sets itself":           {values: "agent: {podLabels: {app.kubernetes.io/name: other}}"},
		"the same node port":              {values: "ingress: {service: {nodePorts: {http: 30080}}, classes: {inner: {}}}"},
		"which its pods lack":             {values: "dns: {topologySpreadConstraints: [{labelSelector: {matchLabels: {a: b}}}]}"},
		"more minReplicas":                {values: "dns: {autoscaling: {enabled: true, minReplicas: 12}}"},
		"/agent/env/0/value":              {values: "agent: {env: [{name: GOMAXPROCS, value: 2}]}"},
		"neither autoscaling":             {values: "ingress: {kind: DaemonSet, autoscaling: {enabled: true}}"},
		"'replica' not allowed":           {values: "dns: {replica: 3}"},
		"/image/repository":               {values: "image: {repository: 'registry.test:5000/agent@sha256:1'}"},
		"put the tag into image.tag":      {values: "image: {repository: 'registry.test:5000/agent:1'}"},
		"/agent/components/0":             {values: "agent: {components: [kube-proxy]}"},
		"'Inner_1'":                       {values: "ingress: {classes: {Inner_1: {}}}"},
		"env has POD_NAME":                {values: "ingress: {env: [{name: POD_NAME, value: x}]}"},
		"podLabels has k8s-app":           {values: "dns: {podLabels: {k8s-app: other}}"},
		"invalid propertyName 'workload'": {values: "dns: {config: {workload: ingress}}"},
		"already installed in namespace kube-system": {cluster: []string{object("rbac.authorization.k8s.io/v1",
			"ClusterRoleBinding", "/minato-proxy", "subjects: [{name: minato-agent, namespace: kube-system}]")}},
		"the agents answer the cluster's DNS": {namespace: "kube-system", cluster: []string{object("v1", "Service",
			"kube-system/kube-dns", "spec: {selector: {app.kubernetes.io/name: minato-agent}}")}},
		"keep proxy in agent.components": {values: "agent: {components: null}", cluster: []string{
			configMap("minato-system/minato-agent", "agent.yaml", "components: [proxy]"), object("apps/v1", "DaemonSet",
				"kube-system/kube-proxy", "spec: {template: {spec: {nodeName: stopped-by-minato-migrate}}}")}},
		"keep dns.enabled": {values: "dns: {enabled: false}",
			cluster: minatoDNS("}, spec: {template: {metadata: {labels: {k8s-app: kube-dns}}}}")},
		"release minato-system/first; upgrade that one, and add further Ingress classes to its value ingress.classes": {
			values: "{dns: {enabled: false}, ingress: {classes: {inner: {}}}}", cluster: servingIn("first")},
		"minato-dns answers":   {values: "dns: {enabled: false}", cluster: servingIn("minato")},
		"because of dns.serve": {cluster: minatoDNS(", annotations: {minato.io/served-by-chart: 'true'}}")},
		"the setting share-hosts, which would be lost": {namespace: "kube-system",
			cluster: []string{configMap("kube-system/minato-agent", "agent.yaml", "share-hosts: true")}},
	} {
		if _, err := i.files(t); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func TestTheDNSServiceOfAnotherChartIsGuardedByAnyName(t *testing.T) {
	_, err := installation{values: "dns: {enabled: false}", cluster: []string{systemNamespace(),
		object("apps/v1", "Deployment", "kube-system/minato-dns", ""),
		object("v1", "Service", "kube-system/coredns", "spec: {selector: {k8s-app: kube-dns}}")}}.files(t)
	if err == nil || !strings.Contains(err.Error(), "only minato-dns answers") {
		t.Errorf("got %v", err)
	}
}
