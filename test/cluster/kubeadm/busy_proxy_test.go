//go:build linux

package kubeadm

import (
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"minato/test/kit/load"
)

var proxyStall = flag.Duration("proxy-stall", 950*time.Millisecond,
	"how long kube-proxy is stopped after every 50 ms in TestDNSSwitchBehindABusyKubeProxy")

// A starved kube-proxy is slow to delete the conntrack entries that lead to CoreDNS, and a query that reuses the port
// of such an entry is lost. docs/migrate/coredns.md says so. The losses must end with the last of these entries.
func TestDNSSwitchBehindABusyKubeProxy(t *testing.T) {
	c := newOperated(t, 2)
	c.installChart(t, "--values="+c.write(t, "values.yaml", "{agent: {components: []}, ingress: {enabled: false}}"),
		"--wait")

	starve := fmt.Sprintf(`proxy=$(pgrep -f '^/usr/local/bin/kube-proxy ')
		while kill -STOP $proxy; do sleep %g; kill -CONT $proxy; sleep 0.05; done`, proxyStall.Seconds())
	for _, n := range c.Nodes {
		n.Run(t, "pgrep", "-f", "^/usr/local/bin/kube-proxy ")
		n.Start(t, "sh", "-c", starve)
	}

	var cleared time.Time
	clients := c.askDuring(t, false, func() {
		time.Sleep(30 * time.Second) // conntrack fills up
		if len(c.staleDNSFlows(t)) == 0 {
			t.Fatal("no conntrack entry leads to CoreDNS before the switch")
		}

		c.minato(t, "migrate", "cluster", "--switch=dns")
		c.awaitNoStaleDNSFlow(t)
		cleared = time.Now()
		time.Sleep(20 * time.Second)
	})

	t.Log("the last stale conntrack entry was gone at", cleared.Format(time.TimeOnly))
	for i, q := range clients {
		late := slices.DeleteFunc(slices.Clone(q.Lost), func(l load.Lost) bool { return l.At.Before(cleared) })
		if len(late) > 0 {
			t.Errorf("%s lost %d queries after that, the first: %v", c.Nodes[i].Name, len(late), late[0])
		}
	}
}

func (c *Cluster) awaitNoStaleDNSFlow(t *testing.T) {
	t.Helper()
	for deadline := time.Now().Add(5 * time.Minute); ; time.Sleep(5 * time.Second) {
		stale := c.staleDNSFlows(t)
		if len(stale) == 0 {
			return
		}

		t.Log(time.Now().Format(time.TimeOnly), "stale conntrack entries:", stale)
		if time.Now().After(deadline) {
			t.Fatal("kube-proxy has not deleted them")
		}
	}
}

// dnsFlow matches a conntrack entry for UDP to the DNS Service. Its group is the backend's IP.
var dnsFlow = regexp.MustCompile(`udp .* dst=10\.96\.0\.10 .* src=(\S+)`)

// staleDNSFlows counts the DNS Service's conntrack entries that lead to no pod of minato-dns, by node and backend.
func (c *Cluster) staleDNSFlows(t *testing.T) map[string]int {
	t.Helper()
	pods := strings.Fields(c.Kubectl(t, "get", "pods", "--namespace=kube-system",
		"--selector=app.kubernetes.io/name=minato-dns", "--output=jsonpath={.items[*].status.podIP}"))

	stale := map[string]int{}
	for _, n := range c.Nodes {
		for _, flow := range dnsFlow.FindAllStringSubmatch(n.Run(t, "cat", "/proc/net/nf_conntrack"), -1) {
			if backend := flow[1]; !slices.Contains(pods, backend) {
				stale[n.Name+" to "+backend]++
			}
		}
	}
	return stale
}
