//go:build linux

// Package dsr tests direct server return and the relay with real packets, on nodes without an API.
package dsr

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
	"minato/test/kit/directreturn"
	"minato/test/kit/livenesstest"
	"minato/test/kit/netnstest"
)

type lan struct {
	*directreturn.LAN
	t *testing.T
}

func newLAN(t *testing.T, nodes int) *lan { return &lan{directreturn.NewLAN(t, nodes), t} }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (l *lan) web(pods string) *model.Service { return l.Service("shop", pods, directreturn.Addrs...) }

func (l *lan) expectPods(want string) {
	l.t.Helper()
	for _, c := range l.Clients {
		if got := strings.Join(slices.Sorted(maps.Keys(c.Count(l.t, 80))), " "); got != want {
			l.t.Errorf("%s leads to %s, want %s", c.To, got, want)
		}
	}
}

func (l *lan) changePeer(n *directreturn.Node, change func(*model.Peer)) {
	peers := slices.Clone(l.Snapshot.Liveness.Peers)
	change(&peers[slices.Index(l.Nodes, n)])
	l.Snapshot = livenesstest.WithPeers(l.Snapshot, peers)
}

// settle ends the time in which nodes may disagree.
func (l *lan) settle() {
	for _, n := range l.Nodes {
		netnstest.Shellf(l.t, n.NS, "nft 'flush set ip minato-direct unsettled; flush set ip6 minato-direct unsettled'")
	}
}

// sent counts the TCP segments that the client has sent.
func (l *lan) sent() (n int) {
	fmt.Sscan(netnstest.Shellf(l.t, l.Clients[0].NS, `awk '/^Tcp: [0-9]/ {print $12 + $13}' /proc/net/snmp`), &n)
	return n
}

// passed counts the packets that all nodes have passed on.
func (l *lan) passed() (sum int) {
	for _, n := range l.Nodes {
		rules := netnstest.Shellf(l.t, n.NS, "nft list table ip minato-direct; nft list table ip6 minato-direct")
		for _, m := range regexp.MustCompile(`dup to .* counter packets (\d+)`).FindAllStringSubmatch(rules, -1) {
			packets, _ := strconv.Atoi(m[1])
			sum += packets
		}
	}
	return sum
}

func TestEachPodGetsItsShare(t *testing.T) {
	l := newLAN(t, 4)
	l.Set(l.web("r r rrrr tu"), nil)
	for _, c := range l.Clients {
		c.ExpectEven(t, 6)
	}
}

func TestConnectionsSurviveChangesWhileANodeLags(t *testing.T) {
	for lagging := range 4 {
		t.Run(fmt.Sprint("node", lagging+1), func(t *testing.T) {
			t.Parallel()
			l, held := newLAN(t, 4), directreturn.Hold(t)
			plain := l.web("r r - -")
			plain.DSR = false
			l.Set(plain, nil)
			held.Add(l.Clients[0], 20).Wait()
			for _, pods := range []string{"r r - -", "r rrrr rr r", "t rttt tt r", "-r t--- --r u", "-t - - -rr"} {
				l.Set(l.web(pods), l.Nodes[lagging])
				first, second := held.Add(l.Clients[0], 20), held.Add(l.Clients[1], 20)
				time.Sleep(2 * time.Second)
				l.Set(l.web(pods), nil)
				first.Wait()
				second.Wait()
				l.settle()
			}
			held.End("the annotation, scaling and a rolling update", "")
		})
	}
}

func TestConnectionsSurviveTheAnnouncingNode(t *testing.T) {
	l := newLAN(t, 3)
	for _, c := range l.Clients {
		l.Set(l.web("r r r"), nil)
		dead, held := l.Announcer(c.To.Addr()), directreturn.Hold(t)
		link := func(state string, heard model.PeerState) {
			netnstest.Shellf(t, l.Switch.NS, "ip link set %s %s", dead.Name, state)
			l.changePeer(dead, func(p *model.Peer) { p.State = heard })
			node := *dead.Node
			node.Ready = heard == model.PeerHealthy
			l.Edit(func(e *model.Editor) { e.SetNode(&node) })
			l.Set(l.web("r r r"), nil)
		}
		held.Add(c, 30).Wait()
		link("nomaster", model.PeerDead)
		held.End("its death", dead.Name) // its own connections are reset in the end

		held = directreturn.Hold(t)
		held.Add(c, 30).Wait()
		link("master lan", model.PeerHealthy)
		l.settle()
		held.End("its return", "")
	}
}

