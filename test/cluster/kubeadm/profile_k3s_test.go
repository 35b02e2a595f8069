//go:build linux

package kubeadm

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"
)

// k3s imitates a k3s whose Traefik brings the CRDs of the Gateway API. nginx stands for Traefik.
type k3s struct {
	*profile
	stops map[*Machine][]func() // end the parts that are built in
}

const (
	k3sManifests   = "/var/lib/rancher/k3s/server/manifests"
	cloudFinalizer = "service.kubernetes.io/load-balancer-cleanup"
)

func newK3s(t *testing.T) k3s {
	c := k3s{newProfile(t, "10.42.0.0/16"), map[*Machine][]func(){}}
	version := "v" + c.layout.Version + "+k3s1"
	c.markNodes(t, `sed -i 's/"$/ --version=`+version+`"/' /etc/default/kubelet`, "kubeletVersion", version)
	for _, n := range c.Nodes {
		c.Kubectl(t, "patch", "node", n.Name, "--patch", `{"spec": {"providerID": "k3s://`+n.Name+`"}}`)
	}
	c.Kubectl(t, "label", "node", c.Control.Name, corev1.LabelNodeExcludeBalancers+"-")
	c.Control.Run(t, "mkdir", "-p", k3sManifests)
	c.define(t, "helm.cattle.io", "v1", "HelmChart", "Namespaced")
	c.install(t, "systemctl", "#!/bin/sh\n"+`touch "/run/$1-$2"`)
	c.react = func(t *testing.T, m *Machine) {
		unit := map[bool]string{true: "k3s", false: "k3s-agent"}[m == c.Control]
		if _, err := m.Try("rm", "/run/restart-"+unit); err == nil {
			c.restart(t, m)
		}
	}
	return c
}

// restart ends the parts of the k3s process on which Services depend. Pods and rules stay.
func (c k3s) restart(t *testing.T, m *Machine) {
	t.Helper()
	for _, stop := range c.stops[m] {
		stop()
	}
	if m == c.Control {
		// A controller manager that outlives the API sees old Leases, and takes the nodes for dead.
		m.Run(t, "mv", "/etc/kubernetes/manifests/kube-controller-manager.yaml", "/run")
		c.killAPI(t)
		c.startAPI(t)
		m.Run(t, "mv", "/run/kube-controller-manager.yaml", "/etc/kubernetes/manifests")
	}
	c.boot(t, m)
}

func (c k3s) boot(t *testing.T, nodes ...*Machine) {
	t.Helper()
	var config struct {
		NoProxy  bool     `json:"disable-kube-proxy"`
		Disabled []string `json:"disable+"`
	}
	text := c.Control.Run(t, "sh", "-c", "cat /etc/rancher/k3s/config.yaml.d/*.yaml 2>/dev/null; true")
	for line := range strings.Lines(text) {
		earlier := config.Disabled
		config.Disabled = nil
		if err := yaml.UnmarshalStrict([]byte(line), &config); err != nil {
			t.Fatal(err)
		}
		config.Disabled = append(earlier, config.Disabled...)
	}
	for _, m := range nodes {
		c.stops[m] = nil
		if !config.NoProxy {
			c.stops[m] = append(c.stops[m], c.start(t, m, "kube-proxy", "--kubeconfig="+c.Kubeconfig(KubeProxy.User),
				"--proxy-mode=iptables", "--cluster-cidr="+c.layout.PodCIDR, "--healthz-bind-address=127.0.0.1",
				"--conntrack-max-per-core=0", "--oom-score-adj=0"))
		}
		args := []string{"agent"}
		if m == c.Control {
			args = []string{"server", "--service-cidr", c.layout.ServiceCIDR}
			if config.NoProxy {
				args = append(args, "--disable-kube-proxy", "true")
			}
			for _, addon := range config.Disabled {
				args = append(args, "--disable", addon)
			}
			c.applyAddons(t, config.Disabled)
		}
		published, _ := json.Marshal(args)
		c.Kubectl(t, "annotate", "--overwrite", "node", m.Name, "k3s.io/node-args="+string(published))
	}
}

