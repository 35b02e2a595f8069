//go:build linux

package agent_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"

	"minato/internal/statuswriter/deadnodes"
	"minato/internal/sys/netns"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
)

// lanCluster has machines on one LAN. Each reaches the API at its own loopback, so also without the LAN.
type lanCluster struct {
	t   *testing.T
	lan netns.NS
	api *fakeapi.Server

	mu        sync.Mutex
	published []string // every version of the silent nodes
}

func lanAddr(machine int) string { return fmt.Sprint("172.30.0.", machine) }
func lanNode(machine int) string { return fmt.Sprint("node", machine) }

func (c *lanCluster) machine(i int) *world { return c.machineWith(i, c.keepSilentNodes) }

func (c *lanCluster) machineWith(i int, api http.HandlerFunc) *world {
	t := c.t
	w := &world{t: t, node: netnstest.NewNamespace(t, lanNode(i)), api: c.api, state: t.TempDir(),
		kubeconf: filepath.Join(t.TempDir(), "kubeconfig")}
	netnstest.AddVethPair(t, w.node, "eth0", lanAddr(i)+"/24", c.lan, lanNode(i), "")
	netnstest.Run(t, c.lan, "ip", "link", "set", lanNode(i), "master", "lan")
	netnstest.Run(t, w.node, "sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv4.conf.all.send_redirects=0")
	w.stopAPI = w.serveAPI(w.node, "127.0.0.1:6443")
	w.replaceAPI(api, false)
	return w
}

// keepSilentNodes is the API, which here does not forget the writes to one Lease.
func (c *lanCluster) keepSilentNodes(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	o, _, _ := scheme.Codecs.UniversalDeserializer().Decode(body, nil, nil)
	if lease, ok := o.(*coordinationv1.Lease); ok && lease.Name == deadnodes.LeaseName &&
		lease.Namespace == "minato-system" {
		c.mu.Lock()
		c.published = append(c.published, lease.Annotations[deadnodes.DeadNodesAnnotation])
		c.api.Set(lease)
		c.mu.Unlock()
	}
	c.api.ServeHTTP(w, r)
}

// headless adds a headless Service with an endpoint on each of the first three nodes.
func (c *lanCluster) headless(namespace, name string) {
	slice := endpointSlice(name, 8080)
	slice.Namespace = namespace
	for i := 1; i <= 3; i++ {
		slice.Endpoints = append(slice.Endpoints,
			discoveryv1.Endpoint{Addresses: []string{lanAddr(i)}, NodeName: new(lanNode(i))})
	}
	c.api.Set(slice, &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name},
		Spec: corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone, Ports: []corev1.ServicePort{{Port: 8080}}}})
}

// Four Nodes are Ready, and three have an agent. A DNS pod runs on another machine.
func TestNodesWithoutAgentsAndSilentNodes(t *testing.T) {
	c := &lanCluster{t: t, lan: netnstest.NewNamespace(t, "lan"), api: fakeapi.New()}
	c.api.Selectors = true
	netnstest.Run(t, c.lan, "ip", "link", "add", "lan", "up", "type", "bridge")
	const client, server = 10, 11
	pod := c.machine(client)
	netnstest.ServeTCP(t, c.machine(server).node, "server", lanAddr(server)+":8080")
	for i := 1; i <= 4; i++ {
		c.api.Set(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: lanNode(i)}, Status: corev1.NodeStatus{
			Addresses:  []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: lanAddr(i)}},
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}}})
	}
	c.headless("minato-system", "minato-agent")
	c.headless("default", "db")
	c.api.Set(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: "config"},
		Data: map[string]string{"config": "address-pools: [{name: all, protocol: layer2, addresses: [172.30.0.192/27]}]"}})
	var balancers []string
	for i := 200; i < 212; i++ {
		name := fmt.Sprint("web", i)
		c.api.Set(endpointSlice(name, 8080, lanAddr(server)), &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: fmt.Sprint("10.96.0.", i),
				Ports: []corev1.ServicePort{{Port: 80}}},
			Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{
				Ingress: []corev1.LoadBalancerIngress{{IP: lanAddr(i)}}}}})
		balancers = append(balancers, lanAddr(i)+":80")
	}
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600); err != nil {
		t.Fatal(err)
	}
	end := map[int]func(unix.Signal){}
	for i := 1; i <= 3; i++ {
		end[i] = c.machine(i).start("--node-name", lanNode(i), "--components", "proxy,loadbalancer",
			"--heartbeat-key-file", key, "--agent-namespace", "minato-system")
	}
	pod.run("--workload", "dns", "--agent-namespace", "minato-system")

	allAnswer := func() error {
		for _, at := range balancers {
			if _, err := netnstest.EchoWithShortTimeout(pod.node, "tcp", at); err != nil {
				return fmt.Errorf("%s: %w", at, err)
			}
		}
		return nil
	}
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return pod.node.DialContext(ctx, network, lanAddr(client)+":53")
	}}
	resolves := func(machines ...int) func() error {
		return func() error {
			got, err := resolver.LookupHost(t.Context(), "db.default.svc.cluster.local.")
			if len(got) != len(machines) || slices.ContainsFunc(machines, func(i int) bool {
				return !slices.Contains(got, lanAddr(i))
			}) {
				return fmt.Errorf("the name has %v, want those of the nodes %v: %v", got, machines, err)
			}
			return nil
		}
	}
	await(t, allAnswer)
	await(t, resolves(1, 2, 3))
	time.Sleep(time.Second) // all agents run, and only those that were heard can fall silent

	netnstest.Run(t, c.lan, "ip", "link", "set", lanNode(1), "nomaster")
	cut := time.Now()
	await(t, resolves(2, 3))
	t.Logf("the DNS pod left the node out after %s", time.Since(cut))
	netnstest.Run(t, c.lan, "ip", "link", "set", lanNode(1), "master", "lan")
	await(t, resolves(1, 2, 3))

	end[3](unix.SIGKILL)
	await(t, allAnswer) // so the others have noticed
	c.mu.Lock()
	defer c.mu.Unlock()
	if got := slices.Compact(c.published); !slices.Equal(got, []string{lanNode(1), ""}) {
		t.Errorf("the silent nodes were %q, want only the one that was cut off", got)
	}
}
