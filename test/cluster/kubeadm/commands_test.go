//go:build linux

package kubeadm

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/test/kit/testenv"
)

// TestFiveCommands follows docs/start/install.md while clients use the Services and DNS. Before the way back, each
// workload crashes in turn on one node.
func TestFiveCommands(t *testing.T) {
	layout := Default
	layout.Compact, layout.Addons, layout.Flannel = true, true, true
	c := NewWith(t, layout, "nginx:1.12")
	c.pushAgent(t)
	c.startWeb(t)
	services := c.ways(t, "web", clusterIP, nodePort)

	c.losslessly(t, "install, and uninstall without a switch", services, func() {
		c.installChart(t)
		c.awaitPods(t, time.Time{})
		c.helm(t, "uninstall", "minato", "--namespace=minato-system")
		c.Kubectl(t, "wait", "--for=delete", "pods", "--all", "--namespace=minato-system", "--timeout=3m")
	})
	c.expectNoTables(t)

	c.losslessly(t, "check, install, switch and verify", services, func() {
		c.minato(t, "migrate", "cluster")
		c.installChart(t)
		c.minato(t, "migrate", "cluster", "--switch=proxy,dns")
		c.minato(t, "verify")
	})
	c.expectAlone(t)
	c.expectInUse(t, "--namespace=kube-system", "service/kube-dns", "configmap/coredns", "configmap/kube-proxy")
	c.expectNoSecrets(t, "minato-system")
	c.crashWorkloads(t, services)
	c.losslessly(t, "go back", services, func() {
		c.minato(t, "migrate", "cluster", "--revert=proxy,dns")
		c.helm(t, "uninstall", "minato", "--namespace=minato-system")
	})
	c.expectNoTables(t)
}

// startWeb waits until the Service web and DNS work on every node.
func (c *Cluster) startWeb(t *testing.T) {
	t.Helper()
	c.Kubectl(t, "apply", "--filename=testdata/web.yaml")
	c.awaitWeb(t)
}

// awaitWeb waits until DNS and the Service web work on all nodes. A proxy still refuses connections for a moment after
// the pods have become ready.
func (c *Cluster) awaitWeb(t *testing.T) {
	t.Helper()
	c.awaitPods(t, time.Time{})
	c.expectKubeDNS(t)
	for _, n := range c.Nodes {
		n.Eventually(t, "curl", "-sf", "-m", "2", clusterIP)
	}
}

// crashWorkloads keeps each workload down for a while on a node that has all three. The others must go on there.
func (c *Cluster) crashWorkloads(t *testing.T, services []way) {
	c.Kubectl(t, "apply", "--filename=testdata/ingress.yaml")
	const dns, ingress = "^/minato-agent .*--workload=dns", "^/minato-agent .*--workload=ingress"
	i := slices.IndexFunc(c.Nodes, func(n *Machine) bool {
		_, err := n.Try("sh", "-ec", `pgrep -f "$1"; pgrep -f "$2"`, "sh", dns, ingress)
		return err == nil
	})
	if i < 0 {
		t.Fatal("no node has both a DNS pod and an Ingress pod")
	}
	n := c.Nodes[i]
	front := n.Addr + ":" + c.Kubectl(t, "get", "service", "--namespace=minato-system", "minato-ingress",
		"--output=jsonpath={.spec.ports[?(@.port==80)].nodePort}") // its policy is Local
	c.Outside.Eventually(t, "curl", "-sf", "-m", "2", front)
	all := append([]way{c.ingress("web", front)}, services...)
	// The kubelet restarts a container at once, and the second time after 10 s.
	crash := func(find string) {
		for range 2 {
			n.Eventually(t, "sh", "-c", "kill -9 $("+find+")")
			time.Sleep(time.Second)
		}
		n.Eventually(t, "sh", "-c", find)
		c.awaitPods(t, time.Time{})
	}

	c.losslessly(t, "the agent of "+n.Name+" crashes", all, func() {
		crash("pgrep -af ^/minato-agent | grep -v -e --workload= -e --started | cut -d' ' -f1 | grep .")
	})
	t.Log("its DNS pod crashes")
	c.expectNoLoss(t, all, func() { crash("pgrep -f '" + dns + "'") })
	c.expectKubeDNS(t)
	c.losslessly(t, "its Ingress pod crashes", services, func() { crash("pgrep -f '" + ingress + "'") })
	c.Outside.Eventually(t, "curl", "-sf", "-m", "2", front)
	c.Kubectl(t, "delete", "--filename=testdata/ingress.yaml")
}

