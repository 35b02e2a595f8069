//go:build linux

package node

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"minato/internal/apply/status"
	"minato/internal/dns"
	"minato/internal/model"
	"minato/internal/source"
	"minato/internal/sys/handover"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// config is for a node without any parts, in a namespace of its own.
func config(t *testing.T) Config {
	t.Helper()
	return Config{Source: source.NewBuilder(), Board: new(status.Board), Sockets: handover.New(),
		Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Node: model.Node{Name: "node1", Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.11")},
			Netns: netnstest.NewNamespace(t, "node1").Path()}}
}

// started returns the names of the components that a Start method starts, and whether they go on during a takeover.
func started(start func(run, serve StartFunc)) map[string]bool {
	all := map[string]bool{}
	add := func(serves bool) StartFunc {
		return func(name string, _ func(context.Context) error) { all[name] = serves }
	}
	start(add(false), add(true))
	return all
}

func TestOnlyWhatServesClientsGoesOnDuringATakeover(t *testing.T) {
	cfg := config(t)
	var err error
	cfg.DNS, err = NewDNS(DNSConfig{Node: cfg.Node, Sockets: cfg.Sockets, Log: cfg.Log,
		Zone:      dns.Zone{Domain: "cluster.local", NameserverAddrs: []netip.Addr{netip.MustParseAddr("10.96.0.10")}},
		StateFile: filepath.Join(t.TempDir(), "node1", "names")})
	if err != nil {
		t.Fatal(err)
	}
	cfg.Dataplane, cfg.LoadBalancer = &DataplaneConfig{LocalhostNodePorts: true}, &LoadBalancerConfig{}
	cfg.Ingress = &IngressConfig{DefaultCertificateFile: filepath.Join(t.TempDir(), "default.pem")}
	n, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	want := map[string]bool{"data path": false, "flows": false, "path to other nodes": false,
		"direct return": true, "drain": false, "inherited connections": false,
		"resets": false, "health checks": true, "arp announcements": true,
		"BGP": true, "ingress": true, "NodePorts at the loopback": true}
	if got := started(n.Start); !maps.Equal(got, want) {
		t.Errorf("the node starts %v, want %v", got, want)
	}
	want = map[string]bool{"names on disk": false, "DNS": true, "DNS probes": true}
	if got := started(cfg.DNS.Start); !maps.Equal(got, want) {
		t.Errorf("its DNS starts %v, want %v", got, want)
	}
}

// A new process closes the inherited sockets that it has not claimed, so it must wait for a server that starts late.
func TestSocketsAreClaimedOnlyOnceEveryServerHasItsPorts(t *testing.T) {
	ports := map[string][]string{
		"health checks": {"192.0.2.11:10256", "192.0.2.11:10249"},
		"DNS":           {"10.96.0.10:53"},
		"DNS probes":    {"10.96.0.10:8080", "10.96.0.10:8181"},
	}
	for late := range ports {
		t.Run(late, func(t *testing.T) {
			cfg := config(t)
			ns := netns.FromPath(cfg.Node.Netns)
			netnstest.Run(t, ns, "ip", "address", "add", "192.0.2.11/32", "dev", "lo")

			var err error
			cfg.DNS, err = NewDNS(DNSConfig{Node: cfg.Node, Sockets: cfg.Sockets, Log: cfg.Log,
				Zone: dns.Zone{Domain: "cluster.local", NameserverAddrs: []netip.Addr{netip.MustParseAddr("10.96.0.10")}}})
			if err != nil {
				t.Fatal(err)
			}
			n, err := New(cfg)
			if err != nil {
				t.Fatal(err)
			}

			start := starter(t, n.Start, cfg.DNS.Start)
			listens := func(name string) bool {
				open := netnstest.Run(t, ns, "ss", "-Hltn")
				return !slices.ContainsFunc(ports[name], func(port string) bool { return !strings.Contains(open, port+" ") })
			}

			for name := range ports {
				if name != late {
					start(name)
					poll.Until(t, "the ports of "+name, func() bool { return listens(name) })
				}
			}
			if n.HasClaimedSockets() {
				t.Error("the sockets count as claimed before the server has started")
			}

			start(late)
			poll.Until(t, "the sockets to be claimed", n.HasClaimedSockets)
			if !listens(late) {
				t.Errorf("the sockets count as claimed, but not all of %v are open", ports[late])
			}
		})
	}
}

