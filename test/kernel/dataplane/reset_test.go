//go:build linux

package dataplane_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"minato/internal/apply/drainer"
	"minato/internal/dataplane/reset"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// drainWorld is a node with a Drainer. The machine outside routes to two more: a pod of another node, and a client.
// It tracks their connections, and drops invalid packets, as a node or a firewall does.
type drainWorld struct {
	*world
	drainer        *drainer.Drainer
	inherited      *reset.InheritedConns
	stopDrainer    func()
	report         func(problem string) // gets the problems of the resets
	remote, behind netns.NS
	accepted       chan net.Conn
}

var (
	localBackend  = []string{"10.244.1.2", "fd00:244:1::2"}
	remoteBackend = []string{"10.244.3.2", "fd00:244:3::2"}
	nextBackend   = []string{"10.244.1.3", "fd00:244:1::3"}
)

func newDrainWorld(t *testing.T) *drainWorld {
	w := &drainWorld{world: newWorld(t), accepted: make(chan net.Conn, 100)}
	w.remote, w.behind = w.beyond("remote", "10.244.3.", "fd00:244:3::"), w.beyond("behind", "192.0.2.", "2001:db8::")
	netnstest.Shell(w.t, w.outside, "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1", `nft 'add table inet firewall {
		chain forward { type filter hook forward priority 0 ; ct state invalid drop ; } ; }'`)
	w.report = func(problem string) { t.Error(problem) }
	w.startDrainer()
	servers := []netns.NS{w.pod(2), w.pod(3), w.remote}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for _, ns := range servers {
		for _, network := range []string{"tcp4", "tcp6"} {
			l, err := ns.Listen(t.Context(), network, ":8080")
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { l.Close() })
			running.Go(func() {
				for c, err := l.Accept(); err == nil; c, err = l.Accept() {
					w.accepted <- c
				}
			})
		}
	}
	return w
}

// startDrainer starts a Drainer as a new process would.
func (w *drainWorld) startDrainer() {
	report := w.report
	r := reset.New(reset.Config{Netns: w.node, Dataplane: w.dp, ReportProblem: func(problem string) {
		if problem != "" {
			report(problem)
		}
	}})
	var err error
	if w.inherited, err = reset.OpenInherited(w.node, w.dp); err != nil {
		w.t.Fatal(err)
	}
	d := drainer.New(drainer.Config{Tables: []drainer.ConnTable{r}, InheritedConns: w.inherited,
		Paused: func() bool { return false }, Log: slog.New(slog.NewTextHandler(w.t.Output(), nil))})

	ctx, cancel := context.WithCancel(w.t.Context())
	var running sync.WaitGroup
	running.Go(func() { r.Run(ctx) })
	running.Go(func() { d.Run(ctx) })
	w.drainer = d
	w.stopDrainer = func() {
		cancel()
		running.Wait()
	}
	w.t.Cleanup(w.stopDrainer)
}

// publish lets the Drainer see a change of the node's snapshot.
func (w *drainWorld) publish(change func()) {
	w.drainer.Withdraw(w.t.Context(), nil)
	change()
	w.drainer.Publish(w.t.Context(), w.snap, func(model.ServiceName) bool { return false })
}

func (w *drainWorld) await(what string, done func() bool) {
	w.t.Helper()
	for end := time.Now().Add(time.Minute); !done(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			w.t.Fatalf("waited in vain until %s", what)
		}
	}
}

func (w *drainWorld) hasTable(name string) bool {
	return strings.Contains(netnstest.Run(w.t, w.node, "nft", "list", "ruleset"), name)
}

func (w *drainWorld) beyond(name, net4, net6 string) netns.NS {
	ns := netnstest.NewNamespace(w.t, name)
	netnstest.AddVethPair(w.t, w.outside, name, net4+"1/24", ns, "eth0", net4+"2/24")
	netnstest.Shell(w.t, w.outside, "ip address add "+net6+"1/64 nodad dev "+name)
	netnstest.Shell(w.t, ns, "ip address add "+net6+"2/64 nodad dev eth0", "ip route add default via "+net4+"1",
		"ip route add default via "+net6+"1")
	netnstest.WaitForIPv6Addrs(w.t, ns)
	netnstest.WaitForIPv6Addrs(w.t, w.outside)
	return ns
}

