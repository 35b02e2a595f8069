//go:build linux

package kubeadm

import (
	"context"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/test/kit/load"
	"minato/test/kit/netnstest"
	"minato/test/kit/router"
)

// The addresses of the Services in testdata/metallb.yaml.
const routedAddr, lanAddr, localAddr = "10.200.0.1", "172.30.0.200", "172.30.0.201"

// MetalLB's own controller and native speaker move to minato and back. The router of the LAN is BIRD, with ECMP over
// the three nodes. node2 moves first, so that no speaker is left for the layer 2 address with policy Local.
func TestMetalLB(t *testing.T) {
	layout := Default
	layout.Compact = true
	c := NewWith(t, layout, "nginx:1.12")
	c.pushAgent(t)
	c.Kubectl(t, "label", "node", c.Control.Name, "node.kubernetes.io/exclude-from-external-load-balancers-")
	c.installChart(t, "--wait", "--set=agent.components={proxy,loadbalancer},dns.enabled=false,ingress.enabled=false")
	client := c.startBIRD(t)
	c.installMetalLB(t)
	c.Outside.Eventually(t, c.kubectl("apply", "-f", "testdata/web.yaml", "-f", "testdata/metallb.yaml")...)
	c.awaitPods(t, time.Time{})
	c.awaitPaths(t, routedAddr)
	before := c.Kubectl(t, "get", "daemonset/speaker", "--namespace=metallb-system", "--output=jsonpath={.spec}")

	c.withRoutes(t, client, func() { c.minato(t, "migrate", "cluster", "--switch=loadbalancer", "--node=node2") })
	if pods := c.Kubectl(t, "get", "pods", "--namespace=metallb-system", "--output=name"); strings.Contains(pods, "pod/") {
		t.Errorf("MetalLB still has pods:\n%s", pods)
	}
	c.Kubectl(t, "label", "--namespace=metallb-system", "bgppeers.v1beta1.metallb.io/router", "edited=yes")
	c.Kubectl(t, "label", "--namespace=metallb-system", "ipaddresspool/routed", "edited=yes")
	c.expectInUse(t, "--namespace=metallb-system", "namespace/metallb-system", "crd/ipaddresspools.metallb.io",
		"crd/bgppeers.metallb.io")
	c.expectNewAddress(t, "by-minato", "10.200.0.2")

	c.withRoutes(t, client, func() { c.minato(t, "migrate", "cluster", "--revert=loadbalancer") })
	c.Kubectl(t, "rollout", "status", "--namespace=metallb-system", "daemonset/speaker", "--timeout=1s")
	after := c.Kubectl(t, "get", "daemonset/speaker", "--namespace=metallb-system", "--output=jsonpath={.spec}")
	if after != before {
		t.Errorf("the DaemonSet was\n%s\nand is now\n%s", before, after)
	}
	c.expectNewAddress(t, "by-metallb", "10.200.0.3")
	c.Kubectl(t, "get", "--namespace=metallb-system", "bgppeers.v1beta1.metallb.io/router")
	_, err := c.Outside.Try(c.kubectl("patch", "--namespace=metallb-system", "ipaddresspool/routed", "--type=merge",
		`--patch={"spec":{"addresses":["nonsense"]}}`)...)
	if err == nil || !strings.Contains(err.Error(), "denied the request") {
		t.Errorf("MetalLB's webhook does not count again: %v", err)
	}
}

// installMetalLB builds the release that test/e2e/installs names, and applies its own manifest.
func (c *Cluster) installMetalLB(t *testing.T) {
	t.Helper()
	const module = "go.universe.tf/metallb"
	goCommand(t, "build", "-C", "../../e2e/installs", "-ldflags", "-s -w", "-o", c.bin, module+"/controller", module+"/speaker")
	found := goCommand(t, "list", "-C", "../../e2e/installs", "-m", "-f", "{{.Dir}} {{.Version}}", module)
	dir, version, _ := strings.Cut(found, " ")
	for _, program := range []string{"controller", "speaker"} {
		c.Outside.Run(t, c.bin+"image", "-push", c.registry+"/metallb/"+program+":"+version,
			filepath.Join(c.dir, program+".tar"), runtime.GOARCH+"="+c.bin+program)
	}
	c.Kubectl(t, "apply", "-f", filepath.Join(dir, "config/manifests/metallb-native.yaml"))
	for _, workload := range []string{"deployment/controller", "daemonset/speaker"} {
		c.Kubectl(t, "rollout", "status", "--namespace=metallb-system", workload, "--timeout=5m")
	}
}

