//go:build linux

// Package observers_test runs real agents in network namespaces on one LAN, with a real API server, in a cluster that
// is large enough for observers. Nodes without agents make up for the agents that a small machine cannot carry.
//
// There are no kubelets, and none of Kubernetes' controllers: every Node stays Ready, and the test writes the
// EndpointSlices.
package observers_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"minato/internal/liveness/deadnodes"
	"minato/internal/liveness/observer"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/netns"
	"minato/test/kit/agenttest"
	"minato/test/kit/apiservertest"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/testenv"
)

var (
	agents   = flag.Int("agents", 120, "how many agents TestFailures runs")
	idleTime = flag.Duration("idle", 0, "how long to measure the CPU time of idle agents")
	minNodes = flag.Int("nodes", model.MaxSmallClusterNodes+1, "add Nodes without agents up to this number")
)

const (
	namespace = "minato-system"
	apiAddr   = "172.30.0.1:6443"
	lanAddr   = "172.30.0.1" // the bridge, which is also the client and the backend of the LoadBalancers
	numVIPs   = 40
)

func vip(i int) string { return fmt.Sprint("172.30.2.", i+1) }

// node is a machine with an agent.
type node struct {
	name, addr, dir string
	ns              netns.NS
	agent           *netnstest.Process
}

type cluster struct {
	t      *testing.T
	lan    netnstest.LAN
	client kubernetes.Interface
	proxy  http.Handler // forwards to the API server
	api    *fakeapi.Endpoint
	nodes  []*node
	// commonArgs are the flags that all processes need beside a controller.
	commonArgs []string

	mu          sync.Mutex
	listed      []string        // the nodes that have a verdict now
	everListed  map[string]bool // since the last call of wantOnlyAccused
	leaseWrites int
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// installation says whether a cluster has minato-controller.
type installation string

const (
	chart          installation = "chart"
	plainManifests installation = "plain manifests"
)

// newCluster starts the API and the agents, in a cluster of numNodes Nodes.
func newCluster(t *testing.T, kind installation, numAgents, numNodes int) *cluster {
	testenv.SkipIfShort(t)
	testenv.RequireMake(t)

	c := &cluster{t: t, lan: netnstest.NewLAN(t), everListed: map[string]bool{}}
	netnstest.Shellf(t, c.lan.NS, "ip address add %s/16 dev %s", lanAddr, netnstest.Bridge)
	netnstest.ServeTCP(t, c.lan.NS, "backend", lanAddr+":8080")
	c.startAPIServer()

	for i := range numAgents {
		c.addMachine(i)
	}
	for i := range numNodes {
		c.createNode(i)
	}
	c.createService(namespace, model.AgentServiceName, corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone}, c.nodes)
	c.createLoadBalancers()
	if kind == chart {
		c.startController()
	}

	for _, n := range c.nodes {
		c.startAgent(n)
	}
	return c
}

func (c *cluster) startAPIServer() {
	cfg := apiservertest.Config(c.t, c.t.TempDir())
	cfg.Log = slog.New(slog.DiscardHandler)
	server := apiservertest.StartWithConfig(c.t, cfg)
	c.client = apiservertest.Client(c.t, server)

	// The agents reach the API through a proxy on the LAN, which the test can stop.
	transport, err := rest.TransportFor(server.PrivilegedConfig())
	c.must(err)
	target, err := url.Parse(server.PrivilegedConfig().Host)
	c.must(err)
	c.proxy = &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }, Transport: transport,
		FlushInterval: -1, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0)}
	c.serveAPI()

	_, err = c.client.CoreV1().Namespaces().Create(c.t.Context(),
		&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespace}}, metav1.CreateOptions{})
	if !apierrors.IsAlreadyExists(err) {
		c.must(err)
	}

	var watching sync.WaitGroup
	c.t.Cleanup(watching.Wait)
	watching.Go(func() {
		name := model.ObjectName{Namespace: namespace, Name: deadnodes.LeaseName}
		kube.WatchLease(c.t.Context(), c.client, name, c.recordLease, func(err error) { c.t.Error(err) })
	})
}

func (c *cluster) serveAPI() { c.api = fakeapi.Serve(c.t, c.lan.NS, apiAddr, c.proxy) }

