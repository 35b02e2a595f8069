//go:build linux

package kubeadm

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/test/kit/load"
)

// TestDNS moves the DNS Service to the agents and back, with the commands of docs/migrate/coredns.md. Two nodes have an
// agent, and the third one has kube-proxy alone.
func TestDNS(t *testing.T) {
	c := New(t, "centos:7")
	toMinato, toCoreDNS := documentedPatches(t)
	c.Kubectl(t, "label", "nodes", "node1", "node2", "agent=yes")
	c.Kubectl(t, "apply", "--filename=testdata/kube-dns.yaml", "--filename=testdata/dns.yaml")
	defer c.StartProxy(t, KubeProxy, c.Nodes[2])()
	c.installAgents(t, "hostNetwork: true", `hostNetwork: true
      nodeSelector: {agent: "yes"}`)
	spec := func() string {
		return c.Kubectl(t, "get", "service", "--namespace=kube-system", "kube-dns", "--output=jsonpath={.spec}")
	}
	before := spec()

	c.shell(t, toMinato)
	c.expectNames(t)
	c.expectOwnAgent(t)
	c.Outside.Eventually(t, "sh", "-c", strings.Join(c.kubectl("get", "events", "--namespace=kube-system",
		"--field-selector=involvedObject.name=coredns,reason=NotSupported"), " ")+" | grep dnssec")
	c.expectNoLostQuestion(t, func() {
		c.Kubectl(t, "rollout", "restart", "--namespace=kube-system", "daemonset/minato-agent")
		c.waitForAgents(t)
	})
	c.expectRights(t)

	c.shell(t, toCoreDNS)
	if after := spec(); after != before {
		t.Errorf("the DNS Service was\n%s\nand after the way back it is\n%s", before, after)
	}
}

// expectNames asks from a pod on each node.
func (c *Cluster) expectNames(t *testing.T) {
	t.Helper()
	c.Kubectl(t, "rollout", "status", "daemonset/client", "--timeout=3m")
	for pod := range strings.FieldsSeq(c.Kubectl(t, "get", "pods", "--selector=app=client", "--output=name")) {
		for question, want := range map[string]string{
			"+search kubernetes.default": "10.96.0.1", "+search +tcp kubernetes.default": "10.96.0.1",
			"-x 10.96.0.10": "kube-dns.kube-system.svc.cluster.local.", "printer.example": "192.0.2.7",
		} {
			c.Outside.Eventually(t, c.kubectl("exec", pod, "--", "sh", "-c",
				`answer=$(dig +short `+question+`); echo "$answer"; [ "$answer" = `+want+` ]`)...)
		}
	}
}

// expectKubeDNS waits until every node gets an answer.
func (c *Cluster) expectKubeDNS(t *testing.T) {
	t.Helper()
	for _, n := range c.Nodes {
		q := questions(n)
		for start := time.Now(); q.Ask("kubernetes.default.svc.cluster.local.") != nil; time.Sleep(100 * time.Millisecond) {
			if time.Since(start) > 3*time.Minute {
				t.Fatalf("no DNS on %s", n.Name)
			}
		}
	}
}

// expectOwnAgent asks on node1, and checks that the agent of node2 gets no question.
func (c *Cluster) expectOwnAgent(t *testing.T) {
	t.Helper()
	asked := func() string {
		return c.Nodes[1].Run(t, "sh", "-c", "curl -s 127.0.0.1:10249/metrics | grep ^coredns_dns_requests_total")
	}
	before, q := asked(), questions(c.Nodes[0])
	for name := range q.Names {
		for range 50 {
			if err := q.Ask(name); err != nil {
				t.Error(err)
			}
		}
	}
	if after := asked(); after != before {
		t.Errorf("the agent of node2 gets questions of node1: it had\n%s\nand has\n%s", before, after)
	}
}

// questions are those of a program on a node.
func questions(n *Machine) *load.Questions {
	return &load.Questions{From: load.Source{NS: n.NS, DNS: "10.96.0.10:53"}, Waiting: 50,
		Names: map[string]string{"kubernetes.default.svc.cluster.local.": "10.96.0.1"}}
}

// expectNoLostQuestion asks 200 questions a second from each node while f runs.
func (c *Cluster) expectNoLostQuestion(t *testing.T, f func()) {
	t.Helper()
	c.ask(t, false, f)
}

// expectNoLostName does the same, but like resolvers it asks again when there is no answer. One that is on its way
// while its server leaves the DNS Service can be lost: see package conntrack.
func (c *Cluster) expectNoLostName(t *testing.T, f func()) {
	t.Helper()
	c.ask(t, true, f)
}

func (c *Cluster) ask(t *testing.T, again bool, f func()) {
	t.Helper()
	for i, q := range c.askDuring(t, again, f) {
		if len(q.Lost) > 0 {
			t.Errorf("%s lost %d queries", c.Nodes[i].Name, len(q.Lost))
		}
	}
}

// askDuring asks from each node while f runs, and logs and returns the results of each node.
func (c *Cluster) askDuring(t *testing.T, again bool, f func()) []*load.Questions {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var asking sync.WaitGroup
	var all []*load.Questions
	for _, n := range c.Nodes {
		q := questions(n)
		q.Again = again
		all = append(all, q)
		asking.Go(func() { q.Run(ctx) })
	}
	f()
	cancel()
	asking.Wait()
	for i, q := range all {
		t.Logf("%s: %d questions, %d asked twice, %d lost", c.Nodes[i].Name, q.Asked, q.Twice, len(q.Lost))
		if len(q.Lost) > 0 {
			t.Logf("the first and the last: %v, %v", q.Lost[0], q.Lost[len(q.Lost)-1])
		}
	}
	return all
}

// documentedPatches returns the commands that make the agents the endpoints of the DNS Service, and CoreDNS again.
func documentedPatches(t *testing.T) (toMinato, toCoreDNS string) {
	t.Helper()
	text, err := os.ReadFile("../../../docs/migrate/coredns.md")
	if err != nil {
		t.Fatal(err)
	}
	patch := regexp.MustCompile("(?s)```\n(kubectl [^`]* patch service kube-dns .*?)```")
	found := patch.FindAllStringSubmatch(string(text), -1)
	if len(found) != 2 {
		t.Fatalf("docs/migrate/coredns.md has %d patches of the DNS Service, want 2", len(found))
	}
	return found[0][1], found[1][1]
}

// shell runs a command as a user with all rights types it.
func (c *Cluster) shell(t *testing.T, command string) {
	t.Helper()
	c.Outside.Run(t, "env", "KUBECONFIG="+c.Kubeconfig("admin"), "PATH="+filepath.Dir(c.client)+":"+os.Getenv("PATH"),
		"sh", "-c", command)
}