func TestConnectionsSurviveAHungAgentAndAnOutageOfItsNode(t *testing.T) {
	l := newLAN(t, 3)
	l.Set(l.web("r r r"), nil)
	conns, hung := map[*directreturn.Conn]bool{}, l.Announcer(directreturn.Addrs[0].Addr())
	for range 60 {
		conn := l.Clients[0].MustDial(t)
		conns[conn] = strings.HasPrefix(conn.Pod, hung.Name)
	}
	for _, c := range []struct {
		state model.PeerState
		link  string
	}{{model.PeerDead, "master lan"}, {model.PeerStopped, "nomaster"}, {model.PeerDead, "master lan"}} {
		netnstest.Shellf(t, l.Switch.NS, "ip link set %s %s", hung.Name, c.link)
		l.changePeer(hung, func(p *model.Peer) { p.State = c.state })
		for _, pods := range []string{"r r rrrr", "r rrrr r"} {
			l.Set(l.web(pods), hung)
			l.settle()
			for conn, there := range conns {
				if there && c.link == "nomaster" {
					continue
				}
				if _, err := conn.Ask("/", 0); err != nil {
					t.Fatalf("%+v: %s: %v", c, conn.Pod, err)
				}
			}
		}
	}
}

func TestPacketTooBigFindsItsConnection(t *testing.T) {
	l := newLAN(t, 3)
	l.Set(l.web("- r -"), nil)
	older := []*directreturn.Conn{l.Clients[0].Behind().MustDial(t), l.Clients[1].Behind().MustDial(t)}
	l.Set(l.web("r t r"), nil)
	for i, c := range l.Clients {
		older[i].ExpectLarge(t)
		for range 6 {
			c.Behind().MustDial(t).ExpectLarge(t)
		}
	}
}

func TestAStrayPacketIsResetAfterABoundedWalk(t *testing.T) {
	const nodes = announce.MaxNodesPerBucket + 1
	l := newLAN(t, nodes)
	for _, c := range l.Clients {
		l.Set(l.web("r"), nil)
		conn := c.MustDial(t)
		packets, hops := -l.sent(), -l.passed()
		l.Set(l.web("-"+strings.Repeat(" r", nodes-1)), nil) // node1 is now beyond every order
		l.settle()
		if _, err := conn.Ask("/", 0); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("%s: %v, want a reset", c.To, err)
		}
		packets, hops = packets+l.sent(), hops+l.passed()
		if hops < announce.MaxNodesPerBucket || hops > packets*(announce.MaxNodesPerBucket+1) {
			t.Errorf("%s: %d packets were passed on %d times", c.To, packets, hops)
		}
	}
}

func TestNodesThatDisagreePassASYNOnOnce(t *testing.T) {
	l := newLAN(t, 2)
	l.Set(l.web("r -"), nil)
	l.Set(l.web("- r"), l.Nodes[1]) // each takes the other for the only node with an endpoint
	for _, c := range l.Clients {
		if _, err := c.Dial(500 * time.Millisecond); err == nil || errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("%s: %v, want no answer", c.To, err)
		}
	}
	if hops, syns := l.passed(), l.sent(); hops == 0 || hops > syns {
		t.Errorf("%d SYNs were passed on %d times", syns, hops)
	}
}

