package nodepublisher

import (
	"context"
	cryptorand "crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/source/kube"
	"minato/internal/source/nodelist"
	"minato/internal/statuswriter"
	"minato/test/kit/fakeapi"
	"minato/test/kit/poll"
)

const (
	namespace      = "minato-system"
	controllerNode = "node0"
	large          = model.MaxSmallClusterNodes + 1
)

// cluster is an API and a controller. The controller publishes only when the test says so.
type cluster struct {
	t         *testing.T
	api       *fakeapi.Server
	nodes     map[string]*corev1.Node
	publisher *Publisher
}

func newCluster(t *testing.T, size int) *cluster {
	c := &cluster{t: t, api: fakeapi.New(), nodes: map[string]*corev1.Node{}}
	c.api.Selectors = true
	c.api.SetEmptyNodeList(namespace)
	for i := range size {
		c.set(readyNode(i))
	}

	client, builder := c.watch(c.api.ServeHTTP, kube.WatchOptions{})
	c.publisher = &Publisher{
		API:     statuswriter.API{Client: client, Source: builder, Log: slog.New(slog.DiscardHandler)},
		Builder: builder, Namespace: namespace, Identity: "controller-1", NodeName: controllerNode,
	}
	return c
}

func readyNode(i int) *corev1.Node {
	return &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint("node", i)}, Status: corev1.NodeStatus{
		Addresses:  []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: fmt.Sprint("192.0.2.", i)}},
		Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}}}
}

func unknownNode(i int) *corev1.Node {
	n := readyNode(i)
	n.Status.Conditions[0].Status = corev1.ConditionUnknown
	return n
}

// randomNode varies everything that source.ConvertNode reads.
func randomNode(r *rand.Rand, i int) *corev1.Node {
	n := readyNode(i)
	statuses := []corev1.ConditionStatus{corev1.ConditionTrue, corev1.ConditionFalse, corev1.ConditionUnknown}
	n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: statuses[r.IntN(3)]},
		{Type: corev1.NodeNetworkUnavailable, Status: statuses[r.IntN(3)]}}

	for _, key := range []string{corev1.LabelTopologyZone, corev1.LabelNodeExcludeBalancers, "rack"} {
		if r.IntN(2) == 0 {
			metav1.SetMetaDataLabel(&n.ObjectMeta, key, []string{"", "a", "b"}[r.IntN(3)])
		}
	}
	n.Status.Addresses = append(n.Status.Addresses,
		corev1.NodeAddress{Type: corev1.NodeExternalIP, Address: fmt.Sprint("198.51.100.", r.IntN(256))},
		corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: fmt.Sprint("2001:db8::", i)})[:r.IntN(4)]
	n.Spec.PodCIDRs = []string{fmt.Sprintf("10.244.%d.0/24", i), fmt.Sprintf("fd00:%d::/64", i)}[:r.IntN(3)]
	n.Spec.Taints = []corev1.Taint{{Key: "ToBeDeletedByClusterAutoscaler"}}[:r.IntN(2)]
	return n
}

func (c *cluster) set(n *corev1.Node) {
	c.nodes[n.Name] = n
	c.api.Set(n.DeepCopy())
}

func (c *cluster) delete(i int) {
	delete(c.nodes, readyNode(i).Name)
	c.api.Delete(readyNode(i))
}

// converted returns what a watch of all Nodes gives, sorted by name.
func (c *cluster) converted() (nodes []*model.Node) {
	for _, name := range slices.Sorted(maps.Keys(c.nodes)) {
		nodes = append(nodes, source.ConvertNode(c.nodes[name]))
	}
	return nodes
}

// watch feeds a new Builder from an API until the test ends.
func (c *cluster) watch(api http.HandlerFunc, opts kube.WatchOptions) (kubernetes.Interface, *source.Builder) {
	server := httptest.NewServer(api)
	c.t.Cleanup(server.Close)
	client, err := kube.NewClient(&rest.Config{Host: server.URL, QPS: -1})
	if err != nil {
		c.t.Fatal(err)
	}

	builder := source.NewBuilder()
	c.run(func(ctx context.Context) { _ = kube.Run(ctx, client, builder, opts) })
	return client, builder
}

func (c *cluster) run(f func(context.Context)) {
	var running sync.WaitGroup
	running.Go(func() { f(c.t.Context()) })
	c.t.Cleanup(running.Wait)
}

// tryPublish waits until the controller has seen all changes, and then publishes them.
func (c *cluster) tryPublish(now time.Time) error {
	c.awaitNodes(c.publisher.Builder, c.converted())
	return c.publisher.Publish(c.t.Context(), now)
}

