//go:build linux

package kubeadm

import (
	"net/http"
	"testing"
	"time"
)

// The addresses of the Service in testdata/web.yaml.
const (
	clusterIP = "10.96.0.80:80"
	nodePort  = ":30080"
)

func TestServices(t *testing.T) {
	c := New(t, "nginx:1.12")
	c.Kubectl(t, "apply", "-f", "testdata/web.yaml", "-f", "testdata/minato-agent.yaml")
	c.Kubectl(t, "rollout", "status", "deployment/web", "--timeout=3m")
	for _, p := range []Proxy{KubeProxy, MinatoAgent} {
		t.Run(p.Program, func(t *testing.T) {
			for _, n := range c.Nodes {
				defer c.StartProxy(t, p, n)()
			}
			c.expectAnswers(t)
		})
	}
	t.Run("from kube-proxy to minato-agent and back", func(t *testing.T) { testMove(t, c) })
}

// expectAnswers asks the Service from every node, at its ClusterIP and at its NodePort on every node.
func (c *Cluster) expectAnswers(t *testing.T) {
	t.Helper()
	addresses := []string{clusterIP}
	for _, n := range c.Nodes {
		addresses = append(addresses, n.Addr+nodePort)
	}
	for _, from := range c.Nodes {
		client := http.Client{Timeout: 5 * time.Second,
			Transport: &http.Transport{DisableKeepAlives: true, DialContext: from.NS.DialContext}}
		for _, address := range addresses {
			for range 10 { // so that each of the two pods has its turn
				answer, err := client.Get("http://" + address)
				if err != nil {
					t.Errorf("from %s: %v", from.Name, err)
					break
				}
				answer.Body.Close()
			}
		}
	}
}

// testMove replaces kube-proxy by minato-agent and the other way round, node by node.
func testMove(t *testing.T, c *Cluster) {
	stop := make([]func(), len(c.Nodes)) // the proxy of each node
	for i, n := range c.Nodes {
		stop[i] = c.StartProxy(t, KubeProxy, n)
	}
	c.expectNoLoss(t, c.ways(t, "web", clusterIP, nodePort), func() {
		for _, next := range []Proxy{MinatoAgent, KubeProxy} {
			for i, n := range c.Nodes {
				t.Log(time.Now().Format(time.TimeOnly), next.Program, "takes over on", n.Name)
				stopNext := c.StartProxy(t, next, n)
				stop[i]()
				stop[i] = stopNext
			}
			c.expectAnswers(t)
		}
	})
	for _, stop := range stop {
		stop()
	}
}
