//go:build linux

package agent_test

import (
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/sys/netns"
	"minato/test/kit/fakeapi"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/router"
)

const routedAddr = "203.0.113.80"

const routedPool = `apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {namespace: metallb-system, name: routed}
spec: {addresses: [203.0.113.0/24]}
---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {namespace: metallb-system, name: all}
---
apiVersion: metallb.io/v1beta1
kind: BFDProfile
metadata: {namespace: metallb-system, name: fast}
spec: {receiveInterval: 100, transmitInterval: 100, detectMultiplier: 3}
---
apiVersion: metallb.io/v1beta1
kind: BFDProfile
metadata: {namespace: metallb-system, name: patient}
spec: {receiveInterval: 500, transmitInterval: 500, detectMultiplier: 10}
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {namespace: metallb-system, name: top}
spec: {myASN: 64500, peerASN: 64501, peerAddress: 172.30.0.254, %s}`

// routedCluster is three nodes with agents behind a router that spreads connections over them, and a client in front.
type routedCluster struct {
	*lanCluster
	router *router.Router
	client netns.NS
	nodes  []*world
	end    []func(os.Signal)
}

// newRoutedCluster starts all of it. peer has more fields of the BGPPeer.
func newRoutedCluster(t *testing.T, kind router.Kind, peer string) *routedCluster {
	c := &routedCluster{client: netnstest.NewNamespace(t, "client"),
		lanCluster: &lanCluster{t: t, lan: netnstest.NewLAN(t), api: fakeapi.New()}}
	c.api.Selectors = true
	const server, gateway = 11, 254
	serveEcho(t, c.machine(server).node, lanAddr(server)+":8080")
	at := c.machine(gateway).node
	netnstest.AddVethPair(t, at, "wan", "198.51.100.1/24", c.client, "eth0", "198.51.100.2/24")
	netnstest.Run(t, at, "sysctl", "-qw", "net.ipv4.fib_multipath_hash_policy=1") // by ports too
	netnstest.Run(t, c.client, "ip", "route", "add", "default", "via", "198.51.100.1")
	c.api.SetCustom(fmt.Sprintf(routedPool, peer))
	c.api.Set(fakeapi.EndpointSlice("web", 8080, lanAddr(server)), &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "web"},
		Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, ClusterIP: "10.96.0.1",
			Ports: []corev1.ServicePort{{Port: 80}}},
		Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{
			Ingress: []corev1.LoadBalancerIngress{{IP: routedAddr}}}}})
	config := router.Config{ASN: 64501}
	for i := 1; i <= 3; i++ {
		c.api.Set(fakeapi.ReadyNode(lanNode(i), lanAddr(i)))
		config.Neighbors = append(config.Neighbors,
			router.Neighbor{Addr: lanAddr(i), ASN: 64500, BFD: strings.Contains(peer, "bfdProfile")})
		c.nodes = append(c.nodes, c.machine(i))
		netnstest.Run(t, c.nodes[i-1].node, "ip", "route", "add", "default", "via", lanAddr(gateway))
	}
	c.router = router.Start(t, kind, at, config)
	for i := 1; i <= 3; i++ {
		c.end = append(c.end, c.startAgent(i))
	}
	for _, node := range c.nodes {
		node.awaitHealthAndMetrics()
	}
	c.awaitNextHops(1, 2, 3)
	return c
}

func (c *routedCluster) startAgent(node int) (end func(os.Signal)) {
	return c.nodes[node-1].start("--node-name", lanNode(node), "--components", "proxy,loadbalancer")
}

func (c *routedCluster) awaitNextHops(nodes ...int) {
	c.t.Helper()
	var want []string
	for _, i := range nodes {
		want = append(want, lanAddr(i))
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		got, err := c.router.NextHops(routedAddr + "/32")
		if slices.Equal(got, want) {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("the next hops are %v, want %v: %v", got, want, err)
		}
	}
}

// awaitMetric waits until the process that serves a node has a metric of the peer with the value 1.
func (c *routedCluster) awaitMetric(node int, name string) {
	c.t.Helper()
	poll.OK(c.t, func() error {
		want := name + `{address="172.30.0.254",peer="top"} 1`
		if !strings.Contains(c.nodes[node-1].get("127.0.0.1:10249/metrics"), want) {
			return fmt.Errorf("node %d lacks the metric %s", node, want)
		}
		return nil
	})
}

func serveEcho(t *testing.T, ns netns.NS, address string) {
	l, err := ns.Listen(t.Context(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			go func() {
				defer conn.Close()
				_, _ = io.Copy(conn, conn)
			}()
		}
	}()
}