func (c *cluster) publish(now time.Time) {
	c.t.Helper()
	if err := c.tryPublish(now); err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) awaitNodes(builder *source.Builder, want []*model.Node) {
	c.t.Helper()
	poll.Until(c.t, "the nodes are as expected", func() (equal bool) {
		builder.Update(func(b *source.Batch) { equal = reflect.DeepEqual(b.Nodes.Sorted(), want) })
		return equal && builder.Current().Complete
	})
}

// agent reads the Nodes as minato-agent does.
type agent struct {
	*source.Builder
	list *kube.NodeList
	// These count the requests for all Nodes: in total, and those that are open now.
	fullRequests, openFullRequests atomic.Int32
}

func (c *cluster) startAgent(node string, api http.HandlerFunc) *agent {
	return c.startAgentWith(node, api, kube.WatchOptions{})
}

func (c *cluster) startAgentWith(node string, api http.HandlerFunc, opts kube.WatchOptions) *agent {
	a := &agent{list: &kube.NodeList{Namespace: namespace, LocalNode: node}}
	opts.NodeList = a.list
	_, a.Builder = c.watch(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/nodes") && r.FormValue("fieldSelector") == "" {
			a.fullRequests.Add(1)
			a.openFullRequests.Add(1)
			defer a.openFullRequests.Add(-1)
		}
		api(w, r)
	}, opts)
	return a
}

// The cluster grows and shrinks around the threshold, while its Nodes change at random.
func TestAnAgentGetsTheSameNodesAsFromAFullWatch(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			const permanent = model.MaxSmallClusterNodes - 1
			c := newCluster(t, permanent)
			a := c.startAgent(fmt.Sprint("node", seed%2), c.api.ServeHTTP) // with or without the controller
			c.run(func(ctx context.Context) { expectNoGap(ctx, t, a.Builder, permanent) })

			switches := 0
			for range 40 {
				wasLarge := len(c.nodes) >= large
				c.set(randomNode(r, r.IntN(3))) // these include the two Nodes that the agent watches itself
				c.set(randomNode(r, r.IntN(permanent)))
				if extra := permanent + r.IntN(3); r.IntN(2) == 0 {
					c.set(randomNode(r, extra))
				} else {
					c.delete(extra)
				}

				c.publish(time.Now())
				c.awaitNodes(a.Builder, c.converted())
				isLarge := len(c.nodes) >= large
				poll.Until(c.t, "only a small cluster has a full watch", func() bool { return isLarge == (a.openFullRequests.Load() == 0) })
				if isLarge != wasLarge {
					switches++
				}
			}
			if switches < 2 {
				t.Errorf("the cluster crossed the threshold only %d times", switches)
			}
		})
	}
}

// expectNoGap fails if a complete snapshot lacks one of the first nodes, whose IPs a Service could then take.
func expectNoGap(ctx context.Context, t *testing.T, b *source.Builder, nodes int) {
	changed, cancel := b.Subscribe()
	defer cancel()
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}

		s := b.Current()
		for i := range nodes {
			if s.Complete && s.NodeByName(fmt.Sprint("node", i)) == nil {
				t.Errorf("revision %d lacks node%d", s.Revision, i)
				return
			}
		}
	}
}

func TestWhileTheControllerIsAwayAgentsAgreeAndNoticeTheDeathOfItsNode(t *testing.T) {
	c := newCluster(t, large)
	c.publish(time.Now().Add(-time.Hour))
	want := c.converted()

	agents := []*agent{c.startAgent("node1", c.api.ServeHTTP), c.startAgent("node2", c.api.ServeHTTP)}
	for _, a := range agents {
		c.awaitNodes(a.Builder, want)
	}

	// The agent of node1 must not act on its own label before the others do, or nobody would announce its IPs. Its
	// changed pod range shows that it has seen the label.
	c.api.SetEmptyNodeList(namespace)
	excluded := readyNode(1)
	excluded.Labels = map[string]string{corev1.LabelNodeExcludeBalancers: ""}
	excluded.Spec.PodCIDR = "10.244.1.0/24"
	c.set(excluded)
	c.set(unknownNode(0))

	want[0] = source.ConvertNode(unknownNode(0))
	c.awaitNodes(agents[1].Builder, want)
	want[1].PodCIDRs = source.ConvertNode(excluded).PodCIDRs
	c.awaitNodes(agents[0].Builder, want)
	for _, a := range agents {
		if a.list.CheckFresh() == nil {
			t.Error("an agent does not report the stale list")
		}
	}

	c.publisher.NodeName = "node3"
	c.publish(time.Now())
	for _, a := range agents {
		c.awaitNodes(a.Builder, c.converted())
		poll.Until(c.t, "the list is fresh", func() bool { return a.list.CheckFresh() == nil })
	}

	c.set(unknownNode(3))
	for _, a := range agents {
		c.awaitNodes(a.Builder, c.converted())
		if n := a.fullRequests.Load(); n > 0 {
			t.Errorf("an agent has requested all Nodes %d times", n)
		}
	}
}

