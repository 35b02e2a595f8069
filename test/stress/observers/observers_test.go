//go:build linux

package observers_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"minato/internal/model"
	"minato/test/kit/apiservertest"
	"minato/test/kit/netnstest"
)

// calmPeriod is longer than recorders wait after their start, or after a mass failure.
const calmPeriod = 17 * time.Second

// ownersInOrder returns the nodes that announce a VIP.
func (c *cluster) ownersInOrder(owners map[string]*node) []*node {
	all := slices.Collect(maps.Values(owners))
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return !slices.Contains(all, n) })
}

// killAndRestore kills nodes under traffic, logs how long connections fail, and brings the nodes back.
func (c *cluster) killAndRestore(step string, owners map[string]*node, victims ...*node) {
	c.t.Helper()
	survivor := c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return !slices.Contains(victims, n) })]
	name := fmt.Sprint("web", time.Now().Unix())
	backends := append(slices.Clone(victims), survivor)
	clusterIP := c.createService("default", name, corev1.ServiceSpec{}, backends).Spec.ClusterIP
	apiservertest.Eventually(c.t, func(context.Context) string {
		if _, err := netnstest.EchoWithShortTimeout(survivor.ns, "tcp", clusterIP+":80"); err != nil {
			return err.Error()
		}
		return ""
	})

	var vips []string
	for addr, owner := range owners {
		if slices.Contains(victims, owner) {
			netnstest.MustEcho(c.t, c.lan.NS, "tcp", addr+":80")
			vips = append(vips, addr)
		}
	}

	// Stop the agents first. They then all fall silent at once, and their kernels do not report a closed port.
	start := time.Now()
	c.signal(unix.SIGSTOP, victims...)
	for _, n := range victims {
		c.lan.Unplug(n.name)
	}
	c.signal(unix.SIGKILL, victims...)

	var measuring sync.WaitGroup
	measuring.Go(func() {
		c.t.Logf("%s: a ClusterIP avoids the pods after %s", step, c.timeUntilServed(start, survivor.ns, clusterIP))
	})
	c.t.Logf("%s: %d VIPs are served after %s", step, len(vips), c.timeUntilServed(start, c.lan.NS, vips...))
	measuring.Wait()
	c.awaitListed(victims...)
	c.awaitOneAnnouncer()

	for _, n := range victims {
		c.lan.Plug(n.name)
		c.startAgent(n)
	}
	c.awaitListed()
	c.awaitOwners(owners)
	c.wantOnlyAccused(step, victims...)
}

// dropHeartbeats drops a node's heartbeats at a hook, if they match. It returns a function that lets them pass again.
func (c *cluster) dropHeartbeats(n *node, hook, match string) (restore func()) {
	netnstest.Run(c.t, n.ns, "nft", fmt.Sprintf("table ip cut { chain c { type filter hook %s priority 0; "+
		"udp dport %d %s drop; }; }", hook, model.HeartbeatPort, match))
	return func() { netnstest.Run(c.t, n.ns, "nft", "delete table ip cut") }
}

func (c *cluster) logIdleCPU() {
	var used []time.Duration
	for _, n := range c.nodes {
		used = append(used, -c.cpuTime(n))
	}
	time.Sleep(*idleTime)
	for i, n := range c.nodes {
		used[i] += c.cpuTime(n)
	}

	slices.Sort(used)
	c.t.Logf("idle for %s: %s of CPU per agent (median), at most %s", *idleTime, used[len(used)/2], slices.Max(used))
}

func TestFailures(t *testing.T) {
	numAgents := *agents
	numNodes := max(numAgents, *minNodes)
	c := newCluster(t, chart, numAgents, numNodes)
	c.reportStatuses(numNodes)
	c.awaitOneAnnouncer()
	time.Sleep(calmPeriod)
	c.wantNodeList()
	owners := c.awaitOneAnnouncer()
	announcers := c.ownersInOrder(owners)
	if *idleTime > 0 {
		c.logIdleCPU()
	}
	c.wantOnlyAccused("start")

	c.killAndRestore("one node dies", owners, announcers[0])
	c.killAndRestore(fmt.Sprint(numAgents/10, " nodes die"), owners, announcers[:numAgents/10]...)

	var restores []func()
	for _, n := range c.nodes[1:] {
		restores = append(restores, c.dropHeartbeats(n, "input", "ip saddr "+c.nodes[0].addr))
	}
	c.awaitListed(c.nodes[0])
	c.awaitOneAnnouncer()
	for _, restore := range restores {
		restore()
	}
	c.awaitListed()
	c.wantOnlyAccused("nobody hears one node", c.nodes[0])

	restore := c.dropHeartbeats(announcers[1], "input", "")
	c.awaitListed(announcers[1])
	c.awaitOneAnnouncer()
	restore()
	c.awaitListed()
	c.wantOnlyAccused("one node hears nobody", announcers[1])

	for range 5 {
		c.signal(unix.SIGSTOP, announcers[:numAgents/10]...)
		time.Sleep(400 * time.Millisecond)
		c.signal(unix.SIGCONT, announcers[:numAgents/10]...)
		time.Sleep(time.Second)
	}
	c.wantOnlyAccused("agents stall for 0.4 s")

	c.signal(unix.SIGSTOP, announcers[2])
	c.awaitListed(announcers[2])
	c.awaitOneAnnouncer()
	c.signal(unix.SIGCONT, announcers[2])
	c.awaitListed()
	c.awaitOwners(owners)
	c.wantOnlyAccused("one agent hangs", announcers[2])

	c.signal(unix.SIGSTOP, c.nodes[:numAgents*2/5]...)
	time.Sleep(5 * time.Second)
	c.signal(unix.SIGCONT, c.nodes[:numAgents*2/5]...)
	time.Sleep(calmPeriod)
	c.wantOnlyAccused("two agents in five hang")

	c.api.Stop()
	restore = c.dropHeartbeats(announcers[0], "output", "")
	time.Sleep(5 * time.Second)
	c.awaitOwners(owners) // no verdict can be published, so the unheard node keeps its VIPs
	restore()
	time.Sleep(time.Second)
	c.serveAPI()
	time.Sleep(5 * time.Second)
	c.awaitOwners(owners)
	c.wantOnlyAccused("the API is down")
}

