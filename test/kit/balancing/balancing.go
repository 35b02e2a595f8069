//go:build linux

// Package balancing has a pod on each node behind load balancer addresses of every kind, and clients on the LAN that
// use them: with both traffic policies, over IPv4 and IPv6, TCP and UDP.
//
// It rolls nothing over and judges nothing.
package balancing

import (
	"context"
	_ "embed"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"minato/internal/cluster/nodes"
	"minato/test/kit/load"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/world"
)

//go:embed pods.yaml
var manifest string

// Config is that of a world for these pods.
var Config = world.Config{Images: []string{"nginx", "minato/libc"}, Up: []string{"--ip-family", "dual"}}

// Kind is a kind of connection.
type Kind struct {
	Policy string // Cluster or Local
	IPv6   bool
	UDP    bool
}

// Kinds are all that there are.
func Kinds() (all []Kind) {
	for _, policy := range []string{"Cluster", "Local"} {
		for i := range 4 {
			all = append(all, Kind{policy, i >= 2, i%2 == 1})
		}
	}
	return all
}

func (k Kind) String() string {
	family, protocol := "IPv4", "TCP"
	if k.IPv6 {
		family = "IPv6"
	}
	if k.UDP {
		protocol = "UDP"
	}
	return k.Policy + "/" + family + "/" + protocol
}

const (
	clients = 8
	ready   = 2 * time.Minute
)

// World is an instance with clients.
type World struct {
	*world.World
	clients map[bool][]load.Source // by whether they have IPv6
}

// Start brings up an instance without pods.
func Start(t testing.TB) *World {
	t.Helper()
	w := &World{world.Start(t, Config), map[bool][]load.Source{}}
	for i := range clients {
		for ipv6, prefix := range map[bool]string{false: "172.30.0.1%02d/32", true: "fd00:172:30::1%02d/128"} {
			a := netip.MustParsePrefix(fmt.Sprintf(prefix, i))
			netnstest.Run(t, w.Host, "ip", "address", "add", a.String(), "dev", nodes.HostLinkName(w.Name))
			w.clients[ipv6] = append(w.clients[ipv6], load.Source{NS: w.Host, Addr: a.Addr()})
		}
	}
	return w
}

// Deploy makes a DaemonSet of this name with its Services, and waits until it answers in every way.
func (w *World) Deploy(t testing.TB, name string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), name+".yaml")
	if err := os.WriteFile(file, []byte(strings.ReplaceAll(manifest, "NAME", name)), 0o600); err != nil {
		t.Fatal(err)
	}
	w.Kubectl(t, "apply", "-f", file)
	w.Kubectl(t, "rollout", "status", "daemonset/"+name, "--timeout="+ready.String())
	for _, k := range Kinds() {
		poll.OKWithin(t, ready, func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			l := w.Load(ctx, t, name, k, 10)
			if l.Wait(); l.Connections() == 0 || len(l.Failed()) > 0 {
				return fmt.Errorf("%s does not answer: %v", k, l)
			}
			return nil
		})
	}
}

// Restart rolls the DaemonSet over and waits for the end.
func (w *World) Restart(t testing.TB, name string) {
	t.Helper()
	w.Kubectl(t, "rollout", "restart", "daemonset/"+name)
	w.Kubectl(t, "rollout", "status", "daemonset/"+name, "--timeout="+ready.String())
}

// Load starts connections of a kind to the DaemonSet, rate times a second until ctx ends.
func (w *World) Load(ctx context.Context, t testing.TB, name string, k Kind, rate int) *load.Load {
	t.Helper()
	start := load.Start
	if k.UDP {
		start = load.StartUDP
	}
	return start(ctx, rate, w.clients[k.IPv6], netip.AddrPortFrom(w.address(t, name, k), 80).String())
}

func (w *World) address(t testing.TB, name string, k Kind) (found netip.Addr) {
	t.Helper()
	service := name + "-" + strings.ToLower(k.Policy)
	poll.OKWithin(t, ready, func() error {
		all := w.Kubectl(t, "get", "service", service, "-o", "jsonpath={.status.loadBalancer.ingress[*].ip}")
		for _, ip := range strings.Fields(all) {
			if a, err := netip.ParseAddr(ip); err == nil && a.Is6() == k.IPv6 {
				found = a
				return nil
			}
		}
		return fmt.Errorf("%s has the addresses %q", service, all)
	})
	return found
}