func echo(conn net.Conn) error {
	_ = conn.SetDeadline(time.Now().Add(poll.Timeout))
	_, err := conn.Write([]byte{1})
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	return err
}

// load opens new connections and uses 30 lasting ones, until end is called. That returns the first error.
func (c *routedCluster) load() (end func() (connections int, err error)) {
	dial := func() (net.Conn, error) { return c.client.DialContext(c.t.Context(), "tcp", routedAddr+":80") }
	var lasting []net.Conn
	for range 30 {
		conn, err := dial()
		if err != nil {
			c.t.Fatal(err)
		}
		c.t.Cleanup(func() { conn.Close() })
		lasting = append(lasting, conn)
	}
	var ended atomic.Bool
	connections, result := 0, make(chan error, 1)
	go func() {
		var err error
		for ; err == nil && (!ended.Load() || connections%len(lasting) != 0); connections++ {
			var conn net.Conn
			if conn, err = dial(); err == nil {
				if err = echo(conn); err == nil {
					err = echo(lasting[connections%len(lasting)])
				}
				conn.Close()
			}
			time.Sleep(2 * time.Millisecond)
		}
		result <- err
	}()
	return func() (int, error) {
		ended.Store(true)
		err := <-result
		return connections, err
	}
}

// The hold time is longer than the test waits, so only BFD can end the routes. The log has the times.
func TestBFDRemovesAFrozenNodeFromTheRouter(t *testing.T) {
	for _, kind := range router.Kinds {
		for _, gracefulRestart := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, graceful restart %t", kind, gracefulRestart), func(t *testing.T) {
				c := newRoutedCluster(t, kind, fmt.Sprint("bfdProfile: fast, enableGracefulRestart: ", gracefulRestart))
				for node := 1; node <= 3; node++ {
					c.awaitNextHops(1, 2, 3)
					c.awaitMetric(node, "minato_bfd_session_up")
					time.Sleep(time.Second) // for the router to follow, and to take the fast timers
					c.lan.Unplug(lanNode(node))
					frozen := time.Now()
					c.awaitNextHops(slices.Delete([]int{1, 2, 3}, node-1, node)...)
					t.Logf("the route of node %d left the router's kernel after %s", node, time.Since(frozen))
					c.lan.Plug(lanNode(node))
				}
			})
		}
	}
}

func TestARollingUpdateWithGracefulRestartFailsNoConnection(t *testing.T) {
	for _, kind := range router.Kinds {
		for name, peer := range map[string]string{"without BFD": "", "with BFD": ", bfdProfile: patient"} {
			t.Run(string(kind)+" "+name, func(t *testing.T) {
				c := newRoutedCluster(t, kind, "enableGracefulRestart: true"+peer)
				awaitSession := func(node int) {
					if c.awaitMetric(node, "minato_bgp_session_up"); peer != "" {
						c.awaitMetric(node, "minato_bfd_session_up")
					}
				}
				for node := 1; node <= 3; node++ { // FRR may end a new session whose BFD is not up yet
					awaitSession(node)
				}
				c.awaitNextHops(1, 2, 3)
				end, changed := c.load(), c.router.WatchKernel(routedAddr+"/32")
				for node := 1; node <= 3; node++ {
					awaitSession(node)
					owner := func() string {
						out := netnstest.Run(t, c.nodes[node-1].node, "ss", "-Htnp", "state", "established", "dport = :179")
						_, process, _ := strings.Cut(out, "pid=")
						return process
					}
					old := owner()
					c.startAgent(node)
					poll.OK(t, func() error {
						if now := owner(); now == old || now == "" {
							return fmt.Errorf("the session belongs to %q", now)
						}
						return nil
					})
					c.end[node-1](unix.SIGTERM)
					awaitSession(node)
				}
				connections, err := end()
				if err != nil {
					t.Errorf("connection %d failed: %v", connections, err)
				}
				if changed() {
					t.Error("the router's next hops have changed")
				}
				t.Logf("%d connections", connections)
			})
		}
	}
}

func TestAnAgentWithoutGracefulRestartDrainsItsRoutesAndItsSuccessorBringsThemBack(t *testing.T) {
	c := newRoutedCluster(t, router.BIRD, "")
	c.end[0](unix.SIGTERM)
	c.awaitNextHops(2, 3)
	c.startAgent(2)
	poll.OK(t, func() error {
		if n := strings.Count(c.router.Log(), "graceful shutdown of "+routedAddr); n != 2 {
			return fmt.Errorf("%d nodes have announced their withdrawal", n)
		}
		return nil
	})
	c.end[1](unix.SIGTERM)
	c.awaitMetric(2, "minato_bgp_session_up")
	c.awaitNextHops(2, 3)
}