// database applies a dual-stack Service with the drain timeout 0s, at 10.96.0.ID and fd00:96::ID.
func (w *drainWorld) database(id int, endpoints []string) {
	w.publish(func() { w.apply(w.databaseService(fmt.Sprint("db", id), id, endpoints)) })
}

func (w *drainWorld) databaseService(name string, id int, endpoints []string) *model.Service {
	return w.service(name, id, func(s *model.Service) {
		ip := netip.MustParseAddr(fmt.Sprint("fd00:96::", id))
		s.DrainTimeout, s.ClusterIPs = new(time.Duration), append(s.ClusterIPs, ip)
		for i, a := range []netip.Addr{ip, netip.IPv6Unspecified()} {
			f := s.Frontends[i]
			f.Addr = netip.AddrPortFrom(a, f.Addr.Port())
			s.Frontends = append(s.Frontends, f)
		}
	}, endpoints...)
}

// session is both ends of a connection. Neither sends keep-alives.
type session struct{ client, server net.Conn }

func (w *drainWorld) connect(from netns.NS, local net.Addr, to string) (s session) {
	w.t.Helper()
	d := net.Dialer{LocalAddr: local, Timeout: poll.Timeout, KeepAlive: -1}
	if err := from.Do(func() (err error) { s.client, err = d.Dial("tcp", to); return err }); err != nil {
		w.t.Fatal(err)
	}
	s.server = <-w.accepted
	s.server.(*net.TCPConn).SetKeepAlive(false)
	w.t.Cleanup(func() {
		s.client.Close()
		s.server.Close()
	})
	w.expectOpen(s)
	return s
}

// connectAll opens 20 connections to the first Service: from every kind of client, in both IP families.
func (w *drainWorld) connectAll() (all []session) {
	for _, from := range []netns.NS{w.pod(9), w.pod(2), w.node, w.outside, w.behind} {
		for _, to := range []string{"10.96.0.1:80", "[fd00:96::1]:80", nodeAddr + ":30001", "[" + nodeAddr6 + "]:30001"} {
			all = append(all, w.connect(from, nil, to))
		}
	}
	return all
}

func readByte(c net.Conn) error {
	c.SetReadDeadline(time.Now().Add(poll.Timeout))
	_, err := c.Read(make([]byte, 1))
	return err
}

func (w *drainWorld) expectOpen(s session) {
	w.t.Helper()
	io.WriteString(s.client, "?")
	io.WriteString(s.server, "!")
	if err := errors.Join(readByte(s.server), readByte(s.client)); err != nil {
		w.t.Fatal(err)
	}
}

func (w *drainWorld) expectReset(c net.Conn) {
	w.t.Helper()
	if err := readByte(c); !errors.Is(err, syscall.ECONNRESET) {
		w.t.Fatalf("%s to %s: %v, want a reset", c.LocalAddr(), c.RemoteAddr(), err)
	}
}

func TestBothEndsOfADrainedConnectionAreReset(t *testing.T) {
	w := newDrainWorld(t)
	for _, c := range []struct {
		name        string
		first, then []string
		loose       int
	}{
		{"a backend on this node", localBackend, nextBackend, 1},
		{"one on another node", remoteBackend, nextBackend, 1},
		{"no endpoint is left", remoteBackend, nil, 1},
		{"a strict conntrack", remoteBackend, nextBackend, 0},
	} {
		t.Log(c.name)
		netnstest.Shell(w.t, w.node, fmt.Sprint("sysctl -qw net.netfilter.nf_conntrack_tcp_loose=", c.loose))
		w.database(1, c.first)
		w.database(2, c.first)
		all := w.connectAll()
		others := []session{w.connect(w.pod(9), nil, "10.96.0.2:80"), w.connect(w.pod(9), nil, c.first[0]+":8080")}
		w.database(1, c.then)
		for _, s := range all {
			w.expectReset(s.client)
			w.expectReset(s.server)
		}
		if c.then != nil { // a new connection from the same port
			others = append(others, w.connect(w.pod(9), all[0].client.LocalAddr(), "10.96.0.1:80"))
		}
		for _, s := range others {
			w.expectOpen(s)
		}
	}
}