func TestSomeNodesGetNoShare(t *testing.T) {
	l := newLAN(t, 3)
	l.Set(l.web("r r r"), nil)
	other := l.Nodes[slices.IndexFunc(l.Nodes, func(n *directreturn.Node) bool {
		return n != l.Announcer(directreturn.Addrs[0].Addr()) && n != l.Announcer(directreturn.Addrs[1].Addr())
	})]
	start, announcer := l.Snapshot, l.Announcer(directreturn.Addrs[0].Addr())
	for _, c := range []struct {
		peer  model.Peer
		node  func(*model.Node)
		event string
	}{
		{peer: model.Peer{State: model.PeerDead, SupportsDSR: true}},
		{peer: model.Peer{State: model.PeerStopped, SupportsDSR: true}},
		{event: other.Name + ": its agent is still starting, or the node cannot pass packets on"},
		{model.Peer{SupportsDSR: true}, func(n *model.Node) { n.ExcludedFromLoadBalancers = true }, ""},
		{model.Peer{SupportsDSR: true}, func(n *model.Node) { n.Addrs = []netip.Addr{netip.MustParseAddr("172.31.0.1")} },
			other.Name + ": the node is on another subnet"},
	} {
		l.Snapshot, announcer.Events, c.peer.NodeName = start, nil, other.Name
		l.changePeer(other, func(p *model.Peer) { *p = c.peer })
		if changed := *other.Node; c.node != nil {
			c.node(&changed)
			l.Edit(func(e *model.Editor) { e.SetNode(&changed) })
		}
		l.Set(l.web("r r r"), nil)
		l.expectPods(strings.TrimSpace(strings.Replace("node1-0 node2-0 node3-0 ", other.Name+"-0 ", "", 1)))
		if got := strings.Join(announcer.Events, "\n"); !strings.Contains(got, c.event) || c.event == "" && got != "" {
			t.Errorf("%+v: Events %q, want %q", c.peer, got, c.event)
		}
	}
}

func TestASharedAddressAndSourceRanges(t *testing.T) {
	l := newLAN(t, 2)
	blog := l.Clients[0]
	blog.To = netip.AddrPortFrom(blog.To.Addr(), 81)
	plain, closed := l.Service("blog", "r r", blog.To), l.web("r r")
	plain.DSR, closed.SourceRanges = false, []netip.Prefix{netip.MustParsePrefix("172.30.0.10/31")}
	l.Set(plain, nil)
	l.Set(l.web("r r"), nil)
	l.expectPods("node1-0 node2-0")
	if got := blog.Count(t, 40); len(got) != 1 {
		t.Errorf("the port of a Service without the annotation leads to %v", got)
	}
	l.Set(closed, nil)
	for range 20 {
		if _, err := l.Clients[0].Dial(50 * time.Millisecond); err == nil || errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatalf("%v, want no answer for a client outside the source ranges", err)
		}
	}
}

// repair does what the apply.Loop does when Observe asks for it, until that is content.
func (l *lan) repair(n *directreturn.Node) {
	l.t.Helper()
	for range 100 {
		if differs, _ := n.Direct.DetectDrift(l.t.Context()); !differs {
			break
		}
		n.Apply(l.Snapshot)
		time.Sleep(100 * time.Millisecond)
	}
	if lines, err := n.Direct.Diff(); len(lines) > 0 || err != nil {
		l.t.Error(lines, err)
	}
}

func TestTheRulesAreAdoptedRepairedAndRemoved(t *testing.T) {
	l := newLAN(t, 2)
	l.Set(l.web("r r"), nil)
	n := l.Announcer(directreturn.Addrs[0].Addr())
	const list = "nft -a list table ip minato-direct | head -n 1; nft list map ip minato-direct first | tr , '\\n' | wc -l"
	before := netnstest.Shellf(t, n.NS, list)
	n.Restart()
	n.Apply(livenesstest.WithPeers(l.Snapshot, nil))
	if got := netnstest.Shellf(t, n.NS, list); got != before || !n.Joined {
		t.Errorf("before the first heartbeats: %s, want %s; joined: %t", got, before, n.Joined)
	}
	l.repair(n)
	if got := netnstest.Shellf(t, n.NS, list); got != before {
		t.Errorf("after them: %s, want %s", got, before)
	}

	netnstest.Shellf(t, n.NS, "nft flush map ip minato-direct first")
	if lines, _ := n.Direct.Diff(); len(lines) != 1 || !strings.Contains(lines[0], "172.30.0.200:80") {
		t.Errorf("the differences are %q", lines)
	}
	for _, damage := range []string{"list tables", "flush table ip minato-direct", "delete table ip6 minato-direct"} {
		netnstest.Shellf(t, n.NS, "nft %s", damage)
		l.repair(n)
	}
	l.expectPods("node1-0 node2-0")

	plain := l.web("r r")
	plain.DSR = false
	l.Set(plain, nil)
	l.expectPlain()
}

