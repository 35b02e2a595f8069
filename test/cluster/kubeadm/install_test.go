//go:build linux

package kubeadm

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// installAgents installs minato from deploy/, as a user does, and waits until all nodes have an agent. Each pair of
// edits replaces a text of the manifest.
func (c *Cluster) installAgents(t *testing.T, edits ...string) {
	t.Helper()
	c.pushAgent(t)
	c.Kubectl(t, "apply", "--filename="+c.manifest(t, edits...))
	c.waitForAgents(t)
}

// manifest writes deploy/, or the release's file of it, with the addresses of the cluster and of its registry.
func (c *Cluster) manifest(t *testing.T, edits ...string) string {
	t.Helper()
	var text string
	if file := released("minato-agent.yaml"); file != "" {
		text = readFile(t, file)
	} else {
		text = c.Kubectl(t, "kustomize", "../../../deploy")
	}
	return c.edit(t, text, append(edits,
		"localhost/minato-agent:"+agentTag(), c.taggedAgentImage(),
		`# api-server: ["192.168.1.10:6443"]`, `api-server: ["`+c.Control.Addr+`:6443"]`,
		"# service-cidr: [10.96.0.0/12]", "service-cidr: ["+c.layout.ServiceCIDR+"]")...)
}

// edit writes a manifest to a file, after replacing the first text of each pair by the second one.
func (c *Cluster) edit(t *testing.T, manifest string, edits ...string) string {
	t.Helper()
	for i := 0; i < len(edits); i += 2 {
		if strings.Count(manifest, edits[i]) != 1 {
			t.Fatalf("the manifest does not have %q exactly once:\n%s", edits[i], manifest)
		}
		manifest = strings.Replace(manifest, edits[i], edits[i+1], 1)
	}
	return c.write(t, "manifest.yaml", manifest)
}

func (c *Cluster) waitForAgents(t *testing.T) {
	t.Helper()
	c.Kubectl(t, "rollout", "status", "--namespace=kube-system", "daemonset/minato-agent", "--timeout=5m")
}

// The steps of docs/start/without-helm.md, in another order: the first agents find no kube-proxy that could lead them
// to the API.
func TestInstallation(t *testing.T) {
	c := New(t, "nginx:1.12")
	c.testComponents(t)
	c.installAgents(t, "components: [", "metrics-address: 0.0.0.0\n    components: [")
	toMinato, toCoreDNS := documentedPatches(t)
	c.StartAddon(t, "coredns")
	c.shell(t, toMinato)
	ways := c.startServices(t)
	c.Kubectl(t, "apply", "-f", "testdata/ingress.yaml")
	c.expectAnswers(t)
	withIngress := slices.Clone(ways)
	for _, n := range c.Nodes {
		c.Outside.Eventually(t, "curl", "-sf", "-m", "2", n.Addr)
		withIngress = append(withIngress, c.ingress("web", n.Addr+":80"))
	}
	c.expectDashboard(t)
	t.Log("a rolling update")
	c.expectNoLostQuestion(t, func() {
		c.expectNoLoss(t, withIngress, func() {
			c.Kubectl(t, "rollout", "restart", "--namespace=kube-system", "daemonset/minato-agent")
			c.waitForAgents(t)
			c.expectAnswers(t)
		})
	})
	c.expectRights(t)
	c.expectNoLostName(t, func() {
		c.expectNoLoss(t, ways, func() {
			t.Log("back to CoreDNS and kube-proxy")
			c.shell(t, toCoreDNS)
			var stop []func()
			for _, n := range c.members() {
				stop = append(stop, c.StartProxy(t, KubeProxy, n))
			}
			c.removeAgents(t)
			c.expectAnswers(t)

			t.Log("from kube-proxy and CoreDNS to minato")
			c.installAgents(t)
			for _, stop := range stop {
				stop()
			}
			c.shell(t, toMinato)
			c.expectAnswers(t)
		})
	})
	c.expectRights(t)
}

