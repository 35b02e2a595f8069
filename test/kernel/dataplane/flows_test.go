//go:build linux

package dataplane_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

// client is a UDP socket that goes on sending from one port, as a resolver or a metrics client does.
type client struct {
	net.Conn
	t *testing.T
}

func (w *world) client(t *testing.T, from netns.NS, to string) client {
	t.Helper()
	c, err := from.DialContext(context.Background(), "udp", to)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return client{c, t}
}

// ask sends a datagram and returns who answers it.
func (c client) ask(within time.Duration) (string, error) {
	c.SetDeadline(time.Now().Add(within))
	if _, err := c.Write([]byte("who?")); err != nil {
		return "", err
	}
	buf := make([]byte, 100)
	n, err := c.Read(buf)
	name, _, _ := strings.Cut(string(buf[:n]), " ")
	return name, err
}

func (c client) expect(want string) {
	c.t.Helper()
	if got, err := c.ask(poll.Timeout); err != nil || got != want {
		c.t.Errorf("%s is answered by %q (%v), want %s", c.RemoteAddr(), got, err, want)
	}
}

func (c client) expectRefused() {
	c.t.Helper()
	for range 2 { // the first write after an ICMP error may report that of the packet before
		if got, err := c.ask(poll.Timeout); !errors.Is(err, syscall.ECONNREFUSED) {
			c.t.Errorf("%s: got %q (%v), want connection refused", c.RemoteAddr(), got, err)
		}
	}
}

func TestFlowsAreToldAsTheyBeginAndWithTheirState(t *testing.T) {
	w := newWorld(t)
	w.serve(2)
	w.apply(w.service("web", 1, nil, "10.244.1.2"))
	ctx, stop := context.WithCancel(t.Context())
	began := make(chan nfnl.Flow, 100)
	watched := make(chan error, 1)
	go func() {
		watched <- nfnl.WatchFlows(ctx, w.node, func(f nfnl.Flow) { began <- f }, func(nfnl.Flow) {}, func() {})
	}()
	to := netip.MustParseAddrPort("10.96.0.1:80")
	var first nfnl.Flow
	deadline := time.After(poll.Timeout)
	for first.Dst != to { // the watch begins when it does: connect until one is told of
		conn, err := w.node.DialContext(t.Context(), "tcp", to.String())
		if err != nil {
			t.Fatal(err)
		}
		conn.Close()
		select {
		case first = <-began:
		case <-time.After(100 * time.Millisecond):
		case <-deadline:
			t.Fatal("no flow is told of")
		}
	}
	stop()
	if err := <-watched; err != nil || first.ReplySrc.String() != "10.244.1.2:8080" || first.State != "syn sent" {
		t.Errorf("%v, the first is %+v", err, first)
	}
	open, err := w.node.DialContext(t.Context(), "tcp", to.String())
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	w.client(t, w.node, to.String()).expect("10.244.1.2")
	c, err := nfnl.Open(w.node)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	half := []string{"established", "fin wait", "close wait"} // the server closes when it has said its words
	for protocol, want := range map[model.Protocol][]string{model.TCP: half, model.UDP: {nfnl.StateReplied}} {
		found := false
		if err := c.Flows(nfnl.IPv4, uint8(protocol), func(f nfnl.Flow) {
			found = found || f.Dst == to && slices.Contains(want, f.State) && f.TTL > 0 &&
				f.ReplySrc.String() == "10.244.1.2:8080"
		}); err != nil || !found {
			t.Errorf("%s: no flow is %s (%v)", protocol, want, err)
		}
	}
}

// flows are the ids of all UDP flows of the node, sorted.
func (w *world) flows() (ids []uint32) {
	w.t.Helper()
	c, err := nfnl.Open(w.node)
	if err != nil {
		w.t.Fatal(err)
	}
	defer c.Close()
	for _, f := range []nfnl.Family{nfnl.IPv4, nfnl.IPv6} {
		if err := c.Flows(f, uint8(model.UDP), func(f nfnl.Flow) { ids = append(ids, f.ID) }); err != nil {
			w.t.Fatal(err)
		}
	}
	slices.Sort(ids)
	return ids
}

