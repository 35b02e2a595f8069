//go:build linux

package heartbeat

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// key is what the agents of a test share.
var key = []byte("a secret of the agents")

// wait is how long anything may take on a busy machine.
const wait = time.Minute

// ear is a Heartbeat in a test, and what it has reported.
type ear struct {
	*Heartbeat
	mu       sync.Mutex
	reported Membership
	stop     func()
}

func (e *ear) state(name string) (model.PeerState, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.reported.Peers, func(p model.Peer) bool { return p.NodeName == name })
	if i < 0 {
		return 0, false
	}
	return e.reported.Peers[i].State, true
}

func (e *ear) standing() model.Standing {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.reported.Standing
}

func listenTo(t *testing.T, ns netns.NS, self Member, all []Member, witness Member) *ear {
	t.Helper()
	members := func() []Member { return all }
	return listenWith(t, Config{Self: self, Key: key, Netns: ns, Members: members, TieBreaker: witness})
}

func listenWith(t *testing.T, cfg Config) *ear {
	t.Helper()
	e := &ear{}
	cfg.OnChange = func(m Membership) {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.reported = m
	}
	e.Heartbeat = New(cfg)

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- e.Run(ctx) }()
	e.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(e.stop)
	return e
}

func (e *ear) eventually(t *testing.T, name string, want model.PeerState) {
	t.Helper()
	for deadline := time.Now().Add(wait); ; time.Sleep(heartbeatInterval / 10) {
		if got, ok := e.state(name); ok && got == want {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("%s is %d (%t), want %d", name, got, ok, want)
		}
	}
}

func member(name, addr string) Member { return Member{Name: name, Addr: netip.MustParseAddr(addr)} }

// twoNodes returns the namespaces of two nodes with a cable between them, and their agents.
func twoNodes(t *testing.T) (a, b netns.NS, agents []Member) {
	a, b = netnstest.NewNamespace(t, "a"), netnstest.NewNamespace(t, "b")
	netnstest.AddVethPair(t, a, "eth0", "192.0.2.1/24", b, "eth0", "192.0.2.2/24")
	return a, b, []Member{member("a", "192.0.2.1"), member("b", "192.0.2.2")}
}

func TestAgentsHearEachOtherUntilTheCableIsPulled(t *testing.T) {
	a, b, all := twoNodes(t)
	// The witness is on a's side of the cable.
	witness := netnstest.NewNamespace(t, "witness")
	netnstest.AddVethPair(t, a, "eth1", "198.51.100.1/24", witness, "eth0", "198.51.100.2/24")
	netnstest.Run(t, a, "sysctl", "net.ipv4.ip_forward=1")
	netnstest.Run(t, b, "ip", "route", "add", "198.51.100.0/24", "via", "192.0.2.1")
	netnstest.Run(t, witness, "ip", "route", "add", "192.0.2.0/24", "via", "198.51.100.1")
	lan := member("lan", "198.51.100.2")
	listenTo(t, witness, lan, all, Member{})
	// a's packets to the witness have the address of its other link unless it says otherwise: it does, being bound.
	ea, eb := listenTo(t, a, all[0], all, lan), listenTo(t, b, all[1], all, lan)
	ea.eventually(t, "b", model.PeerHealthy)
	eb.eventually(t, "a", model.PeerHealthy)
	netnstest.Run(t, a, "ip", "link", "set", "eth0", "down")
	ea.eventually(t, "b", model.PeerDead)
	ea.eventually(t, "a", model.PeerHealthy)
	poll.Until(t, "b is cut off", func() bool { return eb.standing() == model.CutOff })
	netnstest.Run(t, a, "ip", "link", "set", "eth0", "up")
	ea.eventually(t, "b", model.PeerNew)
	ea.eventually(t, "b", model.PeerHealthy)
	eb.eventually(t, "b", model.PeerHealthy)
}

func TestWhoPausesIsSilentAndNewAfterwards(t *testing.T) {
	a, b, all := twoNodes(t)
	ea, eb := listenTo(t, a, all[0], all, Member{}), listenTo(t, b, all[1], all, Member{})
	ea.eventually(t, "b", model.PeerHealthy)
	eb.SetPaused(true)
	ea.eventually(t, "b", model.PeerDead)
	eb.SetPaused(false)
	ea.eventually(t, "b", model.PeerNew)
	ea.eventually(t, "b", model.PeerHealthy)
}

// double is a program that pretends to be agent b, whose port it has.
type double struct {
	t      *testing.T
	conn   net.PacketConn
	victim *ear
}

func (d double) send(b []byte) {
	d.t.Helper()
	if _, err := d.conn.WriteTo(b, net.UDPAddrFromAddrPort(netip.AddrPortFrom(d.victim.cfg.Self.Addr, Port))); err != nil {
		d.t.Fatal(err)
	}
}

// refused sends a packet until the victim has refused it a few times for the reason, and checks that b is not heard.
func (d double) refused(reason string, b []byte) {
	d.t.Helper()
	count := func() float64 { return testutil.ToFloat64(d.victim.refusedPackets.WithLabelValues(reason)) }
	before := count()
	for deadline := time.Now().Add(wait); count() < before+5; time.Sleep(heartbeatInterval / 10) {
		if time.Now().After(deadline) {
			d.t.Fatalf("not refused: %q", b)
		}
		d.send(b)
	}
	if state, ok := d.victim.state("b"); ok && state < model.PeerDead {
		d.t.Errorf("b counts as %d by %q", state, b)
	}
}

