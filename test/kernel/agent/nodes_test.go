//go:build linux

package agent_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"

	"minato/internal/liveness/deadnodes"
	"minato/test/kit/agenttest"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// lanCluster has machines on one LAN. Each reaches the API at its own loopback, so also without the LAN.
type lanCluster struct {
	t   *testing.T
	lan netnstest.LAN
	api *fakeapi.Server

	mu        sync.Mutex
	published []string // every version of the silent nodes
}

func lanAddr(machine int) string { return fmt.Sprint("172.30.0.", machine) }
func lanNode(machine int) string { return fmt.Sprint("node", machine) }

func (c *lanCluster) machine(i int) *world { return c.machineWith(i, c.keepSilentNodes) }

func (c *lanCluster) machineWith(i int, api http.HandlerFunc) *world {
	node := c.lan.AddNode(lanNode(i), lanAddr(i)+"/24")
	endpoint := fakeapi.Serve(c.t, node, "127.0.0.1:6443", api)
	return &world{t: c.t, node: node, api: c.api, state: c.t.TempDir(), kubeconf: endpoint.Kubeconfig,
		stopAPI: endpoint.Stop}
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
	slice := fakeapi.EndpointSlice(name, 8080)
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
	c := &lanCluster{t: t, lan: netnstest.NewLAN(t), api: fakeapi.New()}
	c.api.Selectors = true
	const client, server = 10, 11
	pod := c.machine(client)
	netnstest.ServeTCP(t, c.machine(server).node, "server", lanAddr(server)+":8080")
	for i := 1; i <= 4; i++ {
		c.api.Set(fakeapi.ReadyNode(lanNode(i), lanAddr(i)))
	}
	c.headless("minato-system", "minato-agent")
	c.headless("default", "db")
	c.api.Set(&corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "metallb-system", Name: "config"},
		Data: map[string]string{"config": "address-pools: [{name: all, protocol: layer2, addresses: [172.30.0.192/27]}]"}})
	var balancers []string
	for i := 200; i < 212; i++ {
		name := fmt.Sprint("web", i)
		c.api.Set(fakeapi.EndpointSlice(name, 8080, lanAddr(server)), &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name},
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: fmt.Sprint("10.96.0.", i),
				Ports: []corev1.ServicePort{{Port: 80}}},
			Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{
				Ingress: []corev1.LoadBalancerIngress{{IP: lanAddr(i)}}}}})
		balancers = append(balancers, lanAddr(i)+":80")
	}
	end := map[int]func(os.Signal){}
	for i := 1; i <= 3; i++ {
		end[i] = c.machine(i).start("--node-name", lanNode(i), "--components", "proxy,loadbalancer",
			"--heartbeat-key-file", agenttest.HeartbeatKey(t), "--agent-namespace", "minato-system")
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
	poll.OK(t, allAnswer)
	poll.OK(t, resolves(1, 2, 3))
	time.Sleep(time.Second) // all agents run, and only those that were heard can fall silent

	c.lan.Unplug(lanNode(1))
	cut := time.Now()
	poll.OK(t, resolves(2, 3))
	t.Logf("the DNS pod left the node out after %s", time.Since(cut))
	c.lan.Plug(lanNode(1))
	poll.OK(t, resolves(1, 2, 3))

	end[3](unix.SIGKILL)
	poll.OK(t, allAnswer) // so the others have noticed
	c.mu.Lock()
	defer c.mu.Unlock()
	if got := slices.Compact(c.published); !slices.Equal(got, []string{lanNode(1), ""}) {
		t.Errorf("the silent nodes were %q, want only the one that was cut off", got)
	}
}
