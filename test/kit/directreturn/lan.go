//go:build linux

package directreturn

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/loadbalancer/announce"
	"minato/internal/loadbalancer/announce/dsr"
	"minato/internal/loadbalancer/announce/pass"
	"minato/internal/loadbalancer/announce/relay"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/livenesstest"
	"minato/test/kit/netnstest"
)

// Addrs are those of the first Service.
var Addrs = []netip.AddrPort{netip.MustParseAddrPort("172.30.0.200:80"),
	netip.MustParseAddrPort("[fd00:172:30::200]:80")}

// LAN is dual-stack nodes and a client.
type LAN struct {
	Nodes    []*Node
	Clients  []Client // for each of Addrs
	Snapshot *model.Snapshot
	Switch   netnstest.LAN
	t        testing.TB
}

// Node has four pods, which are the ports from 8000 on in one namespace. Those of node1 are called node1-0 and so on.
type Node struct {
	*model.Node
	NS, Pods  netns.NS
	Dataplane *kernel.Applier
	Direct    *dsr.Applier
	Relay     *relay.Relay
	Path      *pass.EgressPath
	Joined    bool
	Events    []string
	t         testing.TB
}

// NewLAN returns nodes without rules.
func NewLAN(t testing.TB, nodes int) *LAN {
	l := &LAN{t: t, Switch: netnstest.NewLAN(t), Snapshot: model.EmptySnapshot()}
	c := NewClient(t, l.Switch.NS, netnstest.Bridge)
	pool := model.Pool{Name: "lan", Ranges: []model.AddrRange{
		{First: Addrs[0].Addr(), Last: netip.MustParseAddr("172.30.9.0")},
		{First: Addrs[1].Addr(), Last: Addrs[1].Addr()}}}
	for _, c.To = range Addrs {
		l.Clients = append(l.Clients, c)
	}
	var peers []model.Peer
	l.Edit(func(e *model.Editor) {
		e.SetComplete()
		e.SetLoadBalancing(&model.LoadBalancing{Pools: []model.Pool{pool}})
		for i := range nodes {
			n := l.addNode(i + 1)
			e.SetNode(n.Node)
			peers = append(peers, model.Peer{NodeName: n.Name, SupportsDSR: true, SeenAllPeers: true})
		}
	})
	l.Snapshot = livenesstest.WithPeers(l.Snapshot, peers)
	return l
}

func (l *LAN) addNode(i int) *Node {
	t, name := l.t, fmt.Sprint("node", i)
	net4, net6 := fmt.Sprintf("10.244.%d.", i), fmt.Sprintf("fd00:244:%d::", i)
	addr4, addr6 := fmt.Sprint("172.30.0.", 10+i), fmt.Sprint("fd00:172:30::", 10+i)
	n := &Node{t: t, NS: l.Switch.AddNode(name, addr4+"/24", addr6+"/64")}
	n.Node = &model.Node{Name: name, Ready: true, Netns: n.NS.Path(),
		Addrs:    []netip.Addr{netip.MustParseAddr(addr4), netip.MustParseAddr(addr6)},
		PodCIDRs: []netip.Prefix{netip.MustParsePrefix(net4 + "0/24"), netip.MustParsePrefix(net6 + "/64")}}
	netnstest.Shell(t, n.NS, "sysctl -qw net.ipv4.conf.all.rp_filter=1")

	n.Pods = attach(t, n.NS, fmt.Sprint("pods", i), net4, net6)
	for pod := range 4 {
		server := &http.Server{Handler: page(fmt.Sprint(name, "-", pod))}
		t.Cleanup(func() { server.Close() })
		for _, network := range []string{"tcp4", "tcp6"} {
			listener, err := n.Pods.Listen(t.Context(), network, fmt.Sprint(":", 8000+pod))
			n.must(err)
			go server.Serve(listener)
		}
	}
	var err error
	n.Dataplane, err = kernel.Open(kernel.Config{Netns: n.NS, BeforeFullSync: func() {
		n.Relay.Restore()
		n.Direct.Restore()
	}})
	n.must(err)
	t.Cleanup(func() { n.Dataplane.Close() })
	n.Restart()
	l.Nodes = append(l.Nodes, n)
	return n
}

func page(pod string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		if r.URL.Path == "/large" {
			w.Write(make([]byte, large))
			return
		}
		client, _, _ := net.SplitHostPort(r.RemoteAddr)
		fmt.Fprint(w, pod, " ", client)
	}
}

