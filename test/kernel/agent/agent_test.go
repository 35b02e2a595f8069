//go:build linux

// Package agent_test runs minato-agent itself, as a process in the namespace of a node, against an API that has only
// what a test sets. It is ended by signals and started again; what it programs is tried with connections.
package agent_test

import (
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/netns"
	"minato/test/kit/agenttest"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

const (
	nodeAddr = "172.30.0.11"
	vip      = "10.96.0.1:80"
	one, two = "10.244.1.2", "10.244.1.3"
)

// world is a node, and a pod beside it that has the addresses of two endpoints and of a client.
type world struct {
	t         *testing.T
	node, pod netns.NS
	api       *fakeapi.Server
	kubeconf  string
	state     string // folder of the agent
	stopAPI   func() // ends the API at the node
}

func newWorld(t *testing.T) *world {
	w := &world{t: t, node: netnstest.NewNamespace(t, "node"), pod: netnstest.NewNamespace(t, "pod"),
		api: fakeapi.New(), state: t.TempDir()}
	netnstest.AddVethPair(t, w.node, "pod", nodeAddr+"/32", w.pod, "eth0", one+"/32")
	netnstest.Shell(t, w.node, "sysctl -qw net.ipv4.ip_forward=1", "ip route add 10.244.1.0/24 dev pod",
		"ip route add default dev pod") // somewhere to go, until the address is translated
	netnstest.Shell(t, w.pod, "ip address add "+two+"/32 dev eth0", "ip route add default dev eth0")
	for _, a := range []string{one, two} {
		netnstest.ServeTCP(t, w.pod, a, a+":8080")
	}
	w.api.Set(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "default"}},
		&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1"}, Spec: corev1.NodeSpec{PodCIDRs: []string{"10.244.1.0/24"}},
			Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: nodeAddr}}}},
		&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web"},
			Spec: corev1.ServiceSpec{ClusterIP: netip.MustParseAddrPort(vip).Addr().String(),
				Ports: []corev1.ServicePort{{Port: 80}}}})
	w.stopAPI = w.serveAPI(w.node, "127.0.0.1:6443")
	return w
}

// serveAPI serves the API at an address until the test ends or stop is called, and makes it that of the kubeconfig.
func (w *world) serveAPI(at netns.NS, address string) (stop func()) {
	w.t.Helper()
	endpoint := fakeapi.Serve(w.t, at, address, w.api)
	w.kubeconf = endpoint.Kubeconfig
	return endpoint.Stop
}

// endpoints makes these the endpoints of the Service.
func (w *world) endpoints(addrs ...string) { w.api.Set(fakeapi.EndpointSlice("web", 8080, addrs...)) }

// start runs the agent as node1's service proxy, until it is ended.
func (w *world) start(args ...string) (end func(os.Signal)) {
	w.t.Helper()
	defaults := []string{"--node-name", "node1", "--service-cidr", "10.96.0.0/12", "--components", "proxy"}
	return w.run(append(defaults, args...)...).Stop
}

// run starts an agent with the kubeconfig and the state folder of the world, and otherwise only these arguments.
func (w *world) run(args ...string) *netnstest.Process {
	w.t.Helper()
	return agenttest.Start(w.t, w.node, append([]string{"--kubeconfig", w.kubeconf, "--state-dir", w.state}, args...)...)
}

// eventually asks at the Service's address until only want answers, twenty times in a row.
func (w *world) eventually(want string) {
	w.t.Helper()
	w.eventuallyAt(vip, want)
}

func (w *world) eventuallyAt(at, want string) {
	w.t.Helper()
	poll.OK(w.t, func() error {
		for range 20 {
			if a, err := netnstest.EchoWithShortTimeout(w.node, "tcp", at); err != nil || a.Name != want {
				return fmt.Errorf("%s is answered by %q (%v), want %s", at, a.Name, err, want)
			}
		}
		return nil
	})
}

func TestAgentFollowsTheAPI(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.endpoints(one)
	w.start()
	w.eventually(one)
	w.endpoints(two)
	w.eventually(two)
}

