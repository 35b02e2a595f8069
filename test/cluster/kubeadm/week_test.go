//go:build linux

package kubeadm

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// operated is a cluster of kubeadm with Services, on which an operator applies the chart.
type operated struct {
	*Cluster
	address string // the only one of the pool
}

func newOperated(t *testing.T, nodes int) operated {
	layout := Default
	layout.Nodes, layout.Compact, layout.Addons = layout.Nodes[:nodes], true, true
	return newOperatedWith(t, layout)
}

func newOperatedWith(t *testing.T, layout Layout) operated {
	c := operated{NewWith(t, layout, "nginx:1.12"), within(layout.LAN, 0, 200)}
	c.pushAgent(t)
	c.Kubectl(t, "apply", "--filename="+c.edit(t, readFile(t, "testdata/web.yaml"), "        readinessProbe:",
		"        lifecycle: {preStop: {sleep: {seconds: 5}}}\n        readinessProbe:"))
	c.Kubectl(t, "create", "poddisruptionbudget", "web", "--selector=app=web", "--max-unavailable=1")
	c.Kubectl(t, "create", "namespace", "minato-system")
	c.awaitWeb(t)
	return c
}

// release has the arguments of Helm. Its API server is wrong, as after the servers have got other addresses.
func (c operated) release(chart, tag string) []string {
	return []string{"minato", chart, "--namespace=minato-system", fmt.Sprintf(
		"--set=image.repository=%s,image.tag=%s,agent.config.api-server={%s:1}", c.agentImage(), tag, c.Control.Addr)}
}

func (c operated) today(flags ...string) []string {
	return slices.Concat(c.release(chart(), agentTag()), []string{"--set=controller.createPoolCRDs=true"},
		flags)
}

// expose gives the Ingress its address.
func (c operated) expose(t *testing.T) {
	t.Helper()
	c.Outside.Eventually(t, c.kubectl("apply", "--filename=testdata/ingress.yaml",
		"--filename="+c.edit(t, readFile(t, "testdata/pool.yaml"), "ADDRESS", c.address))...)
	c.Outside.Eventually(t, "curl", "-sf", "-m", "2", c.address)
}

func (c operated) awaitRollouts(t *testing.T) {
	t.Helper()
	for _, namespace := range []string{"minato-system", "kube-system", "default"} {
		c.Kubectl(t, "rollout", "status", "--namespace="+namespace, "deployments", "--timeout=5m")
	}
	c.Kubectl(t, "rollout", "status", "--namespace=minato-system", "daemonset/minato-agent", "--timeout=5m")
}

// underTraffic makes a change during which no new connection may fail, and no query after one retry.
func (c operated) underTraffic(t *testing.T, name string, exposed bool, change func()) {
	t.Helper()
	ways := c.ways(t, "web", clusterIP, nodePort)[1:] // a drain ends the pod of the first one
	if exposed {
		ways = append(ways, c.ingress("web", c.address+":80"))
	}
	for i := range ways {
		ways[i].brief = true
	}
	t.Log(time.Now().Format(time.TimeOnly), name)
	c.expectNoLostName(t, func() { c.expectNoLoss(t, ways, change) })
}

// tool is a way of applying the chart.
type tool struct {
	helm                      string // empty: the objects are in no release
	install, again, uninstall func(*testing.T)
}

func (c operated) tools() map[string]tool {
	const namespace = "--namespace=minato-system"
	helm := func(program, verb string, args ...string) func(*testing.T) {
		return func(t *testing.T) { c.asAdmin(t, c.program(t, program), append([]string{verb}, args...)...) }
	}
	rendered := func(verbs ...string) func(*testing.T) {
		return func(t *testing.T) {
			for _, verb := range verbs {
				text := c.Outside.Run(t, append([]string{c.program(t, "helm"), "template"},
					c.today("--set=agent.poolNamespaceExists=true")...)...)
				c.Outside.Run(t, c.kubectl("apply", "--filename="+c.write(t, "namespace.yaml",
					"{apiVersion: v1, kind: Namespace, metadata: {name: metallb-system}}"))...)
				if verb == "replace" { // it can lose the race with a leader that renews its Lease
					text = strings.Join(slices.DeleteFunc(strings.Split(text, "\n---\n"), func(document string) bool {
						return strings.Contains(document, "\nkind: Lease")
					}), "\n---\n")
				}
				c.Kubectl(t, append(strings.Fields(verb), "--filename="+c.write(t, "rendered.yaml", text))...)
			}
		}
	}
	return map[string]tool{
		"helm4": {"helm", helm("helm", "install", c.today()...),
			helm("helm", "upgrade", c.today("--server-side=false", "--force-replace")...),
			helm("helm", "uninstall", "minato", namespace)},
		"helm3": {"helm3", helm("helm3", "install", c.today()...), helm("helm3", "upgrade", c.today("--force")...),
			helm("helm3", "uninstall", "minato", namespace)},
		"template": {"", rendered("apply"), rendered("apply", "apply --server-side --field-manager=other", "replace"),
			rendered("delete")},
		"update": {"helm", func(t *testing.T) {
			_, source := c.pushPrevious(t)
			c.Kubectl(t, "apply", "--filename="+source+"/deploy/crds.yaml")
			helm("helm", "install", c.release(source+"/deploy/chart", previousTag)...)(t)
		}, helm("helm", "upgrade", "minato", chart(), namespace, "--reuse-values", "--set=image.tag="+agentTag()),
			helm("helm", "uninstall", "minato", namespace)},
	}
}

