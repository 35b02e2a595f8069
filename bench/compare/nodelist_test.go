//go:build linux

package compare

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/source/nodelist"
	"minato/internal/statuswriter"
	"minato/internal/statuswriter/nodepublisher"
)

var watchingAgents = flag.Int("watching-agents", 200, "how many agents' watches TestNodeWatches opens")

const (
	agentNamespace = "kube-system"
	controllerNode = 1
)

// publishNodes maintains the node list in the simulated API until the test ends.
func (c large) publishNodes(t *testing.T) {
	c.SetEmptyNodeList(agentNamespace)
	server := httptest.NewServer(c)
	t.Cleanup(server.Close)
	startNodePublisher(t, &rest.Config{Host: server.URL, QPS: -1})
}

// startNodePublisher runs the controller's publisher in this process, and waits for its first header.
func startNodePublisher(t *testing.T, config *rest.Config) {
	client, err := kube.NewClient(config)
	if err != nil {
		t.Fatal(err)
	}

	builder := source.NewBuilder()
	publisher := nodepublisher.Publisher{
		API:     statuswriter.API{Client: client, Source: builder, Log: slog.Default()},
		Builder: builder, Namespace: agentNamespace, Identity: "controller", NodeName: simulatedName(controllerNode),
	}

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = kube.Run(t.Context(), client, builder, kube.WatchOptions{}) })
	running.Go(func() { _ = publisher.Run(t.Context()) })

	for deadline := time.Now().Add(*limit); ; time.Sleep(100 * time.Millisecond) {
		header, err := client.CoreV1().ConfigMaps(agentNamespace).Get(t.Context(), nodelist.HeaderName, metav1.GetOptions{})
		if err == nil && len(header.Data) > 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the node list is not published: %v", err)
		}
	}
}

// nodeWatch is one watch by which an agent learns of Nodes. An empty name stands for all objects.
type nodeWatch struct{ namespace, resource, name string }

// nodeListWatches returns the watches of an agent that reads the node list.
func nodeListWatches(agent int) []nodeWatch {
	watches := []nodeWatch{
		{"", "nodes", simulatedName(agent)},
		{"", "nodes", simulatedName(controllerNode)},
		{agentNamespace, "configmaps", nodelist.HeaderName},
	}
	for shard := range nodelist.NumShards {
		watches = append(watches, nodeWatch{agentNamespace, "configmaps", nodelist.ShardName(shard)})
	}
	return watches
}

// TestNodeWatches prints the CPU time of a real API server while each Node reports its status every five minutes.
// The agents are imitated: each is one connection with an agent's watches, whose events are discarded.
func TestNodeWatches(t *testing.T) {
	needPrograms(t)
	a := newWorld(t).startAPI(t, t.TempDir())
	core := a.core.CoreV1()

	nodes := make([]*corev1.Node, *nodeCount)
	for i := range nodes {
		var err error
		if nodes[i], err = core.Nodes().Create(t.Context(), simulatedNode(i), metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	for _, w := range nodeListWatches(0) {
		if w.resource == "configmaps" {
			create(t, core.ConfigMaps(w.namespace), &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: w.name}})
		}
	}
	startNodePublisher(t, a.config)

	fmt.Printf("| %d Nodes, %d agents, %s | API server's CPU | kB for each agent | |\n|---|---|---|---|\n",
		len(nodes), *watchingAgents, *idleTime)
	nextReport := 0
	for _, phase := range []struct {
		name    string
		watches func(agent int) []nodeWatch
	}{
		{"no agents", func(int) []nodeWatch { return nil }},
		{"agents watch all Nodes", func(int) []nodeWatch { return []nodeWatch{{resource: "nodes"}} }},
		{"agents read the node list", nodeListWatches},
		{"no agents", func(int) []nodeWatch { return nil }},
	} {
		ctx, closeWatches := context.WithCancel(t.Context())
		var received atomic.Int64
		for agent := range *watchingAgents {
			a.openWatches(ctx, t, phase.watches(agent), &received)
		}

		clock := a.api.cpuClock(t)
		cpuBefore, bytesBefore := clock.read(t), received.Load()
		reports := time.NewTicker(5 * time.Minute / time.Duration(len(nodes)))
		for end := time.Now().Add(*idleTime); time.Now().Before(end); nextReport++ {
			<-reports.C
			i := nextReport % len(nodes)
			nodes[i].Status.Conditions[0].LastHeartbeatTime = metav1.Now()

			var err error
			if nodes[i], err = core.Nodes().UpdateStatus(ctx, nodes[i], metav1.UpdateOptions{}); err != nil {
				t.Fatal(err)
			}
		}
		reports.Stop()

		fmt.Printf("| %s | %.2f s | %.1f | load %s |\n", phase.name, (clock.read(t) - cpuBefore).Seconds(),
			float64(received.Load()-bytesBefore)/1000/float64(*watchingAgents), load())
		closeWatches()
	}
}

// openWatches opens watches on a connection of their own, and counts their bytes until ctx is canceled. They start
// without the initial objects.
func (a *realAPI) openWatches(ctx context.Context, t *testing.T, watches []nodeWatch, received *atomic.Int64) {
	config := rest.CopyConfig(a.config) // client-go shares no connections if Dial is set
	config.ContentType = runtime.ContentTypeProtobuf
	client := kubernetes.NewForConfigOrDie(config).CoreV1().RESTClient()

	for _, w := range watches {
		request := client.Get().Namespace(w.namespace).Resource(w.resource).Param("watch", "true").
			Param("allowWatchBookmarks", "true").Param("sendInitialEvents", "false").
			Param("resourceVersionMatch", "NotOlderThan")
		if w.name != "" {
			request.Param("fieldSelector", "metadata.name="+w.name)
		}

		events, err := request.Stream(ctx)
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			defer events.Close()
			_, _ = io.Copy(byteCounter{received}, events) // ends with ctx
		}()
	}
}

// byteCounter counts what is written to it, and discards it.
type byteCounter struct{ bytes *atomic.Int64 }

func (c byteCounter) Write(p []byte) (int, error) {
	c.bytes.Add(int64(len(p)))
	return len(p), nil
}
