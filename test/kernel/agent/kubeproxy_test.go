//go:build linux

package agent_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/test/kit/agenttest"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// recordEvents returns a function that waits for an Event with a text.
func (w *world) recordEvents() (awaitEvent func(text string)) {
	var mu sync.Mutex
	var events strings.Builder
	w.replaceAPI(func(out http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && strings.HasSuffix(r.URL.Path, "/events") {
			mu.Lock()
			_, _ = io.Copy(&events, r.Body)
			mu.Unlock()
		}
		w.api.ServeHTTP(out, r)
	})
	return func(text string) {
		w.t.Helper()
		poll.OK(w.t, func() error {
			mu.Lock()
			defer mu.Unlock()
			if !strings.Contains(events.String(), text) {
				return fmt.Errorf("there is no Event with %q", text)
			}
			return nil
		})
	}
}

// balancer makes the Service a load balancer with a health check at port 31000.
func (w *world) balancer() {
	w.api.Set(&corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web"},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: "10.96.0.1", HealthCheckNodePort: 31000,
			ExternalTrafficPolicy: corev1.ServiceExternalTrafficPolicyLocal,
			Ports:                 []corev1.ServicePort{{Port: 80, NodePort: 30080}}}})
}

func TestTheAgentSucceedsKubeProxy(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	awaitEvent := w.recordEvents()
	w.balancer()
	w.endpoints(one)
	netnstest.Run(t, w.node, "iptables-nft", "-t", "nat", "-N", "KUBE-SERVICES")
	netnstest.Run(t, w.node, "ip", "address", "add", "192.0.2.7/32", "dev", "lo") // the Node does not have it
	kubeProxy := &http.Server{Handler: http.HandlerFunc(func(out http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(out, "iptables")
	})}
	defer kubeProxy.Close()
	for _, at := range []string{":10256", "127.0.0.1:10249", ":31000"} {
		l, err := w.node.Listen(t.Context(), "tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		go kubeProxy.Serve(l)
	}
	a := w.run("--node-name=node1", "--components=proxy")
	poll.OK(t, w.started)
	a.AwaitLog(`(?s)(not all of a revision.*){6}`) // by now, the data path waits for seconds between its attempts
	at := agenttest.Binary(t)
	out, err := netnstest.TryRun(w.node, at, "--cleanup-kube-proxy")
	if err == nil || strings.Contains(a.Log(), "left rules") {
		t.Fatalf("kube-proxy was overlooked: %s", out)
	}

	kubeProxy.Close()
	// The limit counts attempts and not time, because a busy machine delays the agent and the test alike.
	attempts := 0
	for _, port := range []string{"192.0.2.7:31000", nodeAddr + ":10256", "127.0.0.1:10249"} {
		for ; attempts <= 100; attempts++ {
			if conn, err := w.node.DialContext(t.Context(), "tcp", port); err == nil {
				conn.Close()
				break
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
	if t.Logf("%d attempts failed", attempts); attempts > 100 {
		t.Error("the ports were closed for too long")
	}
	awaitEvent("has left rules")
	if out := netnstest.Run(t, w.node, at, "--cleanup-kube-proxy"); !strings.Contains(out, "removed 1 chain") {
		t.Error(out)
	}
}

// addKubeProxyRules imitates kube-proxy's rules, which send the Service's connections to the endpoint two.
func (w *world) addKubeProxyRules() {
	netnstest.Run(w.t, w.node, "iptables-nft", "-t", "nat", "-N", "KUBE-SVC-WEB")
	netnstest.Run(w.t, w.node, "iptables-nft", "-t", "nat", "-A", "OUTPUT", "-d", "10.96.0.1", "-p", "tcp",
		"-j", "DNAT", "--to-destination", two+":8080")
}

// startKubeProxy imitates kube-proxy's process, which tries to open its metrics port until it succeeds.
func (w *world) startKubeProxy() {
	server := &http.Server{Handler: http.HandlerFunc(func(out http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(out, "iptables")
	})}
	w.t.Cleanup(func() { server.Close() })

	ctx := w.t.Context()
	go func() {
		for ctx.Err() == nil {
			if l, err := w.node.Listen(ctx, "tcp", "127.0.0.1:10249"); err == nil {
				_ = server.Serve(l)
			}
			time.Sleep(time.Second)
		}
	}()
}

// minato's rules take precedence, so beside a running kube-proxy they must not outlive the agent.
func TestAnAgentThatStopsLeavesTheNodeToARunningKubeProxy(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		hasRules, runsFirst, runsLater bool
		want                           string
	}{
		"kube-proxy has its port":            {hasRules: true, runsFirst: true, want: two},
		"the agent has kube-proxy's port":    {hasRules: true, runsLater: true, want: two},
		"kube-proxy has only left its rules": {hasRules: true, want: one},
		"kube-proxy has no rules yet":        {runsFirst: true, want: one},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			w.endpoints(one)
			if c.hasRules {
				w.addKubeProxyRules()
			}
			if c.runsFirst {
				w.startKubeProxy()
				w.awaitPorts(map[string]bool{"127.0.0.1:10249": true})
			}

			end := w.start()
			w.eventually(one)
			w.awaitPorts(map[string]bool{"127.0.0.1:10249": true})
			if c.runsLater {
				w.startKubeProxy()
			}

			w.stopAPI() // an uninstall deletes the agent's permissions first
			end(unix.SIGTERM)
			if got := netnstest.MustEcho(t, w.node, "tcp", vip).Name; got != c.want {
				t.Errorf("%s answers, want %s", got, c.want)
			}
		})
	}
}

func TestAnAgentWithoutTheProxyLeavesTheNodeToKubeProxy(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.endpoints(one)
	w.start()
	w.eventually(one)

	w.run("--node-name=node1", "--components=dns").AwaitLog("minato-agent runs")
	w.eventually(one)

	w.addKubeProxyRules()
	w.eventually(two)
}

func TestKubeProxysSettingsAreDefaultsAndOutliveIt(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.balancer()
	w.endpoints(one)
	config := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "kube-proxy"},
		Data: map[string]string{"config.conf": `
kind: KubeProxyConfiguration
metricsBindAddress: 0.0.0.0:10249
healthzBindAddress: 0.0.0.0:9999
nodePortAddresses: [172.30.0.0/16, 127.0.0.0/8]
conntrack: {maxPerCore: 0, udpTimeout: 77s, tcpCloseWaitTimeout: 5m, tcpEstablishedTimeout: 2h}`}}
	w.api.Set(config)
	check := func() {
		t.Helper()
		w.awaitPorts(map[string]bool{"*:10249": true, "127.0.0.1:30080": true, nodeAddr + ":31000": true, "*:31000": false})
		got := netnstest.Run(t, w.node, "sh", "-c",
			"cd /proc/sys/net/netfilter; cat *udp_timeout *tcp_timeout_close_wait *tcp_timeout_established")
		if want := "77 300 10800"; strings.Join(strings.Fields(got), " ") != want {
			t.Errorf("the timeouts are %q, want %s", got, want)
		}
	}
	const flag = "--conntrack-tcp-timeout-established=3h"

	w.stopAPI() // the agent learns the settings only after its start
	end := w.start(flag)
	w.awaitPorts(map[string]bool{"127.0.0.1:10249": true})
	awaitEvent := w.recordEvents()
	check()
	awaitEvent("healthzBindAddress")

	end(unix.SIGTERM)
	w.api.Delete(config)
	netnstest.Run(t, w.node, "sysctl", "-qw", "net.netfilter.nf_conntrack_udp_timeout=30")
	w.start(flag)
	check()
}

func TestServicesWorkWhileTheNodeHasNoUsableAddress(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.balancer()
	w.endpoints(one)
	node := func(addrs ...corev1.NodeAddress) {
		w.api.Set(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "node1"}, Status: corev1.NodeStatus{Addresses: addrs}})
	}
	node()
	a := w.run("--node-name=node1")
	w.eventually(one)
	w.awaitPorts(map[string]bool{":31000": true})
	node(corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: "192.0.2.7"})
	a.AwaitLog("links of this machine do not have")
	w.endpoints(two)
	w.eventually(two)
	poll.OK(t, w.started)
	netnstest.Run(t, w.node, "ip", "address", "add", "192.0.2.7/32", "dev", "lo")
	w.awaitPorts(map[string]bool{"192.0.2.7:10053": true, ":31000": true})
}
