//go:build linux

package kubeadm

import (
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"

	"minato/test/kit/world"
)

// TestArticles runs tests of test/e2e/walkthrough here: the steps of three articles about Services, each with the names
// and addresses of its own cluster.
func TestArticles(t *testing.T) {
	for test, article := range map[string]struct {
		layout Layout
		images []string
	}{
		"TestC_NodePort": {Layout{
			LAN: "192.168.0.0/24", PodCIDR: "10.42.0.0/16", ServiceCIDR: "10.43.0.0/16",
			Nodes: []Host{{"192.168.0.11", "192.168.0.11"}, {"192.168.0.12", "192.168.0.12"}},
		}, []string{"nginx"}},
		"TestD_Expose": {Layout{
			LAN: "192.168.3.0/24", PodCIDR: Default.PodCIDR, ServiceCIDR: Default.ServiceCIDR,
			Nodes: []Host{{"raspi001", "192.168.3.32"}, {"raspi002", "192.168.3.33"}, {"raspi003", "192.168.3.34"}},
			// The article has the range 192.168.3.0/8, which is refused by default.
			APIFlags: []string{"--feature-gates=StrictIPCIDRValidation=false"},
		}, []string{"nginx", "nginx:1.12", "redis:3.2", "centos:7"}},
		"TestE_Names": {Layout{
			LAN: Default.LAN, PodCIDR: Default.PodCIDR, ServiceCIDR: Default.ServiceCIDR,
			Nodes: []Host{{"ubuntu01", "172.30.0.11"}},
		}, []string{"nginx", "thr3a/debugger"}},
	} {
		t.Run(test, func(t *testing.T) {
			article.layout.Compact = true // the articles name all their nodes
			c := NewWith(t, article.layout, article.images...)
			c.Kubectl(t, "create", "namespace", "metallb-system")
			dns, err := os.ReadFile("testdata/kube-dns.yaml")
			if err != nil {
				t.Fatal(err)
			}
			c.Kubectl(t, "apply", "--filename="+c.edit(t, string(dns), "10.96.0.10", c.layout.dns()))
			c.installAgents(t)
			c.Kubectl(t, "annotate", "ingressclass", "minato", "ingressclass.kubernetes.io/is-default-class=true")
			toMinato, _ := documentedPatches(t)
			c.shell(t, toMinato)
			c.walkThrough(t, test)
		})
	}
}

// walkThrough runs a test of test/e2e/walkthrough on this cluster.
func (c *Cluster) walkThrough(t *testing.T, test string) {
	t.Helper()
	existing := world.Existing{Host: c.network.Host.Path(), Internet: c.network.Internet.Path(),
		Kubeconfig: c.Kubeconfig("admin"), Nodes: map[string]int{}}
	for _, n := range c.Nodes {
		existing.Nodes[n.Name] = n.pid
	}
	text, err := json.Marshal(existing)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("go", "test", "-C", "../../..", "-count=1", "-v", "-run=^"+test+"$", "./test/e2e/walkthrough")
	flags := strings.ReplaceAll(os.Getenv("GOFLAGS"), "-mod=mod", "") // that one is for the module of this package
	cmd.Env = append(os.Environ(), "GOFLAGS="+flags,
		world.ExistingVariable+"="+c.write(t, "existing.json", string(text)))
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		t.Errorf("%s: %v", test, err)
	}
}