// The agent's startup probe waits for the same signal, so a DNS server that keeps its port closed must not hold it up.
func TestAFirstDNSServerNeedsNoCorefileToHaveClaimedItsSockets(t *testing.T) {
	cfg := config(t)
	d, err := NewDNS(DNSConfig{Node: cfg.Node, Sockets: cfg.Sockets, Log: cfg.Log, Port: 10053,
		Zone: dns.Zone{Domain: "cluster.local", DNSService: model.DNSService}})
	if err != nil {
		t.Fatal(err)
	}

	start := starter(t, d.Start)
	start("DNS")
	start("DNS probes")
	poll.Until(t, "the sockets to be claimed", d.hasClaimedSockets)
}

// starter returns a function that runs one component of the Start methods until the test ends.
func starter(t *testing.T, starts ...func(run, serve StartFunc)) func(name string) {
	components := map[string]func(context.Context) error{}
	register := func(name string, run func(context.Context) error) { components[name] = run }
	for _, start := range starts {
		start(register, register)
	}

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	return func(name string) {
		running.Go(func() { _ = components[name](t.Context()) })
	}
}

func TestTheCorefileOfASnapshotIsInForceBeforeItsNames(t *testing.T) {
	d, err := NewDNS(DNSConfig{Sockets: handover.New(), Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Upstreams: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")},
		Zone:      dns.Zone{Domain: "cluster.local", NameserverAddrs: []netip.Addr{netip.MustParseAddr("10.96.0.10")}}})
	if err != nil {
		t.Fatal(err)
	}
	first := model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetComplete()
		e.SetDNS(&model.DNSConfig{Corefile: ".:53 {\n kubernetes cluster.local {\n namespaces shown\n }\n}"})
		for _, namespace := range []string{"shown", "hidden"} {
			e.SetService(&model.Service{Name: model.ServiceName{Namespace: namespace, Name: "web"},
				Type: model.TypeExternalName, ExternalName: "example.com"})
		}
	})
	for _, p := range d.publishers() {
		if err := p.Publish(t.Context(), first, nil); err != nil {
			t.Fatal(err)
		}
		if d.table.View().Resolve("web.hidden.svc.cluster.local").Exists {
			t.Errorf("the hidden name exists after %s", p.Name())
		}
	}
	if !d.table.View().Resolve("web.shown.svc.cluster.local").Exists {
		t.Error("the other name does not exist")
	}
}

func TestANodeWithoutPartsAnswers(t *testing.T) {
	n, err := New(config(t))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if got := slices.Sorted(maps.Keys(started(n.Start))); !slices.Equal(got, []string{"data path", "health checks"}) {
		t.Errorf("it starts %q", got)
	}
	starter(t, n.Start)("health checks")
	poll.Until(t, "the sockets to be claimed", n.HasClaimedSockets)
	n.SetMuted(true)
	n.WaitForSocketsClosed()
	if ports, known := n.IngressPorts(); !known || ports.HTTP != 0 || len(n.Problems()) > 0 {
		t.Errorf("ports %v, known: %t, problems: %v", ports, known, n.Problems())
	}
	for _, view := range []string{"nftables", "connections", "routes", "dns"} {
		if _, err := n.buildView(view, model.ServiceName{}); err == nil {
			t.Errorf("it shows %s", view)
		}
	}
	if w := n.ExplainInput(); w.Nodes != nil || w.Names != nil || n.Snapshot().Node.Name != "node1" {
		t.Errorf("it knows %+v", w)
	}
}

func TestANodeThatCannotBeMadeLeavesNothingOpen(t *testing.T) {
	open := func() int {
		files, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Fatal(err)
		}
		return len(files)
	}
	cfg := config(t)
	cfg.LoadBalancer = &LoadBalancerConfig{}
	cfg.Ingress = &IngressConfig{DefaultCertificateFile: filepath.Join(t.TempDir(), "missing", "default.pem")}
	before := open()
	if _, err := New(cfg); err == nil {
		t.Fatal("no error without a certificate")
	}
	if after := open(); after != before {
		t.Errorf("%d files are open, before %d", after, before)
	}
}