func TestConnectionsGoOnWithoutTheAgentAndChangesAreMadeUpFor(t *testing.T) {
	t.Parallel()
	for _, s := range []unix.Signal{unix.SIGKILL, unix.SIGTERM} {
		t.Run(unix.SignalName(s), func(t *testing.T) {
			w := newWorld(t)
			w.endpoints(one)
			end := w.start()
			w.eventually(one)
			end(s)
			w.endpoints(two)
			for range 20 {
				if a := netnstest.MustEcho(t, w.node, "tcp", vip); a.Name != one {
					t.Fatalf("answered by %s while nobody runs", a.Name)
				}
			}
			w.start()
			w.eventually(two)
		})
	}
}

// What monitoring and load balancers ask kube-proxy, at the same ports.
func TestTheAgentAnswersWhereKubeProxyDoes(t *testing.T) {
	w := newWorld(t)
	w.endpoints(one)
	w.start()
	w.eventually(one)
	w.awaitHealthAndMetrics()
	for _, c := range []struct{ at, has string }{
		{nodeAddr + ":10256/healthz", `"nodeEligible":true,"healthy":true`}, {"127.0.0.1:10256/livez", `"healthy":true`},
		{"127.0.0.1:10249/proxyMode", "nftables"}, {"127.0.0.1:10249/healthz", "ok"},
		{"127.0.0.1:10249/metrics", "kubeproxy_sync_proxy_rules_duration_seconds_count{ip_family=\"IPv4\"} "},
		{"127.0.0.1:10249/metrics",
			"minato_service_connections_total{ip_family=\"IPv4\",namespace=\"default\",service=\"web\",verdict=\"forwarded\"} "},
		{"127.0.0.1:10249/metrics", "minato_applied_revision{"},
	} {
		if got := w.get(c.at); !strings.Contains(got, c.has) {
			t.Errorf("%s: %q is not in\n%s", c.at, c.has, got)
		}
	}
}

// awaitHealthAndMetrics waits for these two ports of an agent that has just started. Its components start concurrently,
// so it may forward traffic and announce addresses before they are open.
func (w *world) awaitHealthAndMetrics() {
	w.t.Helper()
	w.awaitPorts(map[string]bool{":10256": true, ":10249": true})
}

// get asks from the node.
func (w *world) get(url string) string {
	w.t.Helper()
	c := http.Client{Timeout: time.Minute,
		Transport: &http.Transport{DisableKeepAlives: true, DialContext: w.node.DialContext}}
	r, err := c.Get("http://" + url)
	if err != nil {
		w.t.Fatal(err)
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		w.t.Fatal(err)
	}
	return string(body)
}

func TestNodePortsAnswerAtTheLoopbackWhereThatIsAskedFor(t *testing.T) {
	t.Parallel()
	for _, asked := range []bool{true, false} {
		w := newWorld(t)
		w.api.Set(&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web"},
			Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeNodePort, ClusterIP: netip.MustParseAddrPort(vip).Addr().String(),
				Ports: []corev1.ServicePort{{Port: 80, NodePort: 30080}}}})
		w.endpoints(one)
		if asked {
			w.start("--localhost-nodeports")
		} else {
			w.start()
		}
		w.eventually(one)
		_, err := netnstest.EchoWithShortTimeout(w.node, "tcp", "127.0.0.1:30080")
		// it opens after the rules are there
		for deadline := time.Now().Add(time.Minute); asked && err != nil && time.Now().Before(deadline); {
			_, err = netnstest.EchoWithShortTimeout(w.node, "tcp", "127.0.0.1:30080")
		}
		if (err == nil) != asked {
			t.Errorf("asked for: %t, got %v", asked, err)
		}
	}
}

func TestCleanupLeavesNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.endpoints(one)
	end := w.start()
	w.eventually(one)
	end(unix.SIGTERM)
	at := agenttest.Binary(t)
	netnstest.Run(t, w.node, at, "--cleanup")
	if left := netnstest.Run(t, w.node, "nft", "list", "tables"); left != "" {
		t.Errorf("left: %s", left)
	}
}

func TestAnAgentHasStartedOnlyInItsOwnContainer(t *testing.T) {
	w := newWorld(t)
	at := agenttest.Binary(t)
	started := func(wrap ...string) error {
		return exec.Command("unshare", append(wrap, "--fork", at, "--state-dir", w.state, "--started")...).Run()
	}
	if started() == nil {
		t.Error("started before it ran")
	}
	w.start()
	poll.OK(t, func() error { return started() })
	if started("--pid") == nil {
		t.Error("started in another container too")
	}
}
