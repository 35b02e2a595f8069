//go:build linux

package kernel_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	"sigs.k8s.io/yaml"

	"minato/internal/cluster/nodes"
	"minato/internal/dataplane/policy"
	"minato/internal/dataplane/policy/kernel"
	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/source/kube"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// silence is how long a test waits for an answer that must not come.
const silence = 300 * time.Millisecond

// host is a pod or a node. It echoes at the TCP and UDP ports 80 and 9000.
type host struct {
	ns    netns.NS
	addrs []netip.Addr  // IPv4, IPv6
	conns chan net.Conn // those at port 9000
}

// world has two nodes with both IP families. The pods a and b are on node1, c is on node2; each has the label app=NAME.
type world struct {
	t *testing.T
	*kernel.Applier
	cfg     kernel.Config
	hosts   map[string]host
	members map[netip.Addr]*policy.Member
}

func newWorld(t *testing.T) *world {
	prefix, addr := netip.MustParsePrefix, netip.MustParseAddr
	cfg := nodes.Config{Name: netnstest.UniqueName("p"), StateDir: t.TempDir(), HostNetns: netnstest.New(t).Host,
		Families: []nodes.Family{{NodeCIDR: prefix("172.30.0.0/24"), PodCIDR: prefix("10.244.0.0/16"),
			ServiceCIDR: prefix("10.96.0.0/12"), HostAddr: addr("172.30.0.1")}, {NodeCIDR: prefix("fd00:30::/64"),
			PodCIDR: prefix("fd00:244::/56"), ServiceCIDR: prefix("fd00:96::/112"), HostAddr: addr("fd00:30::1")}}}
	for _, n := range []string{"1", "2"} {
		cfg.Nodes = append(cfg.Nodes, nodes.Node{Name: "node" + n,
			Addrs:    []netip.Addr{addr("172.30.0.1" + n), addr("fd00:30::1" + n)},
			PodCIDRs: []netip.Prefix{prefix("10.244." + n + ".0/24"), prefix("fd00:244:0:" + n + "::/64")}})
	}
	network, err := nodes.Up(t.Context(), cfg)
	check(t, err)
	t.Cleanup(func() {
		network.Close()
		_, err := nodes.Delete(context.Background(), cfg)
		check(t, err)
	})
	w := &world{t: t, hosts: map[string]host{}, members: map[netip.Addr]*policy.Member{},
		cfg: kernel.Config{Log: slog.New(slog.NewTextHandler(t.Output(), nil))}}
	for _, n := range cfg.Nodes {
		ns, err := network.Netns(n.Name)
		check(t, err)
		w.add(n.Name, ns, n.Addrs)
		w.cfg.Nodes = append(w.cfg.Nodes, kernel.Node{Name: n.Name, Netns: ns, Families: []kernel.Family{
			{PodCIDR: n.PodCIDRs[0], ClusterDNS: addr("10.96.0.10")}, {PodCIDR: n.PodCIDRs[1], ClusterDNS: addr("fd00:96::a")}}})
		for _, pods := range n.PodCIDRs {
			w.members[netpol.ProxySourceAddr(pods)] = &policy.Member{Pod: netpol.ProxyPods(nil)[0].Pod(nil), IsPlaceholder: true}
		}
	}
	for name, node := range map[string]string{"a": "node1", "b": "node1", "c": "node2"} {
		ns := netnstest.NewNamespace(t, "pod")
		r, err := network.Attach(t.Context(), nodes.AttachRequest{Node: node, Netns: ns.Path(), ContainerID: name})
		check(t, err)
		w.add(name, ns, []netip.Addr{r.Addrs[0].Addr(), r.Addrs[1].Addr()})
		for _, a := range w.hosts[name].addrs {
			w.members[a] = &policy.Member{Name: name, Pod: netpol.NewPod("shop", nil, map[string]string{"app": name},
				[]model.Port{{Name: "web", Protocol: model.TCP, Port: 80}})}
		}
	}
	w.restart()
	return w
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (w *world) add(name string, ns netns.NS, addrs []netip.Addr) {
	h := host{ns, addrs, make(chan net.Conn, 100)}
	w.hosts[name] = h
	for _, port := range []string{":80", ":9000"} {
		l, err := ns.Listen(w.t.Context(), "tcp", port)
		check(w.t, err)
		p, err := ns.ListenPacket(w.t.Context(), "udp", port)
		check(w.t, err)
		w.t.Cleanup(func() { l.Close(); p.Close() })
		go func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				if port == ":9000" && len(h.conns) < cap(h.conns)/2 {
					h.conns <- c
				}
				context.AfterFunc(w.t.Context(), func() { c.Close() })
				go func() { _, _ = io.Copy(struct{ io.Writer }{c}, c); c.Close() }()
			}
		}()
		go func() {
			buf := make([]byte, 64)
			for n, from, err := p.ReadFrom(buf); err == nil; n, from, err = p.ReadFrom(buf) {
				_, _ = p.WriteTo(buf[:n], from) // the client notices
			}
		}()
	}
}