func TestClientsOfADeadNodeAreReset(t *testing.T) {
	w := newDrainWorld(t)
	w.database(1, remoteBackend)
	all := w.connectAll()
	netnstest.Shell(w.t, w.remote, "ip link set eth0 down")
	for _, s := range slices.Concat(all[:2], all[18:]) {
		io.WriteString(s.client, "a query")
	}
	netnstest.Shell(w.t, w.pod(9), `nft 'add table inet lossy { chain input { type filter hook input priority 0 ;
		tcp flags syn drop ; } ; }'`) // it loses the first probe
	w.database(1, nil)
	for _, s := range all {
		w.expectReset(s.client)
	}
	w.await("the rules for the resets are gone", func() bool { return !w.hasTable(reset.TableName) })
	if n := len(w.drainer.History()); n != len(all) {
		t.Errorf("%d of %d connections are reported as ended", n, len(all))
	}
}

// isolate gives a pod the rules that kube-router has for an ingress policy without peers.
// TestLongConnections in test/cluster/kubeadm runs the real one.
func (w *drainWorld) isolate(pod int) {
	for tool, addr := range map[string]string{"iptables": "10.244.1.", "ip6tables": "fd00:244:1::"} {
		addr += fmt.Sprint(pod)
		for _, rule := range []string{
			"-N POD",
			"-A POD -m conntrack --ctstate INVALID -j DROP",
			"-A POD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT",
			"-A POD -p ipv6-icmp -j ACCEPT",
			"-A POD -m addrtype --src-type LOCAL -d " + addr + " -j ACCEPT",
			"-A POD -s " + addr + " -j MARK --set-xmark 0x10000/0x10000",
			"-A POD -m mark ! --mark 0x10000/0x10000 -j REJECT",
			"-A POD -j MARK --set-xmark 0/0x10000",
			"-A OUTPUT -d " + addr + " -j POD",
			"-A FORWARD -d " + addr + " -j POD",
			"-A INPUT -s " + addr + " -j POD",
			"-A OUTPUT -s " + addr + " -j POD",
			"-A FORWARD -s " + addr + " -j POD",
		} {
			netnstest.Shell(w.t, w.node, tool+" -w "+rule)
		}
	}
}

func TestAClientWithAnIngressPolicyIsReset(t *testing.T) {
	w := newDrainWorld(t)
	client := w.pod(9)
	w.isolate(9)
	ended := 0
	for _, loose := range []int{1, 0} {
		for _, backend := range [][]string{localBackend, remoteBackend} {
			t.Log("nf_conntrack_tcp_loose:", loose, "backend:", backend)
			netnstest.Shell(w.t, w.node, fmt.Sprint("sysctl -qw net.netfilter.nf_conntrack_tcp_loose=", loose))
			w.database(1, backend)
			all := []session{w.connect(client, nil, "10.96.0.1:80"), w.connect(client, nil, "[fd00:96::1]:80")}

			w.database(1, nextBackend)
			for _, s := range all {
				w.expectReset(s.client)
				w.expectReset(s.server)
			}
			ended += len(all)
			w.await("the connections are reported", func() bool { return len(w.drainer.History()) == ended })
		}
	}
}