func TestForgedHeartbeatsCountForNothing(t *testing.T) {
	a, b, all := twoNodes(t)
	netnstest.Run(t, b, "ip", "address", "add", "192.0.2.3/24", "dev", "eth0")
	all = append(all, member("c", "192.0.2.3"))
	ea := listenTo(t, a, all[0], all, Member{})
	good := message{senderSessionID: 1, receiverSessionID: ea.sessionID, sequenceNumber: 1, senderName: "b"}
	changed := good.marshalSigned(newSigner(key))
	changed[len(magic)+1] = byte(model.PeerPartitioned)
	for _, tt := range []struct {
		name, from, reason string
		packet             []byte
	}{
		{"without the key", "192.0.2.2:10262", "signature", good.marshalSigned(newSigner([]byte("a guess")))},
		{"changed on the way", "192.0.2.2:10262", "signature", changed},
		{"of an agent without keys", "192.0.2.2:10262", "format", []byte("mnto\x01\x00b")},
		{"from another port, as through a NodePort", "192.0.2.2:20000", "source", good.marshalSigned(newSigner(key))},
		{"from another member's address", "192.0.2.3:10262", "source", good.marshalSigned(newSigner(key))},
		{"from before the receiver started", "192.0.2.2:10262", "stale",
			message{senderSessionID: 1, receiverSessionID: 7, sequenceNumber: 1, senderName: "b"}.marshalSigned(newSigner(key))},
	} {
		t.Run(tt.name, func(t *testing.T) {
			conn, err := b.ListenPacket(t.Context(), "udp", tt.from)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			double{t, conn, ea}.refused(tt.reason, tt.packet)
		})
	}
}

func TestARecordedHeartbeatDoesNotKeepAnAgentAlive(t *testing.T) {
	a, b, all := twoNodes(t)
	ea, eb := listenTo(t, a, all[0], all, Member{}), listenTo(t, b, all[1], all, Member{})
	ea.eventually(t, "b", model.PeerHealthy)
	eb.eventually(t, "a", model.PeerHealthy) // from now on, b knows the session of a
	eb.stop()
	// its last
	recorded := message{senderSessionID: eb.sessionID, receiverSessionID: ea.sessionID,
		sequenceNumber: eb.lastSentSequence,
		senderName:     "b"}.marshalSigned(newSigner(key))
	ea.eventually(t, "b", model.PeerStopped)
	conn, err := b.ListenPacket(t.Context(), "udp", "192.0.2.2:10262")
	if err != nil {
		t.Fatal(err)
	}
	double{t, conn, ea}.refused("stale", recorded)
	conn.Close()
	listenTo(t, b, all[1], all, Member{}) // the agent itself is heard again after a restart
	ea.eventually(t, "b", model.PeerHealthy)
}

func TestAnotherProcessOfTheNodeTakesOver(t *testing.T) {
	a, b, all := twoNodes(t)
	old, other := listenTo(t, a, all[0], all, Member{}), listenTo(t, b, all[1], all, Member{})
	other.eventually(t, "a", model.PeerHealthy)
	next := listenTo(t, a, all[0], all, Member{})
	old.stop()
	next.eventually(t, "b", model.PeerHealthy)
	other.eventually(t, "a", model.PeerHealthy)
}

func TestANodeWithoutItsAgentSaysSo(t *testing.T) {
	a, b, all := twoNodes(t)
	netnstest.Run(t, b, "ip", "address", "add", "192.0.2.3/24", "dev", "eth0")
	all = append(all, member("c", "192.0.2.3"))
	ea, eb := listenTo(t, a, all[0], all, Member{}), listenTo(t, b, all[1], all, Member{})
	listenTo(t, b, all[2], all, Member{})
	ea.eventually(t, "b", model.PeerHealthy)
	ea.eventually(t, "c", model.PeerHealthy)
	eb.stop()
	ea.eventually(t, "b", model.PeerStopped)
	ea.eventually(t, "c", model.PeerHealthy)
	netnstest.Run(t, b, "ip", "link", "set", "eth0", "down")
	ea.eventually(t, "b", model.PeerDead)
}

func TestAnAgentOutOfReachCostsOthersNoHeartbeat(t *testing.T) {
	a, b, all := twoNodes(t)
	netnstest.Run(t, b, "sysctl", "net.ipv4.ip_forward=1")
	netnstest.Run(t, b, "ip", "route", "add", "unreachable", "198.51.100.0/24")
	netnstest.Run(t, a, "ip", "route", "add", "198.51.100.0/24", "via", "192.0.2.2")
	open := func(ns netns.NS, at Member) *net.UDPConn {
		conn, err := ns.ListenPacket(t.Context(), "udp", netip.AddrPortFrom(at.Addr, Port).String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn.(*net.UDPConn)
	}
	from, to := open(a, all[0]), open(b, all[1])
	if err := enableICMPErrors(from); err != nil {
		t.Fatal(err)
	}
	h := New(Config{Self: all[0], Key: key})
	for range 3 {
		h.sendHeartbeat(from, netip.MustParseAddr("198.51.100.1"), 0)
		h.sendHeartbeat(from, all[1].Addr, 0)
		if err := to.SetReadDeadline(time.Now().Add(wait)); err != nil {
			t.Fatal(err)
		}
		if _, _, err := to.ReadFrom(make([]byte, maxMessageLen)); err != nil {
			t.Fatal(err)
		}
	}
}