func (l *lan) expectPlain() {
	l.t.Helper()
	for _, n := range l.Nodes {
		if tables := netnstest.Shellf(l.t, n.NS, "nft list tables"); strings.Contains(tables, "direct") {
			l.t.Errorf("%s has %s", n.Name, tables)
		}
	}
	if got := l.Clients[0].Count(l.t, 20); len(got) != 1 {
		l.t.Errorf("the address leads to %v", got)
	}
}

// A guest runs this test without the module. Elsewhere, that is imitated.
func TestWithoutDupTheServiceIsPlainLocal(t *testing.T) {
	if _, err := os.Stat("/etc/modprobe.d/no-dup.conf"); err != nil {
		t.Setenv(nfnl.UnsupportedExprsEnv, "dup")
	}
	l := newLAN(t, 2)
	l.Set(l.Service("shop", "r r", directreturn.Addrs[0]), nil)
	l.Set(l.Service("shop", "r r", directreturn.Addrs[0]), nil)
	l.expectPlain()
	n := l.Announcer(directreturn.Addrs[0].Addr())
	if n.Joined || len(n.Events) != 1 || !strings.Contains(n.Events[0], "its kernel lacks nft_dup for IPv4") {
		t.Errorf("joined: %t; Events: %q", n.Joined, n.Events)
	}
}

func TestAnAddressOnASecondLinkIsPlainLocal(t *testing.T) {
	l, at := newLAN(t, 1), netip.MustParseAddrPort("172.30.5.200:80")
	n := l.Nodes[0]
	netnstest.Shellf(t, n.NS, "ip link add eth1 up type veth peer name other; ip address add 172.30.5.1/24 dev eth1")
	l.Set(l.Service("shop", "r", at), nil)
	if all, _ := n.Direct.DSRPorts(at.Addr()); all != nil || !strings.Contains(fmt.Sprint(n.Events), "than eth0") {
		t.Errorf("spread: %v; Events: %q", all, n.Events)
	}
}

// A node without rules gets packets for a while, before its agent notices.
func TestBusyConnectionsSurviveAReloadOfTheFirewallOnEachNode(t *testing.T) {
	t.Parallel()
	for name, direct := range map[string]bool{"direct server return": true, "relayed": false} {
		l, held := newLAN(t, 3), directreturn.Hold(t)
		for _, pods := range []string{"r", "t r", "t t r"} {
			s := l.web(pods)
			if direct {
				s = l.web(strings.ReplaceAll(pods, "t", "r"))
			}
			s.DSR = direct
			l.Set(s, nil)
			for _, c := range l.Clients {
				held.Add(c, 10).Wait()
			}
		}

		for _, n := range l.Nodes {
			n.Path.UpdateObstacles()
		}
		time.Sleep(announce.ConvergencePeriod)

		for _, n := range l.Nodes {
			netnstest.Shell(t, n.NS, "nft flush ruleset")
			time.Sleep(time.Second)
			_, err := n.Dataplane.DetectDrift(t.Context())
			must(t, err)

			// The round was under way during the flush, so only the dataplane is left to notice it.
			_, err = n.Dataplane.Program(t.Context(), l.Snapshot.ForNode(n.Node))
			must(t, err)
			time.Sleep(time.Second)
			n.Apply(l.Snapshot)
			time.Sleep(announce.ConvergencePeriod)
		}
		held.End(name, "")
	}
}

func TestTheBlackholeRoutesGoWithTheLastPort(t *testing.T) {
	l := newLAN(t, 2)
	n := l.Nodes[0]
	const list = "ip -4 rule; ip -6 rule; ip -4 route show table all type blackhole; ip -6 route show table all type blackhole"
	before := netnstest.Shell(t, n.NS, list)

	l.Set(l.web("r r"), nil)
	n.Path.UpdateObstacles()
	if got := netnstest.Shell(t, n.NS, list); strings.Count(got, "blackhole") != 2 || strings.Count(got, "iif eth0") != 2 {
		t.Errorf("with direct server return:\n%s", got)
	}

	n.Restart()
	n.Path.UpdateObstacles()
	if got := netnstest.Shell(t, n.NS, list); got != before {
		t.Errorf("without ports:\n%s\nwant:\n%s", got, before)
	}
}
