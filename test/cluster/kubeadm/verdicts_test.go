//go:build linux

package kubeadm

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestVerdicts compares `explain --kubeconfig` with real connections through kube-proxy and CoreDNS, on a cluster that
// has nothing of minato, and whose pods have addresses outside the ranges of their Nodes.
func TestVerdicts(t *testing.T) {
	layout := Default
	layout.Nodes, layout.Compact, layout.Addons, layout.OwnIPAM = layout.Nodes[:2], true, true, true
	c := NewWith(t, layout, "busybox")
	c.Kubectl(t, "apply", "-f", "testdata/explained.yaml")
	c.Kubectl(t, "wait", "--for=condition=Ready", "pods", "--all", "--timeout=3m")
	// This stands in for a load balancer whose health checks have chosen node2.
	c.Kubectl(t, "patch", "service/web", "--subresource=status",
		`--patch={"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.80"}]}}}`)
	c.Outside.Run(t, "ip", "route", "add", "192.0.2.80", "via", c.Nodes[1].Addr)
	corefile := c.Kubectl(t, "-n", "kube-system", "get", "configmap/coredns", "-o", "jsonpath={.data.Corefile}")
	c.Kubectl(t, "-n", "kube-system", "delete", "configmap/coredns")
	c.Kubectl(t, "-n", "kube-system", "create", "configmap", "coredns", "--from-literal=Corefile="+strings.Replace(corefile,
		"errors", "errors\nrewrite name shop.example.org web.default.svc.cluster.local", 1))
	c.Kubectl(t, "-n", "kube-system", "delete", "pods", "-l", "k8s-app=kube-dns")

	admin, err := os.ReadFile(c.Kubeconfig("admin"))
	if err != nil {
		t.Fatal(err)
	}
	token := strings.TrimSpace(c.Kubectl(t, "create", "token", "viewer"))
	c.write(t, "viewer.kubeconfig", strings.Replace(string(admin), `token: "admin"`, "token: "+token, 1))

	const pod = "pod/client"
	c.expectVerdict(t, "admin", "web:80", pod, "delivered")
	c.expectVerdict(t, "admin", "192.0.2.80:80", "lan", "delivered")
	c.expectVerdict(t, "admin", c.Nodes[1].Addr+":30080", "lan", "delivered")
	c.expectVerdict(t, "admin", c.Nodes[0].Addr+":30080", "lan", "dropped")
	c.expectVerdict(t, "admin", "host:9100", pod, "delivered")
	c.expectVerdict(t, "admin", "shop.example.org:80", pod, "delivered")
	c.expectVerdict(t, "admin", "legacy.example:80", pod, "delivered")
	c.expectVerdict(t, "admin", "web:8080", pod, "dropped")
	c.expectVerdict(t, "admin", "typo:80", pod, "refused")
	c.expectVerdict(t, "viewer", "web:80", pod, "delivered")
	c.expectVerdict(t, "viewer", "typo:80", pod, "refused")
	c.expectVerdict(t, "viewer", c.Nodes[0].Addr+":30080", "lan", "dropped")
	c.Kubectl(t, "-n", "kube-system", "scale", "deployment/coredns", "--replicas=0")
	// The servers stop answering before the API learns that their endpoints no longer serve.
	c.Kubectl(t, "-n", "kube-system", "wait", "--for=delete", "pods", "-l", "k8s-app=kube-dns", "--timeout=3m")
	c.expectVerdict(t, "admin", "web:80", pod, "no such name")
	c.expectVerdict(t, "admin", "10.96.0.80:80", pod, "delivered")
}

// expectVerdict waits until the cluster has followed its objects, which the real connection shows. Then it asks once.
func (c *Cluster) expectVerdict(t *testing.T, user, to, from, want string) {
	t.Helper()
	// The server has no page, so its error 404 is the sign of a delivered connection.
	sign := regexp.MustCompile(map[string]string{"delivered": "404", "refused": "refused", "dropped": "timed out|code 143|Terminated",
		"no such name": "bad address"}[want])
	client := c.kubectl("exec", from, "--", "timeout", "8", "wget", "-qO-", "http://"+to)
	if from == "lan" {
		client = []string{"curl", "-fsS", "-m", "3", "http://" + to}
	}
	for start := time.Now(); ; time.Sleep(time.Second) {
		_, err := c.Outside.Try(client...)
		if err != nil && sign.MatchString(err.Error()) {
			break
		} else if time.Since(start) > 90*time.Second {
			t.Errorf("the real connection to %s is not %s: %v", to, want, err)
			return
		}
	}
	out := c.Outside.Run(t, "sh", "-c", `"$@" || true`, "sh", // the exit code is the verdict
		os.Getenv("MINATO_BIN"), "explain", to, "--from", from, "--kubeconfig="+c.Kubeconfig(user))
	if t.Log(out); !regexp.MustCompile(`^verdict +` + want).MatchString(out) {
		t.Errorf("as %s, explain does not call the connection to %s %s", user, to, want)
	}
}
