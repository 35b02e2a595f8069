//go:build linux

package netns_test

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"minato/internal/apply/drainer"
	"minato/internal/dataplane/reset"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/netns/netnstest"
)

// drainWorld is a node with a Drainer. The machine outside routes to two more: a pod of another node, and a client.
// It tracks their connections, and drops invalid packets, as a node or a firewall does.
type drainWorld struct {
	*world
	drainer        *drainer.Drainer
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
	w.run(w.outside, "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1", `nft add table inet firewall {
		chain forward { type filter hook forward priority 0 ; ct state invalid drop ; } ; }`)
	r := reset.New(reset.Config{Netns: w.node, Dataplane: w.dp, Report: func(problem string) {
		if problem != "" {
			t.Error(problem)
		}
	}})
	w.drainer = drainer.New(drainer.Config{Tables: []drainer.Table{r}, Paused: func() bool { return false },
		Log: slog.New(slog.NewTextHandler(t.Output(), nil))})
	servers := []netns.NS{w.pod(2), w.pod(3), w.remote}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { r.Run(t.Context()) })
	running.Go(func() { w.drainer.Run(t.Context()) })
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

func (w *drainWorld) beyond(name, net4, net6 string) netns.NS {
	ns := netnstest.Namespace(w.t, name)
	netnstest.Link(w.t, w.outside, name, net4+"1/24", ns, "eth0", net4+"2/24")
	w.run(w.outside, "ip address add "+net6+"1/64 nodad dev "+name)
	w.run(ns, "ip address add "+net6+"2/64 nodad dev eth0", "ip route add default via "+net4+"1",
		"ip route add default via "+net6+"1")
	netnstest.Settle(w.t, ns)
	netnstest.Settle(w.t, w.outside)
	return ns
}

// database applies a dual-stack Service with the drain timeout 0s, at 10.96.0.ID and fd00:96::ID.
func (w *drainWorld) database(id int, endpoints []string) {
	w.drainer.Withdraw(w.t.Context(), nil)
	w.apply(w.service(fmt.Sprint("db", id), id, func(s *model.Service) {
		ip := netip.MustParseAddr(fmt.Sprint("fd00:96::", id))
		s.DrainTimeout, s.ClusterIPs = new(time.Duration), append(s.ClusterIPs, ip)
		for i, a := range []netip.Addr{ip, netip.IPv6Unspecified()} {
			f := s.Frontends[i]
			f.Addr = netip.AddrPortFrom(a, f.Addr.Port())
			s.Frontends = append(s.Frontends, f)
		}
	}, endpoints...))
	w.drainer.Publish(w.t.Context(), w.snap, func(model.ServiceName) bool { return false })
}

// session is both ends of a connection. Neither sends keep-alives.
type session struct{ client, server net.Conn }

func (w *drainWorld) connect(from netns.NS, local net.Addr, to string) (s session) {
	w.t.Helper()
	d := net.Dialer{LocalAddr: local, Timeout: netnstest.Wait, KeepAlive: -1}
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
	c.SetReadDeadline(time.Now().Add(netnstest.Wait))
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
		w.run(w.node, fmt.Sprint("sysctl -qw net.netfilter.nf_conntrack_tcp_loose=", c.loose))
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
	w.run(w.remote, "ip link set eth0 down")
	for _, s := range slices.Concat(all[:2], all[18:]) {
		io.WriteString(s.client, "a query")
	}
	w.run(w.pod(9), `nft add table inet lossy { chain input { type filter hook input priority 0 ;
		tcp flags syn drop ; } ; }`) // it loses the first probe
	w.database(1, nil)
	for _, s := range all {
		w.expectReset(s.client)
	}
	end := time.Now().Add(time.Minute)
	for strings.Contains(netnstest.Run(t, w.node, "nft", "list", "ruleset"), reset.Table) {
		if time.Now().After(end) {
			t.Fatal("the rules for the resets stay")
		}
		time.Sleep(time.Second)
	}
}
