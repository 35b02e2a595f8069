//go:build linux

package agent_test

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/model"
	"minato/test/kit/agenttest"
	"minato/test/kit/directreturn"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

const (
	firstAgent = 21 // the number of the first machine with an agent
	numVIPs    = 24
	// directVIP uses direct server return, with a pod on each of the first three nodes.
	directVIP = "172.30.0.200"
)

// failoverCluster has agents with heartbeats on one LAN. Its Nodes stay Ready, whatever happens to them.
type failoverCluster struct {
	*lanCluster
	nodes  []*failoverNode
	vips   []string
	client directreturn.Client // of directVIP

	throttles atomic.Bool // the API answers new requests with 429
	events    bytes.Buffer
}

type failoverNode struct {
	*world
	name, mac string
	stop      func(os.Signal)
}

// newFailoverCluster returns when all IPs are served. Nodes without a machine make up the number numNodes. The
// tests mostly wait, so they run in parallel.
func newFailoverCluster(t *testing.T, numAgents, numNodes int) *failoverCluster {
	t.Parallel()
	c := &failoverCluster{lanCluster: &lanCluster{t: t, lan: netnstest.NewLAN(t), api: fakeapi.New()}}
	c.api.Selectors = true
	netnstest.Shellf(t, c.lan.NS, "ip address add %s/24 dev %s", lanAddr(1), netnstest.Bridge)
	netnstest.ServeTCP(t, c.lan.NS, "server", lanAddr(1)+":8080")
	c.client = directreturn.NewClient(t, c.lan.NS, netnstest.Bridge)
	c.client.To = netip.MustParseAddrPort(directVIP + ":80")

	agents := fakeapi.EndpointSlice(model.AgentServiceName, 8080)
	agents.Namespace = "minato-system"
	pods := fakeapi.EndpointSlice("direct", 8080)
	for i := range numAgents {
		n := c.addNode(firstAgent + i)
		agents.Endpoints = append(agents.Endpoints,
			discoveryv1.Endpoint{Addresses: []string{lanAddr(firstAgent + i)}, NodeName: &n.name})
		if i < 3 {
			pods.Endpoints = append(pods.Endpoints, discoveryv1.Endpoint{Addresses: []string{c.addPod(i)}, NodeName: &n.name})
		}
	}
	for i := numAgents; i < numNodes; i++ {
		c.api.Set(nodeWithoutMachine(i))
	}

	direct := c.newBalancer("direct", 200)
	direct.Annotations = map[string]string{model.DSRAnnotation: "true"}
	direct.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal
	c.api.Set(direct, pods, agents,
		&corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: "minato-system", Name: model.AgentServiceName},
			Spec:       corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone, Ports: []corev1.ServicePort{{Port: 8080}}},
		},
		&corev1.ConfigMap{
			ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: "config"},
			Data:       map[string]string{"config": "address-pools: [{name: all, protocol: layer2, addresses: [172.30.0.192/26]}]"},
		})
	for i := 1; i < numVIPs; i++ {
		name := fmt.Sprint("web", i)
		c.api.Set(c.newBalancer(name, 200+i), fakeapi.EndpointSlice(name, 8080, lanAddr(1)))
	}

	for _, n := range c.nodes {
		n.stop = n.start("--node-name", n.name, "--components", "proxy,loadbalancer",
			"--heartbeat-key-file", agenttest.HeartbeatKey(t), "--agent-namespace", "minato-system")
	}
	c.awaitPods(len(pods.Endpoints))
	c.awaitStableAnnouncers()
	return c
}

func nodeWithoutMachine(i int) *corev1.Node {
	return fakeapi.ReadyNode(fmt.Sprint("absent", i), fmt.Sprint("10.200.0.", i))
}

func (c *failoverCluster) addNode(machine int) *failoverNode {
	n := &failoverNode{world: c.machineWith(machine, c.serveAPI), name: lanNode(machine)}
	n.mac = strings.Fields(netnstest.Shell(c.t, n.node, "ip -br link show eth0"))[2]
	c.api.Set(fakeapi.ReadyNode(n.name, lanAddr(machine)))
	c.nodes = append(c.nodes, n)
	return n
}

// addPod starts a web server behind a node, which answers as directreturn.Client expects.
func (c *failoverCluster) addPod(i int) (addr string) {
	n := c.nodes[i]
	addr = fmt.Sprintf("10.244.%d.2", i)
	pod := netnstest.AddPod(c.t, n.node, fmt.Sprint("pod", i), addr, "169.254.1.1")
	fakeapi.Serve(c.t, pod, addr+":8080", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, _, _ := net.SplitHostPort(r.RemoteAddr)
		fmt.Fprint(w, n.name, " ", client)
	}))
	return addr
}

func (c *failoverCluster) newBalancer(name string, machine int) *corev1.Service {
	c.vips = append(c.vips, lanAddr(machine))
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: fmt.Sprint("10.96.0.", machine),
			Ports: []corev1.ServicePort{{Port: 80}}},
		Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{
			Ingress: []corev1.LoadBalancerIngress{{IP: lanAddr(machine)}}}},
	}
}

