//go:build linux

package kubeadm

import (
	"strings"
	"testing"
)

// The cluster has no kube-proxy, so only minato can make the ClusterIP answer.
func TestAClusterIPAnswersFromANodeWithTheChart(t *testing.T) {
	layout := Default
	layout.Nodes, layout.Compact = layout.Nodes[:2], true
	c := NewWith(t, layout, "nginx:1.12")
	c.pushAgent(t)
	c.installChart(t, "--set=dns.serve=true,dns.clusterIP="+layout.dns())
	c.Kubectl(t, "apply", "--filename=testdata/web.yaml")
	c.Kubectl(t, "expose", "deployment/web", "--name=inner", "--port=80", "--cluster-ip=10.96.0.81")
	c.Kubectl(t, "rollout", "status", "deployment/web", "--timeout=3m")

	for _, n := range c.Nodes {
		if page := n.Eventually(t, "curl", "-sSf", "-m", "2", "10.96.0.81"); !strings.HasPrefix(page, "web-") {
			t.Errorf("from %s: got the page %q, want the name of a pod of web", n.Name, page)
		}
	}
}