// losslessly makes a change, during which no connection and no DNS query may fail.
func (c *Cluster) losslessly(t *testing.T, name string, ways []way, change func()) {
	t.Helper()
	t.Log(time.Now().Format(time.TimeOnly), name)
	c.expectNoLostQuestion(t, func() { c.expectNoLoss(t, ways, change) })
}

// minato runs the command line as an administrator does.
func (c *Cluster) minato(t *testing.T, args ...string) {
	t.Helper()
	c.asAdmin(t, testenv.Minato(t), args...)
}

func (c *Cluster) helm(t *testing.T, args ...string) {
	t.Helper()
	c.asAdmin(t, c.program(t, "helm"), append(args, "--repository-cache="+c.dir)...)
}

func (c *Cluster) asAdmin(t *testing.T, program string, args ...string) {
	t.Helper()
	start := time.Now()
	out := c.Outside.Run(t, slices.Concat([]string{program}, args, []string{"--kubeconfig=" + c.Kubeconfig("admin")})...)
	t.Logf("%s %s took %s:\n%s", start.Format(time.TimeOnly), args, time.Since(start).Round(time.Second), out)
}

func chart() string { return cmp.Or(released("minato-chart.tgz"), "../../../deploy/chart") }

// installChart is the second command of docs/start/install.md.
func (c *Cluster) installChart(t *testing.T, flags ...string) {
	t.Helper()
	c.helm(t, append([]string{"install", "minato", chart(), "--namespace=minato-system",
		"--create-namespace", "--set=image.repository=" + c.agentImage() + ",image.tag=" + agentTag()}, flags...)...)
}

// expectAlone checks that neither kube-proxy, nor its rules, nor kubeadm's CoreDNS can give the next results.
func (c *Cluster) expectAlone(t *testing.T) {
	t.Helper()
	for _, n := range c.Nodes {
		n.Eventually(t, "sh", "-c", "! pgrep -a -f '^(/usr/local/bin/kube-proxy|coredns) '")
		rules := n.Run(t, "sh", "-ec", "iptables-save; ip6tables-save; nft list tables 2>/dev/null")
		if strings.Contains(rules, "KUBE-SVC-") || strings.Contains(rules, "kube-proxy") {
			t.Errorf("%s still has rules of kube-proxy:\n%s", n.Name, rules)
		}
	}
}

// expectInUse checks that the API refuses to delete each of the objects.
func (c *Cluster) expectInUse(t *testing.T, namespaceFlag string, objects ...string) {
	t.Helper()
	for _, object := range objects {
		_, err := c.Outside.Try(c.kubectl("delete", "--dry-run=server", namespaceFlag, object)...)
		if err == nil || !strings.Contains(err.Error(), "remove its label minato.io/in-use") {
			t.Errorf("deleting %s gives the error %v", object, err)
		}
	}
}

func (c *Cluster) expectNoSecrets(t *testing.T, namespace string) {
	t.Helper()
	agents := "--as=system:serviceaccount:" + namespace + ":minato-agent"
	if _, err := c.Outside.Try(c.kubectl("auth", "can-i", "list", "secrets", "-A", agents)...); err == nil ||
		!strings.HasSuffix(err.Error(), "no\n") {
		t.Errorf("may the agents list all Secrets? %v", err)
	}
}

func (c *Cluster) expectNoTables(t *testing.T) {
	t.Helper()
	for _, n := range c.members() {
		if left := n.Run(t, "nft", "list", "tables"); strings.Contains(left, "minato") {
			t.Errorf("%s still has tables of minato:\n%s", n.Name, left)
		}
	}
}