// TestWeek does what an operator does, with each tool.
func TestWeek(t *testing.T) {
	for _, name := range []string{"helm4", "helm3", "template", "update"} {
		t.Run(name, func(t *testing.T) {
			c := newOperated(t, 3)
			c.week(t, c.tools()[name])
		})
	}
}

func (c operated) week(t *testing.T, with tool) {
	c.underTraffic(t, "install and switch", false, func() {
		with.install(t)
		c.minato(t, "migrate", "cluster", "--switch=proxy,dns")
	})
	c.expose(t)
	c.underTraffic(t, "apply again", true, func() {
		with.again(t)
		c.awaitRollouts(t)
		if with.helm != "" {
			c.expectNoUninstall(t, c.program(t, with.helm))
		}
	})
	c.expectLeastRights(t)
	c.underTraffic(t, "drain each node", true, func() {
		for _, n := range c.Nodes {
			c.Kubectl(t, "drain", n.Name, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=5m")
			c.Kubectl(t, "uncordon", n.Name)
			c.awaitRollouts(t)
		}
	})
	c.underTraffic(t, "stop the API", true, func() {
		c.killAPI(t)
		time.Sleep(*outage)
		c.startAPI(t)
	})
	c.forgetNode(t, c.Nodes[2])
	c.Outside.Eventually(t, c.doctor()...)
	c.Kubectl(t, "delete", "--filename=testdata/ingress.yaml")
	c.Kubectl(t, "delete", "ipaddresspools", "--namespace=metallb-system", "--all")
	c.underTraffic(t, "go back", false, func() {
		c.minato(t, "migrate", "cluster", "--revert=proxy,dns")
		with.uninstall(t)
	})
	c.expectNoTables(t)
}

// expectNoUninstall tries to uninstall, and makes the release usable again as the refusal says.
func (c operated) expectNoUninstall(t *testing.T, helm string) {
	t.Helper()
	_, err := c.Outside.Try(helm, "uninstall", "minato", "--namespace=minato-system",
		"--kubeconfig="+c.Kubeconfig("admin"))
	if err == nil || !strings.Contains(err.Error(), "minato migrate cluster --revert") {
		t.Fatalf("helm uninstall after a switch: %v", err)
	}
	t.Log(err)
	c.asAdmin(t, helm, "rollback", "minato", "2", "--namespace=minato-system")
	c.awaitRollouts(t)
}

func (c operated) expectLeastRights(t *testing.T) {
	t.Helper()
	for _, right := range []string{"patch services --subresource=status", "create leases", "list pods"} {
		_, err := c.Outside.Try(c.kubectl(append(strings.Fields("auth can-i "+right), "--namespace=kube-system",
			"--as=system:serviceaccount:minato-system:minato-agent")...)...)
		if err == nil || !strings.HasSuffix(err.Error(), "no\n") {
			t.Errorf("may a node %s? %v", right, err)
		}
	}
	pod := c.Kubectl(t, "get", "pods", "--namespace=kube-system", "--selector=app.kubernetes.io/name=minato-dns",
		"--output=jsonpath={.items[0].metadata.name}")
	for _, attempt := range []struct {
		from, change string
		allowed      bool
	}{
		{pod, `{"metadata":{"labels":{"k8s-app":"kube-dns"}}}`, true},
		{"another", `{"metadata":{"labels":{"k8s-app":"kube-dns"}}}`, false},
		{pod, `{"metadata":{"labels":{"more":"x"}}}`, false},
		{pod, `{"metadata":{"labels":{"k8s-app":null}}}`, false},
		{pod, `{"metadata":{"annotations":{"more":"x"}}}`, false},
		{pod, `{"spec":{"activeDeadlineSeconds":1000}}`, false},
	} {
		config := c.REST(t)
		config.Impersonate = rest.ImpersonationConfig{UserName: "system:serviceaccount:kube-system:minato-dns",
			Extra: map[string][]string{"authentication.kubernetes.io/pod-name": {attempt.from}}}
		_, err := kubernetes.NewForConfigOrDie(config).CoreV1().Pods("kube-system").Patch(t.Context(), pod,
			types.MergePatchType, []byte(attempt.change), metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
		if (err == nil) != attempt.allowed || err != nil && !strings.Contains(err.Error(), "minato-dns-label") {
			t.Errorf("pod %s sends %s for %s: %v", attempt.from, attempt.change, pod, err)
		}
	}
}

func (c operated) doctor() []string {
	return []string{os.Getenv("MINATO_BIN"), "doctor", "--kubeconfig=" + c.Kubeconfig("admin")}
}

// forgetNode takes from a node all that a new one lacks. Its next agent must find the API without a proxy.
func (c operated) forgetNode(t *testing.T, n *Machine) {
	t.Helper()
	c.Outside.Eventually(t, c.kubectl("label", "node", n.Name, "minato.io/agent=off")...)
	n.Eventually(t, "sh", "-c", "! pgrep -af '^/minato-agent' | grep -v -e --workload=")
	n.Run(t, "sh", "-ec", c.bin+"minato-agent --cleanup; rm -r /var/lib/minato-agent")
	connect := []string{"curl", "-sf", "-m", "2", "--local-port", "20080", clusterIP}
	if _, err := n.Try(connect...); err == nil {
		t.Fatal("the node has Services without an agent")
	}
	c.Kubectl(t, "label", "node", n.Name, "minato.io/agent-")
	n.Eventually(t, "curl", "-sf", "-m", "2", clusterIP)
	n.Run(t, append(connect, "-m", "10")...) // the kernel must have forgotten the first attempt
}