func (c k3s) applyAddons(t *testing.T, disabled []string) {
	t.Helper()
	verb := func(addon, apply string) string {
		if slices.Contains(disabled, addon) {
			return "delete --ignore-not-found"
		}
		return apply
	}
	c.send(t, verb("coredns", "apply"), c.manifestOf(t, "coredns", "REPLICAS", "",
		"PLUGINS", "import /etc/coredns/custom/*.override"))
	if _, err := c.Control.Try("test", "-e", k3sManifests+"/traefik.yaml.skip"); err != nil {
		c.Kubectl(t, append(strings.Fields(verb("traefik", "apply --server-side")), gatewayCRDs(t))...)
		c.send(t, verb("traefik", "apply"),
			"{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: traefik, namespace: kube-system}}")
	}
	if uid := c.Kubectl(t, "get", "helmcharts", "--namespace=kube-system", "--output=jsonpath={..uid}"); uid != "" {
		c.send(t, "apply --namespace=kube-system", strings.NewReplacer("web", "traefik", "replicas: 2", "replicas: 1",
			"metadata:\n  name", "metadata:\n  ownerReferences: [{apiVersion: helm.cattle.io/v1, kind: HelmChart, "+
				"name: traefik, uid: "+uid+"}]\n  name", "NodePort", "LoadBalancer", "10.96.0.80", "10.96.0.82",
			"30080", "30082").Replace(readFile(t, "testdata/web.yaml")))
	}
	if slices.Contains(disabled, "servicelb") { // finalizers and addresses stay
		c.Kubectl(t, "delete", "daemonsets", "--namespace=kube-system", "--selector=svclb")
		return
	}
	c.stops[c.Control] = append(c.stops[c.Control],
		c.runBalancer(t, serviceLB{c.profile, fmt.Sprint(c.release), map[string]string{}}.reconcile))
}

// serviceLB holds host ports for each load balancer without a class. Its pods forward nothing, so only the Service
// proxy can serve the addresses.
type serviceLB struct {
	*profile
	version string
	seen    map[string]string // the endpoints and the addresses for which each status was last written
}

func (lb serviceLB) reconcile(ctx context.Context, s *corev1.Service) {
	sets, own := lb.api.AppsV1().DaemonSets("kube-system"), map[string]string{"svclb": string(s.UID)}
	d := &appsv1.DaemonSet{ObjectMeta: metav1.ObjectMeta{Name: "svclb-" + s.Name, Labels: own}}
	if wanted := s.Spec.LoadBalancerClass == nil && s.DeletionTimestamp == nil; wanted != (len(s.Finalizers) > 0) {
		s.Finalizers = []string{cloudFinalizer}
		if !wanted {
			s.Finalizers = nil
			_ = sets.Delete(ctx, d.Name, metav1.DeleteOptions{})
		}
		_, _ = lb.api.CoreV1().Services(s.Namespace).Update(ctx, s, metav1.UpdateOptions{})
		return
	} else if wanted {
		holder := corev1.Container{Name: "lb-" + lb.version, Image: "minato/pause"}
		for _, p := range s.Spec.Ports {
			holder.Ports = append(holder.Ports, corev1.ContainerPort{ContainerPort: p.Port, HostPort: p.Port})
		}
		d.Spec.Selector, d.Spec.Template.Labels = &metav1.LabelSelector{MatchLabels: own}, own
		d.Spec.Template.Spec.Containers = []corev1.Container{holder}
		if _, err := sets.Update(ctx, d, metav1.UpdateOptions{}); err != nil {
			_, _ = sets.Create(ctx, d, metav1.CreateOptions{})
		}
	}
	// As in k3s, each change of the endpoints overwrites the status, whatever the class is.
	pods, err := lb.api.CoreV1().Pods("kube-system").List(ctx, metav1.ListOptions{LabelSelector: "svclb=" + string(s.UID)})
	endpoints, listErr := lb.api.DiscoveryV1().EndpointSlices(s.Namespace).List(ctx,
		metav1.ListOptions{LabelSelector: "kubernetes.io/service-name=" + s.Name})
	if err != nil || listErr != nil {
		return
	}
	var addrs []string
	for _, p := range pods.Items {
		if p.Status.Phase == corev1.PodRunning {
			addrs = append(addrs, p.Status.HostIP)
		}
	}
	state := fmt.Sprint(addrs)
	for _, slice := range endpoints.Items {
		state += " " + slice.ResourceVersion
	}
	if lb.seen[string(s.UID)] != state && lb.setAddresses(ctx, s, addrs...) == nil {
		lb.seen[string(s.UID)] = state
	}
}

