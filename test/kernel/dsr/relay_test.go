//go:build linux

package dsr

import (
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"minato/internal/model"
	"minato/test/kit/directreturn"
	"minato/test/kit/livenesstest"
	"minato/test/kit/netnstest"
)

// plain returns the Service of web without direct server return.
func (l *lan) plain(pods string) *model.Service {
	s := l.web(pods)
	s.DSR = false
	return s
}

func (l *lan) setState(n *directreturn.Node, state model.PeerState) {
	l.changePeer(n, func(p *model.Peer) { p.State = state })
}

func (l *lan) unplug(n *directreturn.Node) {
	l.Switch.Unplug(n.Name)
}

func open(t *testing.T, c directreturn.Client, connections int) (all []*directreturn.Conn) {
	t.Helper()
	for range connections {
		all = append(all, c.MustDial(t))
	}
	return all
}

func expectAlive(t *testing.T, event string, all []*directreturn.Conn) {
	t.Helper()
	for _, conn := range all {
		if _, err := conn.Ask("/", 0); err != nil {
			t.Fatalf("%s: the connection to %s has failed: %v", event, conn.Pod, err)
		}
	}
}

// sendDelayedACKs acknowledges the last responses now. The kernel would do that up to 200 ms later.
func sendDelayedACKs(t *testing.T, all []*directreturn.Conn) {
	t.Helper()
	for _, conn := range all {
		raw, err := conn.Conn.(syscall.Conn).SyscallConn()
		if err != nil {
			t.Fatal(err)
		}

		var optionErr error
		err = raw.Control(func(fd uintptr) {
			optionErr = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_QUICKACK, 1)
		})
		if err := errors.Join(err, optionErr); err != nil {
			t.Fatal(err)
		}
	}
}

func expectReset(t *testing.T, conn *directreturn.Conn) {
	t.Helper()
	if _, err := conn.Ask("/", 0); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("%s: %v, want a reset", conn.RemoteAddr(), err)
	}
}

func TestConnectionsSurviveStallsOfOneAnnouncerAfterTheOther(t *testing.T) {
	l := newLAN(t, 3)
	for _, c := range l.Clients {
		var conns []*directreturn.Conn
		step := func(event string, stalled *directreturn.Node) {
			l.Set(l.plain("r r r"), stalled)
			conns = append(conns, open(t, c, 10)...)
			expectAlive(t, event, conns)
		}
		step("the start", nil)

		first := l.Announcer(c.To.Addr())
		l.setState(first, model.PeerDead)
		step("the first stall", first)
		l.setState(first, model.PeerNew)
		step("its end", nil)

		second := l.Announcer(c.To.Addr())
		l.setState(second, model.PeerDead)
		step("the second stall", second)
		l.setState(first, model.PeerHealthy)
		step("the move back", second)
		l.setState(second, model.PeerHealthy)
		step("the end", nil)
	}
}

func TestConnectionsSurviveThreeMovesAndNewProcessesWhileANodeLags(t *testing.T) {
	for lagging := range 4 {
		t.Run(fmt.Sprint("node", lagging+1), func(t *testing.T) {
			t.Parallel()
			l, held := newLAN(t, 4), directreturn.Hold(t)
			for _, pods := range []string{"r", "t r", "t t r", "t t t r", "t r t t", "r t t t"} {
				l.Set(l.plain(pods), l.Nodes[lagging])
				time.Sleep(700 * time.Millisecond)
				l.Set(l.plain(pods), nil)
				for _, c := range l.Clients {
					held.Add(c, 10).Wait()
				}
				for _, n := range l.Nodes {
					n.Restart()
					n.Apply(l.Snapshot)
				}
			}
			held.End("a pod that moves from node to node", "")
		})
	}
}

func TestConnectionsSurviveWhenARebootedNodeTakesItsAddressBack(t *testing.T) {
	l := newLAN(t, 4)
	l.Set(l.plain("r r r r"), nil)
	c := l.Clients[0]
	rebooted := l.Announcer(c.To.Addr())
	l.setState(rebooted, model.PeerDead)
	l.Set(l.plain("r r r r"), rebooted)
	conns := open(t, c, 10)

	rebooted.Crash()
	l.setState(rebooted, model.PeerHealthy)
	l.Set(l.plain("r r r r"), nil)
	expectAlive(t, "its return", conns)
}

func TestConnectionsSurviveACrashOfTheAnnouncerThatNoOtherNodeNotices(t *testing.T) {
	l := newLAN(t, 3)
	l.Set(l.plain("r"), nil)
	conns := open(t, l.Clients[0], 10)
	l.Set(l.plain("t r r"), nil)

	l.Announcer(directreturn.Addrs[0].Addr()).Crash()
	l.Set(l.plain("t r r"), nil)
	expectAlive(t, "the restart", conns)
}