func (n *Node) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(n.Name, ": ", err)
	}
}

// Restart replaces the parts of the node that pass packets on, as a new process does that takes over from the last.
func (n *Node) Restart() { n.start(true) }

// Crash is like Restart, for a process that has no predecessor to take over from.
func (n *Node) Crash() { n.start(false) }

func (n *Node) start(succeeding bool) {
	log := slog.New(slog.NewTextHandler(n.t.Output(), nil))
	warn := func(_ []model.ServiceName, text string) { n.Events = append(n.Events, text) }
	n.Joined = false

	path, err := pass.New(pass.Config{Node: *n.Node, Commit: n.Dataplane.Commit, Log: log,
		SetSupportsDSR: func(spreads bool) { n.Joined = spreads }})
	n.must(err)
	r, err := relay.New(relay.Config{Node: n.Name, Netns: n.NS, Addr: n.Addrs[0], EgressPath: path,
		HasPredecessor: succeeding, Warn: warn, Log: log})
	n.must(err)
	a, err := dsr.New(dsr.Config{Node: *n.Node, Commit: n.Dataplane.Commit, EgressPath: path, SendsHeartbeats: true,
		Warn: warn, Log: log})
	n.must(err)

	n.t.Cleanup(func() { n.must(errors.Join(a.Close(), r.Close(), path.Close())) })
	n.Path, n.Relay, n.Direct = path, r, a
}

// Apply programs a snapshot.
func (n *Node) Apply(s *model.Snapshot) {
	n.t.Helper()
	s = s.ForNode(n.Node)
	n.must(n.Relay.Withdraw(n.t.Context(), s))
	failed, err := n.Dataplane.Program(n.t.Context(), s)
	_, directErr := n.Direct.Program(n.t.Context(), s)
	n.must(errors.Join(err, directErr, n.Dataplane.Reap(n.t.Context(), s)))
	if problem := n.Direct.Problem(); problem != "" || len(failed) > 0 {
		n.t.Fatal(n.Name, ": ", problem, failed)
	}
}

// Edit makes the next snapshot.
func (l *LAN) Edit(edit func(*model.Editor)) { l.Snapshot = l.Snapshot.Edit(edit) }

// Service returns a Service with direct server return. pods has a word for each node, with a letter for each pod: r is
// ready, t terminating, u unready, and - no endpoint.
func (l *LAN) Service(namespace, pods string, at ...netip.AddrPort) *model.Service {
	s := &model.Service{Name: model.ServiceName{Namespace: namespace, Name: "web"}, Type: model.TypeLoadBalancer,
		Proxied: true, ExternalTrafficPolicy: model.Local, DSR: true, Slices: []*model.BackendSlice{{}}}
	for family, a := range at {
		s.LoadBalancerAddrs = append(s.LoadBalancerAddrs, a.Addr())
		s.Frontends = append(s.Frontends, model.Frontend{Addr: a, Protocol: model.TCP, Kind: model.LoadBalancer})
		for i, word := range strings.Fields(pods) {
			for pod, state := range word {
				addr := netip.AddrPortFrom(l.Nodes[i].PodCIDRs[family].Addr().Next().Next(), uint16(8000+pod))
				if state != '-' {
					s.Slices[0].Backends = append(s.Slices[0].Backends, model.Backend{Addr: addr, Protocol: model.TCP,
						NodeName: l.Nodes[i].Name, Ready: state == 'r', Serving: state != 'u', Terminating: state == 't'})
				}
			}
		}
	}
	return s
}

// Set puts a Service into the snapshot, and applies that on all nodes but one that lags, which may be nil. Unless that
// is the announcing node, the client then sends to the announcing node.
func (l *LAN) Set(s *model.Service, lagging *Node) {
	l.t.Helper()
	l.Edit(func(e *model.Editor) { e.SetService(s) })
	for _, n := range l.Nodes {
		if n != lagging {
			n.Apply(l.Snapshot)
		}
	}
	for _, a := range s.LoadBalancerAddrs {
		if n := l.Announcer(a); n != nil && n != lagging {
			netnstest.Shellf(l.t, l.Clients[0].NS, "ip neigh replace %s lladdr %s dev eth0", a, macOf(l.t, n.NS))
		}
	}
}

// Announcer returns the node that announces an address; nil if none does.
func (l *LAN) Announcer(a netip.Addr) *Node {
	name := announce.New(l.Snapshot).Lookup(a).Node
	for _, n := range l.Nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}
