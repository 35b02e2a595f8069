package chart

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
)

func cilium(replacement, more string) []string {
	return []string{
		object("apps/v1", "DaemonSet", "net/cilium", "status: {currentNumberScheduled: 1}, "+
			"spec: {template: {spec: {hostNetwork: true, containers: [{name: cilium-agent}]}}}"),
		object("v1", "ConfigMap", "net/cilium-config", "data: {kube-proxy-replacement: '"+replacement+"', "+more+"}"),
		object("v1", "Pod", "net/cilium-1", "spec: {hostNetwork: true}")}
}

func k3sServer(args string) string {
	return `{apiVersion: v1, kind: Node, spec: {providerID: "k3s://a"},
  metadata: {name: a, annotations: {k3s.io/node-args: '["server"` + args + `]'}}}`
}

func TestTheAgentsLeaveItsWorkAndItsPortToCilium(t *testing.T) {
	const holdsPort = "kube-proxy-replacement-healthz-bind-address: '0.0.0.0:10256'"
	installed := func(config string) string {
		return "{apiVersion: v1, kind: ConfigMap, data: {agent.yaml: '{" + config + "}'}, metadata: " +
			"{namespace: minato-system, name: minato-agent, annotations: {meta.helm.sh/release-name: minato}}}"
	}
	pool := object("cilium.io/v2", "CiliumLoadBalancerIPPool", "/lan", "")
	for name, c := range map[string]struct {
		cluster      []string
		values, want string // the components, and the port of the probes
	}{
		"no cluster to ask":     {want: "[proxy, loadbalancer] 10256"},
		"only the CNI plugin":   {cluster: cilium("false", ""), want: "[proxy, loadbalancer] 10256"},
		"the proxy":             {cluster: cilium("true", ""), want: "[loadbalancer] 10264"},
		"the proxy, with pools": {cluster: append(cilium("true", ""), pool)},
		"pools for its own classes": {cluster: append(cilium("true", "default-lb-service-ipam: none"), pool),
			want: "[loadbalancer] 10264"},
		"a tenant's DaemonSet without pods": {want: "[proxy, loadbalancer] 10256",
			cluster: []string{strings.Replace(cilium("true", "")[0], ": 1", ": 0", 1), cilium("true", "")[1]}},
		"a tenant's template, whose pods are of an earlier one": {want: "[proxy, loadbalancer] 10256",
			cluster: append(cilium("true", "")[:2], object("v1", "Pod", "net/cilium-1", "spec: {}"))},
		"explicit values": {cluster: append(cilium("true", ""), pool), want: "[proxy, loadbalancer] 9000",
			values: "agent: {components: [proxy, loadbalancer], config: {health-port: 9000}}"},
		"an upgrade": {want: "[loadbalancer] 10264",
			cluster: append(cilium("true", ""), pool, installed("components: [loadbalancer], health-port: 10264"))},
		"an upgrade without agents, when the pools are gone": {
			cluster: append(cilium("true", ""), object("apps/v1", "Deployment", "kube-system/minato-dns", ""))},
		"an upgrade while Cilium is away": {want: "[loadbalancer] 10256",
			cluster: []string{installed("components: [loadbalancer], health-port: 10264")}},
		"an upgrade of an older release": {want: "[proxy, loadbalancer] 10256",
			cluster: append(cilium("true", ""), installed("components: [proxy, loadbalancer]"))},
		"an older release whose agents restart": {want: "[loadbalancer] 10264",
			cluster: append(cilium("true", holdsPort), installed("components: [loadbalancer]"))},
	} {
		all := installation{cluster: c.cluster, values: c.values,
			apis: []string{"cilium.io/v2/CiliumLoadBalancerIPPool"}}.objects(t)
		got := ""
		if d, ok := all["DaemonSet minato-system/minato-agent"].(*appsv1.DaemonSet); ok {
			config := get[*corev1.ConfigMap](t, all, "ConfigMap minato-system/minato-agent").Data["agent.yaml"]
			port := d.Spec.Template.Spec.Containers[0].LivenessProbe.HTTPGet.Port.String()
			components, _, _ := strings.Cut(strings.TrimPrefix(config, "components: "), "\n")
			got = components + " " + port
			if strings.Contains(config, "health-port: "+port) == (port == "10256") {
				t.Errorf("%s: the probes ask port %s, and the settings are\n%s", name, port, config)
			}
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestNoNewLoadBalancerTakesThePortsOfTraefik(t *testing.T) {
	k3s, noTraefik := k3sServer(""), k3sServer(`,"--disable","local-storage,traefik"`)
	holder := func(port int) string {
		return object("apps/v1", "DaemonSet", "kube-system/svclb-web",
			fmt.Sprintf("spec: {template: {spec: {containers: [{ports: [{hostPort: %d}]}]}}}", port))
	}
	front := func(class string) string {
		return object("v1", "Service", "minato-system/minato-ingress", "spec: {type: LoadBalancer, "+class+"}")
	}
	for name, c := range map[string]struct {
		cluster       []string
		service, want string
	}{
		"the defaults of k3s":  {cluster: []string{k3s}, want: "minato.io/lb"},
		"without ServiceLB":    {cluster: []string{k3sServer(`,"--disable","servicelb"`)}},
		"the ports are free":   {cluster: []string{noTraefik, holder(8080)}},
		"another controller":   {cluster: []string{noTraefik, holder(443)}, want: "minato.io/lb"},
		"a tenant's DaemonSet": {cluster: []string{noTraefik, strings.Replace(holder(80), "kube-system", "shop", 1)}},
		"ServiceLB in another namespace": {want: "minato.io/lb", cluster: []string{
			k3sServer(`,"--servicelb-namespace","lb","--disable","traefik"`), strings.Replace(holder(80), "kube-system", "lb", 1)}},
		"an explicit class":       {cluster: []string{k3s}, service: "loadBalancerClass: lan", want: "lan"},
		"explicitly none":         {cluster: []string{k3s}, service: "loadBalancerClass: none"},
		"an older installation":   {cluster: []string{k3s, front("")}},
		"after ServiceLB is gone": {cluster: []string{front("loadBalancerClass: minato.io/lb")}, want: "minato.io/lb"},
		"no cluster to ask":       {},
	} {
		all := installation{cluster: c.cluster, values: "ingress: {service: {" + c.service + "}}"}.objects(t)
		spec, got := get[*corev1.Service](t, all, "Service minato-system/minato-ingress").Spec, ""
		if spec.LoadBalancerClass != nil {
			got = *spec.LoadBalancerClass
		}
		if got != c.want || spec.Type != corev1.ServiceTypeLoadBalancer {
			t.Errorf("%s: got a %s of class %q, want the class %q", name, spec.Type, got, c.want)
		}
	}
	pods := installation{cluster: []string{k3s}, values: "ingress: {service: {type: NodePort}}"}.objects(t).pods()
	args := pods["Deployment minato-system/minato-ingress"].Spec.Containers[0].Args
	if !slices.Contains(args, "--load-balancer-class=minato.io/lb") {
		t.Errorf("behind a NodePort, Gateways get no class: %v", args)
	}
}

func TestTheServiceOfIngressesCanHaveTheLabelsThatAPoolSelects(t *testing.T) {
	all := installation{values: "ingress: {service: {labels: {pool: lan}}}"}.objects(t)
	if got := get[*corev1.Service](t, all, "Service minato-system/minato-ingress").Labels; got["pool"] != "lan" {
		t.Errorf("got the labels %v", got)
	}
}

func TestEveryNodeGetsAnIngressPodBesideCiliumsL2Announcements(t *testing.T) {
	const name = " minato-system/minato-ingress"
	pool := object("cilium.io/v2", "CiliumLoadBalancerIPPool", "/lan", "")
	announces := func(more ...string) []string {
		return append(cilium("true", "enable-l2-announcements: 'true'"), more...)
	}
	for title, c := range map[string]struct {
		cluster      []string
		values, want string
	}{
		"a new installation":    {cluster: announces(pool), want: "DaemonSet"},
		"without pools":         {cluster: announces(), want: "Deployment"},
		"without announcements": {cluster: append(cilium("true", ""), pool), want: "Deployment"},
		"an explicit kind":      {cluster: announces(pool), values: "ingress: {kind: Deployment}", want: "Deployment"},
		"with autoscaling": {cluster: announces(pool), values: "ingress: {autoscaling: {enabled: true}}",
			want: "Deployment"},
		"an upgrade": {cluster: announces(pool, object("apps/v1", "Deployment", name[1:], "spec: {replicas: 2}")),
			want: "Deployment"},
	} {
		run := installation{cluster: c.cluster, values: c.values, apis: []string{"cilium.io/v2/CiliumLoadBalancerIPPool"}}
		pod, exists := run.objects(t).pods()[c.want+name]
		if !exists || (len(pod.Spec.Tolerations) > 0) != (c.want == "DaemonSet") {
			t.Errorf("%s: the %s exists: %t, with tolerations %v", title, c.want, exists, pod.Spec.Tolerations)
		}
	}
}