// awaitTraefik returns the ways to port 80 of the nodes, once ServiceLB gives it to Traefik.
func (c k3s) awaitTraefik(t *testing.T) (ways []way) {
	t.Helper()
	c.Outside.Eventually(t, c.kubectl("wait", "--namespace=kube-system", "daemonset/svclb-traefik",
		fmt.Sprint("--for=jsonpath={.spec.template.spec.containers[0].name}=lb-", c.release))...)
	c.Kubectl(t, "rollout", "status", "--namespace=kube-system", "daemonsets", "--timeout=2m") // none may lack its ports
	for _, n := range c.Nodes {
		c.Outside.Eventually(t, "sh", "-c", "curl -sf -m 2 "+n.Addr+" | grep ^traefik-")
		ways = append(ways, c.outside("traefik", n.Addr+":80"))
	}
	return ways
}

func TestK3s(t *testing.T) {
	c := newK3s(t)
	c.boot(t, c.Nodes...)
	c.startWeb(t)
	c.Kubectl(t, "expose", "deployment/web", "--name=shop", "--type=LoadBalancer", "--port=81", "--target-port=80")
	traefik, services := c.awaitTraefik(t), c.ways(t, "web", clusterIP, nodePort)
	loopback := services[len(services)-2]
	loopback.address, loopback.brief = "127.0.0.1"+nodePort, true // its connections end with the agent
	steps := c.check(t, "k3s.md", "all Gateways and routes", "its finalizers")
	c.losslessly(t, "the steps", slices.Concat(services, traefik, []way{loopback}), func() { c.follow(t, steps.Move...) })
	c.createRoutes(t)

	c.losslessly(t, "an upgrade restarts k3s, and replaces the pods of ServiceLB", services, func() {
		c.release++
		for _, n := range c.Nodes {
			c.restart(t, n)
		}
		c.awaitTraefik(t)
	})
	c.expectAlone(t)

	last, old := len(steps.Optional)-1, c.outside("web", c.Nodes[1].Addr+":81")
	c.losslessly(t, "remove Traefik and ServiceLB", append(services, old), func() {
		c.follow(t, steps.Optional[:last]...)
		c.createPool(t)
		c.awaitBalancer(t, "edge", "172.30.0.20")
		c.awaitBalancer(t, "minato-system", "172.30.0.20")
	})
	start := time.Now()
	c.follow(t, steps.Optional[last])
	c.Outside.Eventually(t, "curl", "-sf", "-m", "1", "172.30.0.200:81")
	t.Logf("the load balancer answers at its new address %s after the step began", time.Since(start))
	c.expectVerified(t)

	c.losslessly(t, "roll back", services, func() { c.follow(t, steps.Rollback...) })
	c.awaitTraefik(t)
	c.Outside.Eventually(t, "curl", "-sf", "-m", "1", old.address)
}

func TestNewK3s(t *testing.T) {
	c := newK3s(t)
	c.paste(t, c.Control, c.fromPage(t, "k3s.md", "A new cluster"))
	c.boot(t, c.Nodes...)
	c.follow(t, c.check(t, "k3s.md", "cluster-cidr: 10.42.0.0/16").Move...)
	c.startWeb(t)
	c.expectAlone(t)
	c.createPool(t)
	c.Kubectl(t, "apply", "--filename=testdata/ingress.yaml")
	c.awaitBalancer(t, "minato-system", "172.30.0.20")
}