// everywhere gives a Service, beside its ClusterIP and NodePort, an address of a load balancer and IPv6, for UDP.
func everywhere(s *model.Service) {
	s.Frontends = append(s.Frontends,
		model.Frontend{Addr: netip.MustParseAddrPort("172.30.0.200:80"), Protocol: model.UDP, Kind: model.LoadBalancer,
			PortName: "udp"},
		model.Frontend{Addr: netip.MustParseAddrPort("[fd00:96::1]:80"), Protocol: model.UDP, PortName: "udp"})
}

// "serving" defaults to true, so a handwritten endpoint with only "ready: false" has it.
func TestFlowsLeaveAnEndpointThatIsOnlyNotReady(t *testing.T) {
	w := newWorld(t)
	w.serve(2, 3)
	w.apply(w.service("web", 1, nil, "10.244.1.2"))
	c := w.client(t, w.pod(9), "10.96.0.1:80")
	c.expect("10.244.1.2")

	w.apply(w.service("web", 1, func(s *model.Service) {
		for b := range s.AllBackends() {
			b.Ready = b.Addr.Addr().String() != "10.244.1.2"
		}
	}, "10.244.1.2", "10.244.1.3"))
	c.expect("10.244.1.3")
}

func TestFlowsMoveWhenTheirEndpointIsGone(t *testing.T) {
	w := newWorld(t)
	w.serve(2, 3)
	netnstest.Shell(w.t, w.outside, "ip route add 172.30.0.200/32 via "+nodeAddr)
	first, second := []string{"10.244.1.2", "fd00:244:1::2"}, []string{"10.244.1.3", "fd00:244:1::3"}
	w.apply(w.service("web", 1, everywhere, first...))
	clients := map[string]client{
		"pod, ClusterIP":           w.client(t, w.pod(9), "10.96.0.1:80"),
		"pod, IPv6":                w.client(t, w.pod(9), "[fd00:96::1]:80"),
		"node, ClusterIP":          w.client(t, w.node, "10.96.0.1:80"),
		"outside, NodePort":        w.client(t, w.outside, nodeAddr+":30001"),
		"outside, load balancer":   w.client(t, w.outside, "172.30.0.200:80"),
		"endpoint itself, hairpin": w.client(t, w.pod(3), "10.96.0.1:80"),
	}
	answered := func(by []string) {
		t.Helper()
		for name, c := range clients {
			want := by[0]
			if name == "pod, IPv6" {
				want = by[1]
			}
			c.expect(want)
		}
	}
	answered(first)
	w.apply(w.service("web", 1, everywhere, append(first, second...)...))
	answered(first) // both serve: no flow moves
	w.apply(w.service("web", 1, everywhere, second...))
	answered(second)
}

