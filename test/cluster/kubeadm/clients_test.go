//go:build linux

package kubeadm

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"minato/test/kit/load"
)

// What all clients of a test do together. A busy machine opens fewer connections.
const (
	newConnections  = 500 // a second
	longConnections = 200
)

// way is how clients reach a Service.
type way struct {
	from    load.Source
	address string
	service string // the names of its pods begin with this
	proxied bool   // by the HTTP proxy, which closes idle connections politely before it ends
	brief   bool   // its pods end, and with them their long connections
}

// ways are a Service's ClusterIP on every node, its NodePort at every node from outside, and one of its pods. If the
// pod's own address fails too, the cause is probably not the Service layer, but the test still fails.
func (c *Cluster) ways(t *testing.T, service, clusterIP, nodePort string) []way {
	t.Helper()
	pod := c.Kubectl(t, "get", "pods", "--selector=app="+service, "--output=jsonpath={.items[0].status.podIP}")
	all := []way{{from: load.Source{NS: c.Control.NS}, address: pod + ":80", service: service}}
	for _, n := range c.Nodes {
		all = append(all, way{from: load.Source{NS: n.NS}, address: clusterIP, service: service},
			c.outside(service, n.Addr+nodePort))
	}
	return all
}

// ingress is the way of a client outside to an HTTP proxy.
func (c *Cluster) ingress(service, address string) way {
	w := c.outside(service, address)
	w.proxied = true
	return w
}

// outside is the way of a client outside of the cluster.
func (c *Cluster) outside(service, address string) way {
	return way{from: load.Source{NS: c.Outside.NS}, address: address, service: service}
}

// expectNoLoss lets clients open new connections and hold long ones during a change. None may fail or reach a pod of
// another Service.
func (c *Cluster) expectNoLoss(t *testing.T, ways []way, change func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var loads []*load.Load
	for _, w := range ways {
		loads = append(loads, load.StartSteadily(ctx, cmp.Or(c.layout.Rate, newConnections)/len(ways), w.from, w.address))
	}
	var long sync.WaitGroup
	lasting := slices.DeleteFunc(slices.Clone(ways), func(w way) bool { return w.proxied || w.brief })
	kept := longConnections * min(len(lasting), 1)
	for i := range kept {
		long.Go(func() {
			w := lasting[i%len(lasting)]
			pod, err := w.from.Keep(ctx, w.address)
			if err != nil {
				t.Errorf("a long connection from %s to %s broke: %v", w.from.NS, w.address, err)
				return
			}
			w.expect(t, pod)
		})
	}
	change()
	cancel()
	long.Wait()
	rate := 0.0
	for i, l := range loads {
		l.Wait()
		t.Log(l)
		rate += l.Rate()
		if failed := l.Failed(); len(failed) > 0 {
			t.Errorf("%d new connections from %s to %s failed, such as: %v", len(failed), ways[i].from.NS, l.Address,
				failed[0])
			c.logFlows(t, ways[i].address)
		}
		if len(l.Answered()) == 0 {
			t.Errorf("no new connection to %s was answered", l.Address)
		}
		for pod := range l.Answered() {
			ways[i].expect(t, pod)
		}
	}
	t.Logf("%.0f new connections a second, and %d long ones", rate, kept)
}

// expect checks that a pod of the right Service has answered.
func (w way) expect(t *testing.T, pod string) {
	t.Helper()
	if !strings.HasPrefix(pod, w.service+"-") {
		t.Errorf("%s was answered by %q, want a pod of %s", w.address, pod, w.service)
	}
}

// logFlows shows how the nodes translate the connections to an address that are open, or have not ended cleanly.
func (c *Cluster) logFlows(t *testing.T, address string) {
	host, port, _ := net.SplitHostPort(address)
	if ip, err := netip.ParseAddr(host); err == nil {
		host = ip.StringExpanded() // as the kernel writes it
	}
	for _, n := range c.Nodes {
		flows, err := n.Try("sh", "-c", `grep "dst=$1 sport=[0-9]* dport=$2 " /proc/net/nf_conntrack |
			grep -vE ' (TIME_WAIT|CLOSE) ' | head -n 50`, "sh", host, port)
		t.Log("flows on ", n.Name, ":\n", flows, err)
	}
}
