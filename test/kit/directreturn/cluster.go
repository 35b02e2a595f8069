//go:build linux

package directreturn

import (
	"context"
	_ "embed"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/wake"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

//go:embed pods.yaml
var manifest string

// Image is that of the pods.
const Image = "nginx:1.12"

var nodes = []string{"node1", "node2", "node3"}

// Cluster has the nodes node1 to node3, and a pool in their LAN.
type Cluster struct {
	Kubectl func(t testing.TB, args ...string) string
	Write   func(manifest string) (file string)
	// Switch has the Bridge of the LAN. Node returns the namespace of a node, and its port of the bridge.
	Switch netns.NS
	Bridge string
	Node   func(name string) (ns netns.NS, port string)

	Clients []Client // one for each address of the Service, after Start
}

func (c *Cluster) kubectl(t *testing.T, format string, v ...any) string {
	t.Helper()
	return c.Kubectl(t, strings.Fields(fmt.Sprintf(format, v...))...)
}

// Start creates a Service without the annotation, and a pod on each of the first two nodes.
func (c *Cluster) Start(t *testing.T) {
	for _, node := range nodes {
		c.kubectl(t, "apply --filename=%s", c.Write(strings.ReplaceAll(manifest, "NODE", node)))
	}
	t.Cleanup(func() {
		c.kubectl(t, "delete deployments %s", strings.Join(nodes, " "))
		c.kubectl(t, "delete pods --selector=app=web --grace-period=1 --wait=false")
	})
	c.Scale(t, 1, 1, 0)
	c.kubectl(t, "wait service/web --for=jsonpath={.status.loadBalancer.ingress} --timeout=2m")
	client := NewClient(t, c.Switch, c.Bridge)
	for ip := range strings.FieldsSeq(c.kubectl(t, "get service/web -o jsonpath={.status.loadBalancer.ingress[*].ip}")) {
		client.To = netip.AddrPortFrom(netip.MustParseAddr(ip), 80)
		c.Clients = append(c.Clients, client)
	}
	c.AwaitPods(t, 1)
}

// Scale sets the number of pods on each node.
func (c *Cluster) Scale(t *testing.T, pods ...int) {
	for i, node := range nodes {
		c.kubectl(t, "scale deployment/%s --replicas=%d", node, pods[i])
	}
	c.kubectl(t, "rollout status deployments --timeout=3m")
}

// Annotate turns direct server return on or off.
func (c *Cluster) Annotate(t *testing.T, on bool) {
	c.kubectl(t, "annotate --overwrite service/web %s=%t", model.DSRAnnotation, on)
}

// AwaitPods waits until exactly so many pods get new connections.
func (c *Cluster) AwaitPods(t *testing.T, want int) {
	t.Helper()
	for _, client := range c.Clients {
		poll.OKWithin(t, 3*timeout, func() error {
			pods := map[string]bool{}
			for range 30 * want {
				conn, err := client.Dial(time.Second)
				if err != nil {
					return err
				}
				pods[conn.Pod] = true
				conn.Close()
			}
			if len(pods) != want {
				return fmt.Errorf("%s leads to %v, want %d pods", client.To, pods, want)
			}
			return nil
		})
	}
}

// ExpectNoLoss opens lasting connections before and during a change.
func (c *Cluster) ExpectNoLoss(t *testing.T, event string, change func()) {
	t.Helper()
	held := Hold(t)
	add := func(connections int) {
		for _, client := range c.Clients {
			held.Add(client, connections).Wait()
		}
	}
	add(100)
	meanwhile(300*time.Millisecond, change, func() { add(1) })
	held.End(event, "")
}

// meanwhile starts f at intervals during a change, and after it until a connection that no node finds would be reset.
func meanwhile(interval time.Duration, change, f func()) {
	var all sync.WaitGroup
	defer all.Wait()
	ctx, stop := context.WithTimeout(context.Background(), 10*timeout)
	defer stop()
	all.Go(func() {
		for wake.Sleep(ctx, interval) == nil {
			all.Go(f)
		}
	})
	change()
	time.Sleep(6 * time.Second)
}

// ScaleAndUpdate goes from 2 pods to 8, replaces these, and goes back to 2, with one on node3.
func (c *Cluster) ScaleAndUpdate(t *testing.T) {
	c.AwaitPods(t, 2)
	c.Scale(t, 2, 3, 3)
	c.AwaitPods(t, 8)
	c.kubectl(t, "rollout restart deployments")
	c.Scale(t, 2, 3, 3)
	c.Scale(t, 1, 0, 1)
	c.AwaitPods(t, 2)
}

// ExpectShares checks the shares of 1, 1 and 4 pods, and that each can send a large page through a smaller MTU.
func (c *Cluster) ExpectShares(t *testing.T) {
	c.kubectl(t, "delete pods --selector=app=web --force") // a kubelet may not shorten a grace period
	c.Scale(t, 1, 1, 4)
	c.AwaitPods(t, 6)
	for _, client := range c.Clients {
		client.ExpectEven(t, 6)
		for range 30 {
			client.Behind().MustDial(t).ExpectLarge(t)
		}
	}
}

// announcer returns the node to which the first client sends.
func (c *Cluster) announcer(t *testing.T) string {
	client := c.Clients[0]
	neighbor := netnstest.Shellf(t, client.NS, "ip neigh show %s", client.To.Addr())
	for _, node := range nodes {
		if ns, _ := c.Node(node); strings.Contains(neighbor, macOf(t, ns)) {
			return node
		}
	}
	t.Fatalf("no node has the address: %s", neighbor)
	return ""
}

// KillAnnouncer lets the announcing node die under 1,000 connections, and return under as many.
func (c *Cluster) KillAnnouncer(t *testing.T, kill, start func(node string)) {
	c.Scale(t, 2, 2, 2)
	c.AwaitPods(t, 6)
	client, node := c.Clients[0], c.announcer(t)
	during := func(event, dead string, change func()) {
		held := Hold(t)
		held.Add(client, 1000).Wait()
		var mu sync.Mutex
		var all, failed int
		var last time.Duration
		began := time.Now()
		meanwhile(20*time.Millisecond, change, func() {
			at := time.Since(began)
			conn, err := client.Dial(900 * time.Millisecond) // before the SYN is repeated
			mu.Lock()
			defer mu.Unlock()
			all++
			if err == nil {
				conn.Close()
			} else {
				failed, last = failed+1, max(last, at)
			}
		})
		t.Logf("%s: %d of %d new connections got no answer at once; the last began after %.2f s", event, failed, all,
			last.Seconds())
		held.End(event, dead)
	}
	during("the death of "+node, node, func() {
		kill(node)
		time.Sleep(time.Second) // a connection that it has accepted would hold up AwaitPods
		c.AwaitPods(t, 4)
	})
	during("its return", "", func() {
		start(node)
		c.AwaitPods(t, 6)
	})
	if got := c.announcer(t); got != node {
		t.Errorf("%s announces the address, want %s again", got, node)
	}
}

// CompareThroughput logs that of plain Local and of direct server return, with 100 Mbit/s for each node.
func (c *Cluster) CompareThroughput(t *testing.T) {
	c.Scale(t, 2, 2, 2)
	for _, node := range nodes {
		const shape = "tc qdisc add dev %s root tbf rate 100mbit burst 128k latency 20ms"
		ns, port := c.Node(node)
		netnstest.Shellf(t, ns, shape, "eth0")
		netnstest.Shellf(t, c.Switch, shape, port)
		defer netnstest.Shellf(t, ns, "tc qdisc delete dev eth0 root")
		defer netnstest.Shellf(t, c.Switch, "tc qdisc delete dev %s root", port)
	}
	measure := func(direct bool, pods int) (down, up float64) {
		c.Annotate(t, direct)
		c.AwaitPods(t, pods)
		return c.Clients[0].Throughput(t, false), c.Clients[0].Throughput(t, true)
	}
	plainDown, plainUp := measure(false, 2)
	down, up := measure(true, 6)
	t.Logf("downloads: %.0f Mbit/s, %.2f times plain Local; uploads: %.0f Mbit/s, %.2f times", down, down/plainDown, up,
		up/plainUp)
}