// A busy resolver often picks a port whose flow has had an answer before.
func TestADNSFlowThatWasJustUsedMovesASecondLater(t *testing.T) {
	w := newWorld(t)
	w.serve(2, 3)
	dns := func(s *model.Service) {
		s.Frontends = append(s.Frontends,
			model.Frontend{Addr: netip.MustParseAddrPort("10.96.0.1:53"), Protocol: model.UDP, PortName: "udp"})
	}
	w.apply(w.service("web", 1, dns, "10.244.1.2"))
	var running sync.WaitGroup
	running.Go(func() { w.dp.Run(t.Context()) })
	t.Cleanup(running.Wait)
	idle, busy := w.client(t, w.pod(9), "10.96.0.1:53"), w.client(t, w.pod(9), "10.96.0.1:53")
	idle.expect("10.244.1.2")
	time.Sleep(2 * time.Second)
	began := time.Now()
	busy.expect("10.244.1.2")
	w.apply(w.service("web", 1, dns, "10.244.1.3"))
	if got, err := busy.ask(poll.Timeout); got != "10.244.1.2" && time.Since(began) < 900*time.Millisecond {
		t.Errorf("the flow is gone within its second: %q, %v", got, err)
	}
	idle.expect("10.244.1.3")
	for got := ""; got != "10.244.1.3"; got, _ = busy.ask(time.Second) {
		if time.Since(began) > time.Minute {
			t.Fatal("a client that goes on asking never moves")
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// A client of UDP that goes on sending must not reach the pod any more by an address that was taken away from the
// Service, or from which it was excluded.
func TestFlowsEndWithTheirFrontend(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.serve(2)
	netnstest.Shell(w.t, w.outside, "ip route add 172.30.0.200/32 via "+nodeAddr)
	const clusterIP, nodePort, balancer = "10.96.0.1:80", nodeAddr + ":30001", "172.30.0.200:80"
	without := func(kind model.FrontendKind) func(*model.Service) {
		return func(s *model.Service) {
			everywhere(s)
			s.Frontends = slices.DeleteFunc(s.Frontends, func(f model.Frontend) bool { return f.Kind == kind })
		}
	}
	for _, c := range []struct {
		name  string
		after func(*model.Service) // nil: the Service is deleted
		ended []string
	}{
		{"deleted", nil, []string{clusterIP, nodePort, balancer}},
		{"without NodePort", without(model.NodePort), []string{nodePort}},
		{"without load balancer", without(model.LoadBalancer), []string{balancer}},
		{"excluded by source ranges", func(s *model.Service) {
			everywhere(s)
			s.SourceRanges = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}
		}, []string{balancer}},
		{"at another port", func(s *model.Service) {
			everywhere(s)
			for i := range s.Frontends {
				s.Frontends[i].Addr = netip.AddrPortFrom(s.Frontends[i].Addr.Addr(), 81)
			}
		}, []string{clusterIP, nodePort, balancer}},
	} {
		w.apply(w.service("web", 1, everywhere, "10.244.1.2"))
		clients := map[string]client{clusterIP: w.client(t, w.pod(9), clusterIP), nodePort: w.client(t, w.outside, nodePort),
			balancer: w.client(t, w.outside, balancer)}
		for _, client := range clients {
			client.expect("10.244.1.2")
		}
		if c.after == nil {
			w.snap = w.snap.Edit(
				func(e *model.Editor) { e.DeleteService(model.ServiceName{Namespace: "default", Name: "web"}) }).ForNode(w.self)
			w.programmed()
		} else {
			w.apply(w.service("web", 1, c.after, "10.244.1.2"))
		}
		for at, client := range clients {
			ended, within := slices.Contains(c.ended, at), poll.Timeout
			if ended {
				within = netnstest.ShortTimeout
			}
			if by, err := client.ask(within); ended == (err == nil) {
				t.Errorf("%s: %s is answered by %q (%v), want an end: %t", c.name, at, by, err, ended)
			}
		}
	}
}

func TestFlowsAreRefusedWithoutEndpointsAndResumeWithTheFirst(t *testing.T) {
	w := newWorld(t)
	w.serve(2)
	w.apply(w.service("web", 1, nil, "10.244.1.2"))
	clients := []client{w.client(t, w.pod(9), "10.96.0.1:80"), w.client(t, w.outside, nodeAddr+":30001")}
	for _, c := range clients {
		c.expect("10.244.1.2")
	}
	w.apply(w.service("web", 1, nil))
	for _, c := range clients {
		c.expectRefused()
	}
	w.apply(w.service("web", 1, nil, "10.244.1.2"))
	for _, c := range clients {
		c.expect("10.244.1.2")
	}
}

func TestFlowsFromBeforeTheServiceAreTranslated(t *testing.T) {
	w := newWorld(t)
	w.serve(2)
	w.apply(w.service("other", 9, nil, "10.244.1.2"))
	netnstest.Shell(w.t, w.outside, "ip address add 172.30.0.200/32 dev lo")
	netnstest.ServeUDP(t, w.outside, "somebody else", "172.30.0.200:80")
	port := w.client(t, w.outside, nodeAddr+":30001")
	port.expectRefused() // by the node itself: nothing listens
	through := w.client(t, w.pod(9), "172.30.0.200:80")
	through.expect("somebody") // passed on, untranslated
	w.apply(w.service("web", 1, everywhere, "10.244.1.2"))
	port.expect("10.244.1.2")
	through.expect("10.244.1.2")
}

func TestFlowsOfLiveEndpointsAreLeftAlone(t *testing.T) {
	w := newWorld(t)
	w.serve(2, 3, 4)
	w.apply(w.service("web", 1, nil, "10.244.1.2", "10.244.1.3"), w.service("other", 2, nil, "10.244.1.4", "10.244.1.2"))
	var clients []client
	var names []string
	for range 8 {
		c := w.client(t, w.pod(9), "10.96.0.1:80")
		name, err := c.ask(poll.Timeout)
		if err != nil {
			t.Fatal(err)
		}
		clients, names = append(clients, c), append(names, name)
	}
	same := func(when string) {
		t.Helper()
		for i, c := range clients {
			c.expect(names[i])
		}
		if t.Failed() {
			t.Fatal("after " + when)
		}
	}
	for _, c := range []struct {
		when string
		edit func(*model.Service)
	}{
		{"termination of endpoints that still serve", func(s *model.Service) {
			for i := range s.Slices[0].Backends {
				b := &s.Slices[0].Backends[i]
				b.Ready, b.Terminating = b.Addr.Addr().String() != "10.244.1.2", true
			}
		}},
		{"policy Local", func(s *model.Service) { s.InternalTrafficPolicy = model.Local }},
		{"affinity", func(s *model.Service) { s.SessionAffinity = time.Hour }},
	} {
		w.apply(w.service("web", 1, c.edit, "10.244.1.2", "10.244.1.3"))
		same(c.when)
	}
	w.apply(w.service("web", 1, nil, "10.244.1.2", "10.244.1.3", "10.244.1.4")) // one comes
	same("growth")
	w.apply(w.service("web", 1, nil, "10.244.1.2", "10.244.1.3"))
	same("the end of another endpoint")
	w.apply(w.service("other", 2, nil, "10.244.1.4"), w.service("third", 3, nil, "10.244.1.2"))
	same("changes of other Services")
}

func TestRestartLeavesFlowsAlone(t *testing.T) {
	w := newWorld(t)
	w.serve(2, 3)
	w.apply(w.service("web", 1, everywhere, "10.244.1.2", "10.244.1.3", "fd00:244:1::2"))
	for i := range 10 {
		to := []string{"10.96.0.1:80", "[fd00:96::1]:80", nodeAddr + ":30001"}[i%3]
		if _, err := w.client(t, w.pod(9), to).ask(poll.Timeout); err != nil {
			t.Fatal(err)
		}
	}
	before := w.flows()
	w.dp.Close()
	w.dp = w.open()
	w.programmed()
	if after := w.flows(); len(before) < 10 || fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("flows %v became %v", before, after)
	}
}

// What went while nobody watched is found at the next start (kubernetes#139628 across a restart).
func TestRestartMovesFlowsWhoseEndpointWentMeanwhile(t *testing.T) {
	w := newWorld(t)
	w.serve(2, 3)
	w.apply(w.service("web", 1, nil, "10.244.1.2"), w.service("other", 2, nil, "10.244.1.3"))
	lost, kept := w.client(t, w.pod(9), "10.96.0.1:80"), w.client(t, w.pod(9), "10.96.0.2:80")
	lost.expect("10.244.1.2")
	kept.expect("10.244.1.3")
	w.dp.Close()
	w.dp = w.open()
	w.apply(w.service("web", 1, nil, "10.244.1.3"))
	lost.expect("10.244.1.3")
	kept.expect("10.244.1.3")
}

// The client repeats its SYN, as does a later one that gets the same port.
func TestAConnectionThatBeganBeforeTheRulesGetsThrough(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.serve(5)
	netnstest.Shell(w.t, w.outside, "sysctl -qw net.ipv4.ip_forward=0")
	// A pod network masquerades, so the kernel tracks connections before minato has rules.
	netnstest.Shell(w.t, w.node, "iptables -t nat -A POSTROUTING -s 10.244.1.0/24 -o eth0 -j MASQUERADE")
	w.wantRescue(w.pod(6), "10.96.0.1:80")
}

// A node that has rebooted gets packets of its old connections before it has rules. Conntrack picks them up midstream.
func TestAConnectionFromBeforeARebootIsReset(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.serve(5)
	netnstest.Shell(w.t, w.outside, "sysctl -qw net.ipv4.ip_forward=0")
	netnstest.Shell(w.t, w.node, "iptables -t nat -A POSTROUTING -s 10.244.1.0/24 -o eth0 -j MASQUERADE")

	const ack, rst = 0x10, 0x04
	from, to := netip.MustParseAddrPort("10.244.1.6:40000"), netip.MustParseAddrPort("10.96.0.1:80")
	raw, err := w.pod(6).ListenPacket(t.Context(), "ip4:tcp", from.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()

	// isReset retransmits a segment of the old connection, and reports whether the answer is a reset.
	isReset := func() bool {
		if _, err := raw.WriteTo(segment(from, to, 1, ack), &net.IPAddr{IP: to.Addr().AsSlice()}); err != nil {
			t.Fatal(err)
		}
		_ = raw.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
		answer := make([]byte, 1500)
		n, _, err := raw.ReadFrom(answer)
		return err == nil && n >= 20 && answer[13]&rst != 0
	}
	if isReset() {
		t.Fatal("without rules, the connection was reset")
	}

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- w.dp.Run(ctx) }()
	w.apply(w.service("web", 1, nil, "10.244.1.5"))

	for deadline := time.Now().Add(poll.Timeout); !isReset(); {
		if time.Now().After(deadline) {
			t.Error("with rules, the connection was not reset")
			break
		}
	}

	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// The first packet of a connection can pass the old table before routing, and the new one after it. Here, the old table
// masquerades nothing, which leaves the same flow.
func TestAConnectionThatMetTwoTablesGetsThrough(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.serve(5)
	w.apply(w.service("web", 1, nil, "10.244.1.5"))
	netnstest.Shell(w.t, w.pod(5), "ip route add blackhole "+outsideAddr)
	testenv.RequireBinary(t, "nft")
	netnstest.Shell(w.t, w.node, "nft flush chain ip minato postrouting")
	var err error
	if w.dp, err = kernel.Open(kernel.Config{Netns: w.node, MaxAffinityClients: 7}); err != nil {
		t.Fatal(err)
	}
	defer w.dp.Close()
	w.wantRescue(w.outside, nodeAddr+":30001")
}

// wantRescue begins a connection that gets no answer, and wants it to succeed once its Service is programmed.
func (w *world) wantRescue(client netns.NS, at string) {
	t, connected := w.t, make(chan error)
	go func() {
		connected <- client.Do(func() error {
			conn, err := net.DialTimeout("tcp", at, time.Minute)
			if err == nil {
				conn.Close()
			}
			return err
		})
	}()
	conn, err := nfnl.Open(w.node)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for tracked := false; !tracked; time.Sleep(10 * time.Millisecond) {
		select {
		case err := <-connected:
			t.Fatalf("without rules, the connection has ended: %v", err)
		default:
		}
		if err := conn.Flows(nfnl.IPv4, uint8(model.TCP), func(nfnl.Flow) { tracked = true }); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- w.dp.Run(ctx) }()
	w.apply(w.service("web", 1, nil, "10.244.1.5"))
	err = <-connected
	if cancel(); errors.Join(err, <-ended) != nil {
		t.Errorf("with rules, the connection has failed: %v", err)
	}
}

// A client that closes TLS sends a last record and often a reset. If a record of the server crosses them, the number of
// the reset is not the expected one, and conntrack keeps the flow as established.
func TestAPortWhoseResetConntrackIgnoredWorksAfterARollout(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.serve(3)
	l, err := w.pod(2).Listen(t.Context(), "tcp", "10.244.1.2:8080")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- w.dp.Run(ctx) }()
	defer func() { cancel(); <-ended }()
	w.apply(w.service("web", 1, nil, "10.244.1.2"))
	dial := func() (c net.Conn) {
		t.Helper()
		if err := w.pod(9).Do(func() (err error) {
			dialer := net.Dialer{Timeout: time.Minute, LocalAddr: &net.TCPAddr{Port: 4711}}
			c, err = dialer.Dial("tcp", "10.96.0.1:80")
			return err
		}); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	client := dial().(*net.TCPConn)
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	netnstest.Shell(w.t, w.pod(2), "iptables -A INPUT -p tcp -j DROP") // so that neither end acknowledges the last record of the other
	netnstest.Shell(w.t, w.pod(9), "iptables -A INPUT -p tcp -j DROP")
	_, errClient := client.Write([]byte("bye"))
	_, errServer := server.Write([]byte("bye"))
	if err := errors.Join(errClient, errServer, client.SetLinger(0), client.Close()); err != nil {
		t.Fatal(err)
	}
	netnstest.Shell(w.t, w.pod(2), "ip link set eth0 down")
	server.Close()
	netnstest.Shell(w.t, w.pod(9), "iptables -F INPUT")

	w.apply(w.service("web", 1, func(s *model.Service) {
		b := &s.Slices[0].Backends[0]
		b.Ready, b.Terminating = false, true
	}, "10.244.1.2", "10.244.1.3"))
	w.apply(w.service("web", 1, nil, "10.244.1.3"))
	dial()
}