func (c *failoverCluster) serveAPI(w http.ResponseWriter, r *http.Request) {
	switch {
	case strings.Contains(r.URL.Path, "/events"):
		body, _ := io.ReadAll(r.Body)
		c.mu.Lock()
		c.events.Write(body)
		c.mu.Unlock()
		c.api.ServeHTTP(w, r)
	case c.throttles.Load():
		w.Header().Set("Retry-After", "5")
		w.WriteHeader(http.StatusTooManyRequests)
	default:
		c.keepSilentNodes(w, r)
	}
}

func (c *failoverCluster) awaitEvent(text string) {
	c.t.Helper()
	poll.Until(c.t, "an Event with "+text, func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return strings.Contains(c.events.String(), text)
	})
}

// announcers returns the node that answers ARP for each IP, or an error unless there is exactly one.
func (c *failoverCluster) announcers() (map[string]*failoverNode, error) {
	answers := c.lan.AskARP(lanAddr(1), c.vips, 200*time.Millisecond)
	owners := map[string]*failoverNode{}
	for _, vip := range c.vips {
		nodes := slices.DeleteFunc(slices.Clone(c.nodes), func(n *failoverNode) bool {
			return !slices.Contains(answers[vip], n.mac)
		})
		if len(nodes) != 1 {
			return nil, fmt.Errorf("%d nodes answer for %s", len(nodes), vip)
		}
		owners[vip] = nodes[0]
	}
	return owners, nil
}

// awaitAnnouncers waits until each IP has one announcer, which is none of the nodes.
func (c *failoverCluster) awaitAnnouncers(without ...*failoverNode) (owners map[string]*failoverNode) {
	c.t.Helper()
	poll.OK(c.t, func() (err error) {
		owners, err = c.announcers()
		for vip, n := range owners {
			if slices.Contains(without, n) {
				return fmt.Errorf("%s still answers for %s", n.name, vip)
			}
		}
		return err
	})
	return owners
}

// awaitStableAnnouncers waits until no IP has moved for longer than a returning agent counts as new.
func (c *failoverCluster) awaitStableAnnouncers() (owners map[string]*failoverNode) {
	c.t.Helper()
	poll.Until(c.t, "the announcers stay the same", func() bool {
		owners = c.awaitAnnouncers()
		time.Sleep(4 * time.Second)
		return maps.Equal(owners, c.awaitAnnouncers())
	})
	return owners
}

// wantAnnouncersFor checks again and again that only the owners answer. A busy node may miss a request.
func (c *failoverCluster) wantAnnouncersFor(d time.Duration, owners map[string]*failoverNode) {
	c.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		answers := c.lan.AskARP(lanAddr(1), c.vips, 200*time.Millisecond)
		for _, vip := range c.vips {
			if len(answers[vip]) == 0 {
				answers[vip] = c.lan.AskARP(lanAddr(1), []string{vip}, time.Second)[vip]
			}
			if owner := owners[vip]; !slices.Equal(answers[vip], []string{owner.mac}) {
				c.t.Fatalf("%v answer for %s, want only %s (%s)", answers[vip], vip, owner.name, owner.mac)
			}
		}
	}
}

// awaitPods waits until all new connections to directVIP work, and reach exactly so many pods.
func (c *failoverCluster) awaitPods(want int) {
	c.t.Helper()
	poll.OK(c.t, func() error {
		pods := map[string]bool{}
		for range 40 {
			conn, err := c.client.Dial(900 * time.Millisecond)
			if err != nil {
				return err
			}
			pods[conn.Pod] = true
			conn.Close()
		}
		if len(pods) != want {
			return fmt.Errorf("connections reach %v, want %d pods", pods, want)
		}
		return nil
	})
}

// hold opens lasting connections to directVIP.
func (c *failoverCluster) hold() *directreturn.Held {
	held := directreturn.Hold(c.t)
	held.Add(c.client, 30).Wait()
	return held
}

// powerOff takes nodes off the LAN. Their kernels never report a closed port.
func (c *failoverCluster) powerOff(nodes ...*failoverNode) {
	for _, n := range nodes {
		c.lan.Unplug(n.name)
	}
	for _, n := range nodes {
		n.stop(os.Kill)
	}
}

// blockHeartbeats applies a verdict of nftables to the heartbeats that match, on all the nodes at the same moment.
func (c *failoverCluster) blockHeartbeats(match, verdict string, nodes ...*failoverNode) (unblock func()) {
	at := time.Now().Add(3 * time.Second).Truncate(time.Second)
	for _, n := range nodes {
		netnstest.Run(c.t, n.node, "nft", fmt.Sprintf("table ip firewall { chain in { type filter hook input priority 0; "+
			"meta time >= %d udp dport %d %s %s; }; }", at.Unix(), model.HeartbeatPort, match, verdict))
	}
	time.Sleep(time.Until(at))

	return func() {
		for _, n := range nodes {
			netnstest.Run(c.t, n.node, "nft", "delete table ip firewall")
		}
	}
}