// startBIRD makes the router of the LAN a peer of all nodes, and returns a client behind it.
func (c *Cluster) startBIRD(t *testing.T) (client netns.NS) {
	t.Helper()
	config := router.Config{ASN: 64500}
	for _, n := range c.Nodes {
		config.Neighbors = append(config.Neighbors, router.Neighbor{Addr: n.Addr, ASN: 64512})
	}
	router.Start(t, router.BIRD, c.network.Host, config)
	client = netnstest.NewNamespace(t, "client")
	netnstest.AddVethPair(t, client, "eth0", "172.29.0.2/24", c.network.Host, "client", "172.29.0.1/24")
	netnstest.Run(t, client, "ip", "route", "add", "default", "via", "172.29.0.1")
	netnstest.Run(t, c.network.Host, "sysctl", "-qw", "net.ipv4.fib_multipath_hash_policy=1") // by ports too
	return client
}

// awaitPaths waits until the router has a path to an address through every node.
func (c *Cluster) awaitPaths(t *testing.T, address string) {
	t.Helper()
	for deadline := time.Now().Add(3 * time.Minute); ; time.Sleep(200 * time.Millisecond) {
		route := netnstest.Run(t, c.network.Host, "ip", "route", "show", address)
		if strings.Count(route, "via") == len(c.Nodes) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the router's route to %s is %q", address, route)
		}
	}
}

// expectNewAddress checks that somebody allocates and advertises addresses.
func (c *Cluster) expectNewAddress(t *testing.T, service, address string) {
	t.Helper()
	c.Kubectl(t, "expose", "deployment/web", "--type=LoadBalancer", "--port=80", "--name="+service)
	c.awaitPaths(t, address)
}

// withRoutes makes a move under load. The router must lose the path through each node once, and never two at a time.
//
// A request fails if its path changes between two of its packets, so failed requests are only reported. The client in
// the LAN forgets its neighbours before each request, so it notices an address that nobody announces.
func (c *Cluster) withRoutes(t *testing.T, client netns.NS, move func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	changes := make(chan netlink.RouteUpdate, 1000)
	if err := c.network.Host.Do(func() error { return netlink.RouteSubscribe(changes, ctx.Done()) }); err != nil {
		t.Fatal(err)
	}
	loads := []*load.Load{load.StartSteadily(ctx, 100, load.Source{NS: client}, routedAddr+":80")}
	var mu sync.Mutex
	answered := map[string][]time.Time{}
	for _, address := range []string{lanAddr, localAddr} {
		c.Outside.Eventually(t, "curl", "-sf", "-m", "2", address)
		answered[address] = []time.Time{time.Now()}
	}
	for _, address := range []string{lanAddr, localAddr} {
		loads = append(loads, load.Repeat(ctx, 4, 1, address, func(int) (string, error) {
			if _, err := c.Outside.Try("ip", "neighbour", "flush", "to", address); err != nil {
				return "", err
			}
			page, err := load.Source{NS: c.Outside.NS}.Fetch(address + ":80")
			if mu.Lock(); err == nil {
				answered[address] = append(answered[address], time.Now())
			}
			mu.Unlock()
			return page, err
		}))
	}
	move()
	cancel()
	end := time.Now()
	for _, l := range loads {
		l.Wait()
		if t.Log(l); len(l.Answered()) == 0 {
			t.Errorf("no request to %s was answered", l.Address)
		}
	}
	for address, times := range answered {
		var longest time.Duration
		for i, next := range append(slices.Clone(times[1:]), end) {
			longest = max(longest, next.Sub(times[i]))
		}
		// The fixed pauses in the moves of two more nodes take longer.
		if t.Logf("%s: at most %s between two answers", address, longest.Round(time.Millisecond)); longest > 12*time.Second {
			t.Errorf("nobody has announced %s for %s", address, longest)
		}
	}
	var paths []int
	for len(changes) > 0 {
		if u := <-changes; u.Dst != nil && u.Dst.IP.String() == routedAddr && u.Type == unix.RTM_DELROUTE {
			paths = append(paths, 0)
		} else if u.Dst != nil && u.Dst.IP.String() == routedAddr {
			paths = append(paths, max(1, len(u.MultiPath)))
		}
	}
	if want := []int{2, 3, 2, 3, 2, 3}; !slices.Equal(slices.Compact(paths), want) {
		t.Errorf("the router had %v paths in turn, want %v", paths, want)
	}
}