// recordLease records the nodes that the Lease lists, by a verdict or by the word of one agent.
func (c *cluster) recordLease(lease *coordinationv1.Lease) {
	if lease == nil {
		return
	}

	var verdicts []observer.Verdict
	if text := lease.Annotations[deadnodes.VerdictsAnnotation]; text != "" {
		if err := json.Unmarshal([]byte(text), &verdicts); err != nil {
			c.t.Error(err)
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.leaseWrites++
	c.listed = strings.Fields(strings.ReplaceAll(lease.Annotations[deadnodes.DeadNodesAnnotation], ",", " "))
	for _, v := range verdicts {
		c.listed = append(c.listed, v.Node)
	}

	slices.Sort(c.listed)
	for _, name := range c.listed {
		c.everListed[name] = true
	}
}

func nodeName(i int) string { return fmt.Sprint("node", i) }

func nodeMAC(i int) net.HardwareAddr { return net.HardwareAddr{2, 0, 0, 0, 1, byte(i)} }

func (c *cluster) addMachine(i int) {
	n := &node{name: nodeName(i), addr: fmt.Sprint("172.30.1.", i+1), dir: c.t.TempDir()}
	n.ns = c.lan.AddNode(n.name, n.addr+"/16")
	c.nodes = append(c.nodes, n)

	netnstest.Shellf(c.t, n.ns, "ip link set eth0 address %s; ip route add 10.96.0.0/12 dev eth0", nodeMAC(i))
	netnstest.ServeTCP(c.t, n.ns, n.name, n.addr+":8080")
}

// createNode creates a Ready Node. One without a machine gets an address to which there is no route.
func (c *cluster) createNode(i int) {
	addr := fmt.Sprintf("10.200.%d.%d", i/250, i%250+1)
	if i < len(c.nodes) {
		addr = c.nodes[i].addr
	}

	node := fakeapi.ReadyNode(nodeName(i), addr)
	node.Labels = map[string]string{corev1.LabelTopologyZone: fmt.Sprint("zone", i%3)}
	_, err := c.client.CoreV1().Nodes().Create(c.t.Context(), node, metav1.CreateOptions{})
	c.must(err)
}

// createService creates a Service on port 80, with an endpoint on each of the nodes.
func (c *cluster) createService(namespace, name string, spec corev1.ServiceSpec, nodes []*node) *corev1.Service {
	spec.Ports = []corev1.ServicePort{{Port: 80}}
	svc, err := c.client.CoreV1().Services(namespace).Create(c.t.Context(),
		&corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: spec}, metav1.CreateOptions{})
	c.must(err)

	slice := &discoveryv1.EndpointSlice{
		ObjectMeta:  metav1.ObjectMeta{Name: name, Labels: map[string]string{discoveryv1.LabelServiceName: name}},
		AddressType: discoveryv1.AddressTypeIPv4,
		Ports:       []discoveryv1.EndpointPort{{Name: new(""), Port: new(int32(8080))}},
	}
	for _, n := range nodes {
		slice.Endpoints = append(slice.Endpoints, discoveryv1.Endpoint{Addresses: []string{n.addr}, NodeName: &n.name})
	}
	_, err = c.client.DiscoveryV1().EndpointSlices(namespace).Create(c.t.Context(), slice, metav1.CreateOptions{})
	c.must(err)
	return svc
}

func (c *cluster) createLoadBalancers() {
	_, err := c.client.CoreV1().ConfigMaps("metallb-system").Create(c.t.Context(), &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Name: "config"},
		Data:       map[string]string{"config": "address-pools: [{name: all, protocol: layer2, addresses: [172.30.2.0/24]}]"},
	}, metav1.CreateOptions{})
	c.must(err)

	backend := []*node{{name: "elsewhere", addr: lanAddr}}
	for i := range numVIPs {
		spec := corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, LoadBalancerIP: vip(i)}
		c.createService("default", fmt.Sprint("balancer", i), spec, backend)
	}
}

func (c *cluster) startAgent(n *node) {
	c.startProcess(n, "--heartbeat-key-file", agenttest.HeartbeatKey(c.t))
}

// startProcess starts an agent. If one is running on the node, the new one takes over from it.
func (c *cluster) startProcess(n *node, args ...string) {
	args = append(args, c.commonArgs...)
	n.agent = agenttest.Start(c.t, n.ns, append(args, "--kubeconfig", c.api.Kubeconfig, "--node-name", n.name,
		"--service-cidr", "10.96.0.0/12", "--components", "proxy,loadbalancer", "--state-dir", n.dir,
		"--agent-namespace", namespace)...)
}

func (c *cluster) signal(s unix.Signal, nodes ...*node) {
	for _, n := range nodes {
		n.agent.Signal(s)
	}
}