func TestGrowingShrinkingAndRollingBack(t *testing.T) {
	for _, kind := range []installation{chart, plainManifests} {
		t.Run(string(kind), func(t *testing.T) { growShrinkAndRollBack(t, kind) })
	}
}

func growShrinkAndRollBack(t *testing.T, kind installation) {
	const limit = model.MaxSmallClusterNodes
	c := newCluster(t, kind, 12, limit)
	c.awaitOneAnnouncer()
	time.Sleep(5 * time.Second)
	owners := c.awaitOneAnnouncer()
	announcers := c.ownersInOrder(owners)
	c.killAndRestore("one node dies among 100", owners, announcers[0])

	shrink := func() {
		c.must(c.client.CoreV1().Nodes().Delete(t.Context(), nodeName(limit), metav1.DeleteOptions{}))
	}
	for range 2 {
		c.createNode(limit)
		c.awaitOwners(owners)
		shrink()
		c.awaitOwners(owners)
	}
	c.createNode(limit)
	time.Sleep(calmPeriod)
	c.wantOnlyAccused("growing and shrinking")
	c.killAndRestore("one node dies among 101", owners, announcers[0])

	for _, n := range announcers[:4] {
		c.startProcess(n) // without a key, it sends no heartbeats
	}
	time.Sleep(calmPeriod)
	c.awaitOwners(owners)
	c.wantOnlyAccused("four agents lose the key")

	c.lan.Unplug(announcers[5].name)
	time.Sleep(5 * time.Second)
	c.lan.Plug(announcers[5].name)
	c.awaitOwners(owners)
	c.wantOnlyAccused("a node is cut off beside agents without heartbeats", announcers[5])

	for _, n := range announcers[:4] {
		c.startAgent(n)
	}
	time.Sleep(calmPeriod)
	c.awaitOwners(owners)
	c.wantOnlyAccused("the four agents get the key back")
	c.killAndRestore("one node dies after that", owners, announcers[0])

	shrink()
	time.Sleep(5 * time.Second)
	c.awaitOwners(owners)
	c.killAndRestore("one node dies among 100 again", owners, announcers[0])
}

// Without a verdict, a connection to a dead node is reset only when its Node is deleted.
func TestAVerdictLetsConnectionsToADeadNodeBeReset(t *testing.T) {
	c := newCluster(t, chart, 12, model.MaxSmallClusterNodes+1)
	client, victim := c.nodes[0], c.nodes[1]

	// The pod never accepts, so its connections stay open.
	pod := &node{name: victim.name, addr: "172.30.3.1"}
	netnstest.Run(t, victim.ns, "ip", "address", "add", pod.addr+"/32", "dev", "lo")
	listener, err := victim.ns.Listen(t.Context(), "tcp", pod.addr+":8080")
	c.must(err)
	defer listener.Close()

	clusterIP := c.createService("default", "db", corev1.ServiceSpec{}, []*node{pod}).Spec.ClusterIP
	c.awaitOneAnnouncer()
	time.Sleep(calmPeriod)

	conn, err := client.ns.DialContext(t.Context(), "tcp", clusterIP+":80")
	c.must(err)
	defer conn.Close()

	start := time.Now()
	c.lan.Unplug(victim.name)
	c.awaitListed(victim)

	// Do what Kubernetes' controllers would do.
	_, err = c.client.CoreV1().Nodes().PatchStatus(t.Context(), victim.name,
		[]byte(`{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}`))
	c.must(err)
	_, err = c.client.DiscoveryV1().EndpointSlices("default").Patch(t.Context(), "db", types.JSONPatchType,
		[]byte(`[{"op":"add","path":"/endpoints/0/conditions","value":{"ready":false,"serving":false}}]`),
		metav1.PatchOptions{})
	c.must(err)

	c.must(conn.SetReadDeadline(start.Add(80 * time.Second)))
	_, err = io.Copy(io.Discard, conn)
	elapsed := time.Since(start)
	if !errors.Is(err, unix.ECONNRESET) || elapsed < 30*time.Second {
		t.Errorf("the connection has ended after %s with %v, want a reset after 30 s", elapsed, err)
	}
	c.wantOnlyAccused(fmt.Sprint("a connection is reset after ", elapsed.Round(time.Second)), victim)
}