func TestAClientThatGetsNoResetIsNotReportedAsEnded(t *testing.T) {
	w := newDrainWorld(t)
	var problem atomic.Value
	w.stopDrainer()
	w.report = func(text string) { problem.Store(text) }
	w.startDrainer()

	w.database(1, remoteBackend)
	reachable := w.connect(w.pod(2), nil, "10.96.0.1:80")
	w.connect(w.pod(8), nil, "10.96.0.1:80")
	writer := w.connect(w.pod(9), nil, "10.96.0.1:80")
	netnstest.Shell(w.t, w.pod(8), "nft 'add table ip deaf { chain input { type filter hook input priority 0 ; policy drop ; } ; }'")
	netnstest.Shell(w.t, w.node, `nft 'add table ip firewall { chain output { type filter hook output priority 0 ;
		ip daddr 10.244.1.9 drop ; } ; }'`)

	w.database(1, nextBackend)
	w.expectReset(reachable.client)
	io.WriteString(writer.client, "a query") // the firewall drops the reset too
	w.await("the rules for the resets are gone", func() bool { return !w.hasTable(reset.TableName) })

	history := w.drainer.History()
	if len(history) != 1 || history[0].Client.String() != reachable.client.LocalAddr().String() {
		t.Errorf("reported as ended: %v, want only %s", history, reachable.client.LocalAddr())
	}
	if text, _ := problem.Load().(string); !strings.Contains(text, "firewall") {
		t.Errorf("the status says %q", text)
	}
}

func TestARestartSparesTheConnectionsOfADeletedService(t *testing.T) {
	w := newDrainWorld(t)
	connect := func() []session {
		return []session{w.connect(w.pod(9), nil, "10.96.0.1:80"), w.connect(w.pod(9), nil, "[fd00:96::1]:80")}
	}
	deleted := w.databaseService("deleted", 1, localBackend)
	deleted.DrainTimeout = nil
	w.publish(func() { w.apply(deleted) })
	old := connect()
	w.publish(func() {
		w.snap = w.snap.Edit(func(e *model.Editor) { e.DeleteService(deleted.Name) })
		w.programmed()
	})

	w.database(1, remoteBackend)
	own := connect()
	w.await("the old connections are recorded", func() bool { return w.hasTable(reset.InheritedTableName) })
	w.stopDrainer()
	w.startDrainer()
	if err := w.inherited.Prune(); err != nil {
		t.Fatal(err)
	}
	w.database(1, nextBackend) // the new process has never seen the first endpoint

	for _, s := range own {
		w.expectReset(s.client)
	}
	w.await("the resets are reported", func() bool { return len(w.drainer.History()) >= len(own) })
	for _, s := range old {
		w.expectOpen(s)
		s.client.Close()
		s.server.Close()
	}
	w.await("the record is gone", func() bool {
		return w.inherited.Prune() == nil && !w.hasTable(reset.InheritedTableName)
	})
}

func TestAUDPClientLeavesASilentNode(t *testing.T) {
	w := newDrainWorld(t)
	netnstest.ServeUDP(t, w.remote, "remote", remoteBackend[0]+":8080")
	netnstest.ServeUDP(t, w.pod(3), "next", nextBackend[0]+":8080")
	client, err := w.pod(9).DialContext(t.Context(), "udp", "10.96.0.1:80")
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	answers := func(name string) bool {
		answer := make([]byte, 100)
		io.WriteString(client, "?")
		client.SetReadDeadline(time.Now().Add(time.Second))
		n, _ := client.Read(answer)
		return strings.Contains(string(answer[:n]), name)
	}
	w.publish(func() { w.apply(w.service("quic", 1, nil, remoteBackend[0])) })
	w.await("the first backend answers", func() bool { return answers("remote") })

	w.publish(func() { w.apply(w.service("quic", 1, nil, remoteBackend[0], nextBackend[0])) })
	silent := time.Now()
	w.publish(func() {
		dead := model.Peer{NodeName: "node2", State: model.PeerDead, FailedAt: silent}
		w.snap = w.snap.WithLiveness(model.Liveness{Peers: []model.Peer{dead}}, model.EmptySnapshot())
		w.programmed()
	})
	w.await("the next backend answers", func() bool { return answers("next") })
	if after := time.Since(silent); after < model.StallGracePeriod {
		t.Errorf("the flow has moved after %s", after)
	}
}