func TestANodeThatJoinsWithoutTheControllerIsServedButNotReady(t *testing.T) {
	c := newCluster(t, large)
	c.publish(time.Now())
	c.set(readyNode(200))

	a := c.startAgent("node200", c.api.ServeHTTP)
	poll.Until(c.t, "the agent has synced", func() bool { return a.Current().Complete })
	if n := a.Current().NodeByName("node200"); n == nil || len(n.Addrs) != 1 || n.Ready {
		t.Errorf("the agent's own node is %+v", n)
	}
}

func TestAProxyThatComesToNeedAllNodesReadsTheList(t *testing.T) {
	c := newCluster(t, large)
	c.publish(time.Now())

	needed := make(chan struct{})
	a := c.startAgentWith("node1", c.api.ServeHTTP, kube.WatchOptions{LocalNode: "node1", AllNodesNeeded: needed})
	poll.Until(c.t, "the agent knows only its Node", func() bool { return a.Current().NodeCount() == 1 })

	close(needed)
	c.awaitNodes(a.Builder, c.converted())
	if n := a.fullRequests.Load(); n > 0 {
		t.Errorf("the agent has requested all Nodes %d times", n)
	}
}

func TestAgentsWatchAllNodesOnlyIfNobodyWillMaintainTheList(t *testing.T) {
	longAgo := time.Now().Add(-time.Hour)
	deleteConfigMap := func(c *cluster, name string) {
		c.api.Delete(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}})
	}

	for name, tc := range map[string]struct {
		prepare   func(*cluster)
		forbidden bool
		wantAll   bool
	}{
		"a dead controller":  {prepare: func(c *cluster) { c.publish(longAgo) }},
		"an empty header":    {prepare: func(*cluster) {}, wantAll: true},
		"a forbidden header": {prepare: func(c *cluster) { c.publish(time.Now()) }, forbidden: true, wantAll: true},
		"a deleted header":   {prepare: func(c *cluster) { deleteConfigMap(c, nodelist.HeaderName) }, wantAll: true},
		"a list in a future format": {wantAll: true, prepare: func(c *cluster) {
			header := nodelist.EncodeHeader(nodelist.Header{Format: nodelist.Format + 1, RenewedAt: time.Now()})
			header.Namespace = namespace
			c.api.Set(header)
		}},
		"a deleted shard": {wantAll: true, prepare: func(c *cluster) {
			c.publish(longAgo)
			deleteConfigMap(c, nodelist.ShardName(3))
			if c.tryPublish(time.Now()) == nil {
				c.t.Error("the controller reports no error")
			}
		}},
		"a deleted shard, and no controller": {wantAll: true, prepare: func(c *cluster) {
			c.publish(longAgo)
			deleteConfigMap(c, nodelist.ShardName(3))
		}},
		"too many labels": {wantAll: true, prepare: func(c *cluster) {
			c.publish(time.Now())
			n := readyNode(5)
			for range 80_000 {
				metav1.SetMetaDataLabel(&n.ObjectMeta, cryptorand.Text(), "")
			}
			c.set(n)
			if err := c.tryPublish(time.Now()); !errors.Is(err, nodelist.ErrTooLarge) {
				c.t.Errorf("the controller reports %v", err)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, large)
			tc.prepare(c)

			a := c.startAgent("node1", func(w http.ResponseWriter, r *http.Request) {
				if tc.forbidden && strings.HasSuffix(r.URL.Path, "/configmaps") {
					http.Error(w, "forbidden", http.StatusForbidden)
					return
				}
				c.api.ServeHTTP(w, r)
			})
			c.awaitNodes(a.Builder, c.converted())
			if all := a.fullRequests.Load() > 0; all != tc.wantAll {
				t.Errorf("the agent watches all Nodes: %t", all)
			}
		})
	}
}

func TestAChangeWritesOneShardAndAStatusReportNone(t *testing.T) {
	c := newCluster(t, large)
	var patches atomic.Int32
	c.publisher.Client, _ = c.watch(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPatch {
			patches.Add(1)
		}
		c.api.ServeHTTP(w, r)
	}, kube.WatchOptions{SkipNodes: true})

	now := time.Now()
	c.publish(now)
	patches.Store(0)

	for i := range large {
		n := readyNode(i)
		n.Status.Conditions[0].LastHeartbeatTime = metav1.Now()
		c.set(n)
	}
	c.set(unknownNode(7))
	c.publish(now)
	if n := patches.Load(); n != 1 {
		t.Errorf("the controller wrote %d ConfigMaps, want 1", n)
	}
}