// startServices starts two Services with pods of their own, and returns all ways to them.
func (c *Cluster) startServices(t *testing.T) (ways []way) {
	t.Helper()
	web, err := os.ReadFile("testdata/web.yaml")
	if err != nil {
		t.Fatal(err)
	}
	shop := strings.NewReplacer("web", "shop", "10.96.0.80", "10.96.0.81", "30080", "30081").Replace(string(web))
	c.Kubectl(t, "apply", "-f", "testdata/web.yaml", "-f", c.write(t, "shop.yaml", shop))
	for service, at := range map[string]string{"web": "192.0.2.80", "shop": "192.0.2.81"} {
		c.Kubectl(t, "rollout", "status", "deployment/"+service, "--timeout=3m")
		c.Kubectl(t, "patch", "service", service, "--patch", `{"spec":{"type":"LoadBalancer"}}`)
		c.Kubectl(t, "patch", "service", service, "--subresource=status", "--patch",
			fmt.Sprintf(`{"status":{"loadBalancer":{"ingress":[{"ip":%q}]}}}`, at))
		c.Outside.Run(t, "ip", "route", "add", at, "via", c.Nodes[len(ways)].Addr) // as a cloud's load balancer sends it
		c.Outside.Eventually(t, "curl", "-sf", "-m", "2", at)
		ways = append(ways, c.outside(service, at+":80"))
	}
	return slices.Concat(ways, c.ways(t, "web", clusterIP, nodePort), c.ways(t, "shop", "10.96.0.81:80", ":30081"))
}

// removeAgents removes minato from the cluster, and its rules from the nodes.
func (c *Cluster) removeAgents(t *testing.T) {
	t.Helper()
	c.Kubectl(t, "delete", "--filename="+c.manifest(t), "--cascade=foreground")
	archive, image := c.agentArchive()
	for _, n := range c.members() {
		// This namespace of containerd has no image yet, so the file has to be enough, as on clusters without a registry.
		n.Run(t, "ctr", "--namespace=cleanup", "images", "import", archive)
		n.Run(t, "ctr", "--namespace=cleanup", "run", "--rm", "--net-host", "--cap-add=CAP_NET_ADMIN",
			image, "cleanup", "/minato-agent", "--cleanup")
		if left := n.Run(t, "nft", "list", "tables"); strings.Contains(left, "minato") {
			t.Errorf("%s still has tables of minato:\n%s", n.Name, left)
		}
	}
}

// testComponents runs each component as an account that has only the rights in the component's own files of deploy/.
func (c *Cluster) testComponents(t *testing.T) {
	admin, err := os.ReadFile(c.Kubeconfig("admin"))
	if err != nil {
		t.Fatal(err)
	}
	account := c.write(t, "account.kubeconfig", strings.Replace(string(admin), `token: "admin"`,
		`token: "admin", as: "system:serviceaccount:kube-system:minato-agent"`, 1))
	for leaders, component := range []string{"proxy", "dns", "loadbalancer", "ingress"} {
		files := []string{"--filename=../../../deploy/proxy.yaml"}
		if component != "proxy" {
			files = append(files, "--filename=../../../deploy/leader.yaml", "--filename=../../../deploy/"+component+".yaml")
		}
		if component == "ingress" {
			files = append(files, "--filename=../../../deploy/gateway.yaml")
		}
		c.Kubectl(t, append([]string{"apply"}, files...)...)
		node, state := c.Nodes[0], "--state-dir=/var/lib/"+component
		stop := c.start(t, node, "minato-agent", "--components="+component, "--kubeconfig="+account, state)
		node.Eventually(t, c.bin+"minato-agent", "--started", state)
		node.Eventually(t, "sh", "-c", fmt.Sprintf(
			`test $(grep -c "this agent is the leader" /var/log/minato-agent.log) = %d`, leaders))
		stop()
		c.Kubectl(t, append([]string{"delete"}, files...)...)
	}
	expectAllowed(t, filepath.Join(c.dir, "node1", "log", "minato-agent.log"))
}

// expectRights checks that the API has refused nothing to the installed agents.
func (c *Cluster) expectRights(t *testing.T) {
	t.Helper()
	logs, err := filepath.Glob(filepath.Join(c.dir, "node*", "log", "pods", "kube-system_minato-agent-*", "agent", "*.log"))
	if err != nil || len(logs) == 0 {
		t.Fatalf("find the logs of the agents: %v", err)
	}
	expectAllowed(t, logs...)
}

// expectAllowed checks the logs of agents for refused requests.
func expectAllowed(t *testing.T, logs ...string) {
	t.Helper()
	for _, file := range logs {
		log, err := os.ReadFile(file)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the kubelet has just removed the pod
		}
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, "forbidden") {
				t.Errorf("deploy/ lacks a right: %s", line)
			}
		}
	}
}