func TestRelayedConnectionsSurviveAReloadOfTheFirewall(t *testing.T) {
	l := newLAN(t, 2)
	l.Set(l.plain("r"), nil)
	conns := append(open(t, l.Clients[0], 5), open(t, l.Clients[1], 5)...)
	l.Set(l.plain("t r"), nil)

	n := l.Nodes[1]
	expectDrift := func(event string, want bool) {
		t.Helper()
		if got, err := n.Relay.DetectDrift(t.Context()); got != want || err != nil {
			t.Fatalf("%s: the relay's drift is %t, want %t; error: %v", event, got, want, err)
		}
	}
	expectDrift("the move", false)

	for _, damage := range []string{"flush ruleset", "flush table ip minato-relay", "delete table ip6 minato-relay"} {
		// Nothing can relay a packet that arrives while the rules are gone, so the connections must be idle.
		sendDelayedACKs(t, conns)
		netnstest.Shellf(t, n.NS, "nft %s", damage)
		_, err := n.Dataplane.DetectDrift(t.Context())
		must(t, err)
		expectDrift(damage, true)

		n.Apply(l.Snapshot)
		expectDrift("the repair", false)
		expectAlive(t, damage, conns)
	}
}

// After a pause of all machines, the nodes may disagree about the announcer for a moment.
func TestConnectionsSurviveAMoveThatOnlyOneNodeHasSeen(t *testing.T) {
	l := newLAN(t, 3)
	l.Set(l.plain("- r"), nil)
	l.Set(l.plain("r t"), nil)
	conns := open(t, l.Clients[0], 5)
	l.Set(l.plain("t t r"), nil)

	l.Nodes[2].Apply(l.Snapshot.Edit(func(e *model.Editor) { e.SetService(l.plain("t r t")) }))
	l.Set(l.plain("t t r"), nil)
	expectAlive(t, "a move to node2 and back", conns)
}

func TestClientsOfADeadAnnouncerAreResetAfterTheGracePeriod(t *testing.T) {
	t.Parallel()
	l := newLAN(t, 2)
	web, db := l.Clients[0], l.Clients[0]
	db.To = netip.AddrPortFrom(db.To.Addr(), 5432)
	impatient := l.Service("blog", "r r", db.To)
	impatient.DSR, impatient.DrainTimeout = false, new(time.Duration)
	l.Set(impatient, nil)
	l.Set(l.plain("r r"), nil)
	toWeb, toDB := web.MustDial(t), db.MustDial(t)

	dead, died := l.Announcer(web.To.Addr()), time.Now()
	l.unplug(dead)
	l.setState(dead, model.PeerDead)
	l.Set(l.plain("r r"), dead)
	web.MustDial(t)

	// With a drain timeout of 0s, the first packet is answered.
	before := l.sent()
	expectReset(t, toDB)
	if packets := l.sent() - before; packets > 3 {
		t.Errorf("the client of a Service with a drain timeout has sent %d packets", packets)
	}

	expectReset(t, toWeb)
	if after := time.Since(died); after < model.StallGracePeriod {
		t.Errorf("the reset has come after %s", after)
	}
}

func TestAConnectionThatNoNodeKnowsIsReset(t *testing.T) {
	t.Parallel()
	for _, direct := range []bool{false, true} {
		l := newLAN(t, 3)
		set := func(pods string) {
			s := l.web(pods)
			s.DSR = direct
			l.Set(s, nil)
		}
		set("r")
		conns := []*directreturn.Conn{l.Clients[0].MustDial(t), l.Clients[1].MustDial(t)}

		set("- r")
		set("- - r")
		forgetConnections(t, l.Nodes[0])
		if direct {
			l.settle()
		}
		for _, conn := range conns {
			expectReset(t, conn)
		}
	}
}

// forgetConnections is what happens after the pod has closed them while their clients were offline.
func forgetConnections(t *testing.T, n *directreturn.Node) {
	must(t, n.NS.Do(func() error { return netlink.ConntrackTableFlush(netlink.ConntrackTable) }))
}

// In a large cluster, the record lists no healthy node, and no node that has died without a verdict.
func TestClientsOfAnUnlistedAnnouncerAreResetOnceItIsNotReady(t *testing.T) {
	t.Parallel()
	l := newLAN(t, 2)
	l.Snapshot = livenesstest.With(l.Snapshot, model.Liveness{Self: "any", Unlisted: &model.Peer{}})
	l.Set(l.plain("r r"), nil)
	conn := l.Clients[0].MustDial(t)

	dead := l.Announcer(directreturn.Addrs[0].Addr())
	l.unplug(dead)
	notReady := *dead.Node
	notReady.Ready = false
	l.Edit(func(e *model.Editor) { e.SetNode(&notReady) })
	l.Set(l.plain("r r"), dead)

	expectReset(t, conn)
}
