//go:build linux

package kubeadm

import (
	"cmp"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestCoreDNSChart moves away from CoreDNS's Helm chart with the values and commands that minato prints.
// MINATO_COREDNS_CHART names a copy of the real chart; the default is an imitation.
func TestCoreDNSChart(t *testing.T) {
	for _, helm := range []string{"helm", "helm3"} {
		t.Run(helm, func(t *testing.T) {
			layout := Default
			layout.Nodes, layout.Compact, layout.Addons = layout.Nodes[:2], true, true
			NewWith(t, layout).leaveCoreDNSChart(t, helm)
		})
	}
}

func (c *Cluster) leaveCoreDNSChart(t *testing.T, helm string) {
	const system = "--namespace=kube-system"
	get := func(object, path string) string {
		return strings.TrimSpace(c.Kubectl(t, "get", system, object, "--output=jsonpath="+path))
	}
	image := get("deployment/coredns", "{.spec.template.spec.containers[0].image}")
	colon := strings.LastIndex(image, ":")
	upgrade := func(values string, flags ...string) {
		c.asAdmin(t, c.program(t, helm), append([]string{"upgrade", "--install", "coredns", system, "--wait",
			cmp.Or(os.Getenv("MINATO_COREDNS_CHART"), "testdata/coredns-chart"),
			"--set=image.repository=" + image[:colon] + ",image.tag=" + image[colon+1:],
			"--values=testdata/coredns-values.yaml", "--values=" + c.write(t, "values.yaml", values)}, flags...)...)
	}
	printed := func(start string) string {
		report := c.Outside.Run(t, os.Getenv("MINATO_BIN"), "migrate", "cluster", "--kubeconfig="+c.Kubeconfig("admin"))
		found := regexp.MustCompile("`(" + regexp.QuoteMeta(start) + "[^`]*)`").FindStringSubmatch(report)
		if found == nil {
			t.Fatalf("the check does not print %s:\n%s", start, report)
		}
		return found[1]
	}
	lasting := func() string {
		return get("service/kube-dns", "{.metadata.uid} {.spec.clusterIP}") + get("configmap/coredns", "{.data}")
	}
	c.pushAgent(t)
	c.Kubectl(t, "delete", system, "deployment/coredns", "service/kube-dns", "configmap/coredns", "--cascade=foreground")
	upgrade("{}")
	c.expectKubeDNS(t)
	before, selector := lasting(), get("service/kube-dns", "{.spec.selector}")
	c.expectRefusal(t, "dns.watchPods=true", os.Getenv("MINATO_BIN"), "migrate", "cluster", "--switch=dns")
	c.installChart(t, "--set=ingress.enabled=false,dns.watchPods=true")
	c.awaitPods(t, time.Time{})

	c.expectNoLostQuestion(t, func() {
		wide := printed("{service")
		c.minato(t, "migrate", "cluster", "--switch=dns") // also without those values
		upgrade(printed("{replicaCount"))
		if replicas := get("deployment/coredns", "{.spec.replicas}"); replicas != "0" {
			t.Errorf("after the upgrade, CoreDNS has %s replicas", replicas)
		}
		upgrade(wide)
		c.minato(t, "migrate", "cluster", "--revert=dns")
		if now := get("service/kube-dns", "{.spec.selector}"); now != selector {
			t.Errorf("after the revert, the selector is %s, want %s", now, selector)
		}
		upgrade("{replicaCount: 3}") // Helm may change the fields again

		upgrade(wide, "--set=replicaCount=3") // a pod of CoreDNS that Helm ends can refuse queries after its lameduck
		c.minato(t, "migrate", "cluster", "--switch=dns")
		uninstall := strings.Fields(printed("helm uninstall coredns"))[1:]
		c.shell(t, printed("kubectl annotate"))
		upgrade(printed("{deployment"))
		c.asAdmin(t, c.program(t, helm), uninstall...)
		c.expectRefusal(t, "no Deployment of CoreDNS", os.Getenv("MINATO_BIN"), "migrate", "cluster", "--revert=dns")
		c.Kubectl(t, "rollout", "restart", system, "deployment/minato-dns")
		c.Kubectl(t, "rollout", "status", system, "deployment/minato-dns", "--timeout=5m")
	})

	q, node := questions(c.Nodes[0]), c.Nodes[0].Addr // kube-proxy's pod has this address
	dashed := strings.ReplaceAll(node, ".", "-")
	q.Names = map[string]string{"db.corp.test.": "192.0.2.7", dashed + ".kube-system.pod.cluster.local.": node,
		dashed + ".default.pod.cluster.local.": node}
	for name := range q.Names {
		if err := q.Ask(name); (err != nil) != strings.Contains(name, ".default.") {
			t.Errorf("%s: got the error %v", name, err)
		}
	}
	c.helm(t, "uninstall", "minato", "--namespace=minato-system", "--no-hooks")
	if after := lasting(); after != before {
		t.Errorf("the Service and the Corefile were\n%s\nand are\n%s", before, after)
	}
}