// restart imitates the next process.
func (w *world) restart() {
	var err error
	w.Applier, err = kernel.Open(w.cfg)
	check(w.t, err)
	w.t.Cleanup(w.Applier.Close)
}

// set replaces the policies p0 and p1 by those with some specs.
func (w *world) set(specs ...string) {
	w.t.Helper()
	c := policy.Changes{Members: w.members, Policies: map[model.ObjectName]*model.NetworkPolicy{}}
	for i := range 2 {
		var o networkingv1.NetworkPolicy
		o.Namespace, o.Name = "shop", fmt.Sprint("p", i)
		name := model.ObjectName{Namespace: o.Namespace, Name: o.Name}
		if c.Policies[name] = nil; i < len(specs) {
			check(w.t, yaml.UnmarshalStrict([]byte(specs[i]), &o.Spec))
			p, err := kube.ConvertNetworkPolicy(&o)
			check(w.t, err)
			c.Policies[name] = &p
		}
	}
	check(w.t, w.Update(c))
	check(w.t, w.ResetDeniedConnections())
}

// way is a kind of connection. "proxy1" and "proxy2" are the proxies of the nodes.
type way struct {
	from, to, network string
	port              uint16
}

func (w *world) dial(y way, family int, within time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), within)
	defer cancel()
	dial := w.hosts[y.from].ns.DialContext
	if _, ok := w.hosts[y.from]; !ok {
		dial = w.Dialer(w.hosts["node"+y.from[len("proxy"):]].ns)
	}
	return dial(ctx, y.network, netip.AddrPortFrom(w.hosts[y.to].addrs[family], y.port).String())
}

func echo(c net.Conn, within time.Duration) error {
	_ = c.SetDeadline(time.Now().Add(within)) // Write fails too
	if _, err := c.Write([]byte("?")); err != nil {
		return err
	}
	_, err := c.Read(make([]byte, 1))
	return err
}

func (w *world) try(y way, family int, within time.Duration) error {
	c, err := w.dial(y, family, within)
	if err != nil {
		return err
	}
	defer c.Close()
	return echo(c, within)
}

// expect tries new connections in both families.
func (w *world) expect(ways map[way]bool) {
	w.t.Helper()
	results := make(chan error)
	for y, passes := range ways {
		for family := range 2 {
			go func() {
				err := w.try(y, family, map[bool]time.Duration{true: poll.Timeout, false: silence}[passes])
				if (err == nil) == passes {
					results <- nil
				} else {
					results <- fmt.Errorf("%v in family %d must pass: %t; got %v", y, family, passes, err)
				}
			}()
		}
	}
	for range 2 * len(ways) {
		if err := <-results; err != nil {
			w.t.Error(err)
		}
	}
}
