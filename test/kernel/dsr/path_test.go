//go:build linux

package dsr

import (
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/test/kit/directreturn"
	"minato/test/kit/netnstest"
)

// check does what the agents do every few seconds: they check their paths, and hear the results in the heartbeats.
func (l *lan) check(s *model.Service) {
	for _, n := range l.Nodes {
		n.Path.UpdateObstacles()
		l.changePeer(n, func(p *model.Peer) { p.SupportsDSR = n.Joined })
	}
	l.Set(s, nil)
}

func TestAFirewallThatDropsUntrackedPacketsIsReported(t *testing.T) {
	const strict = `for t in %[1]s ip6%[2]s; do
		$t -P OUTPUT DROP; $t -A OUTPUT -m conntrack --ctstate NEW,ESTABLISHED,RELATED -j ACCEPT; done
		ip6%[2]s -A OUTPUT -p icmpv6 -j ACCEPT`
	for _, iptables := range []string{"iptables-nft", "iptables-legacy"} {
		t.Run(iptables, func(t *testing.T) {
			l := newLAN(t, 3)
			l.Set(l.web("r r r"), nil)
			l.check(l.web("r r r"))
			l.expectPods("node1-0 node2-0 node3-0")

			for _, n := range l.Nodes {
				netnstest.Shellf(t, n.NS, strict, iptables, strings.TrimPrefix(iptables, "ip"))
			}
			l.check(l.web("r r r"))
			for _, c := range l.Clients {
				expectPods(t, c, l.Announcer(c.To.Addr()).Name+"-0")
			}
			events := strings.Join(l.Announcer(directreturn.Addrs[0].Addr()).Events, "\n")
			if !strings.Contains(events, "its firewall drops untracked packets in the chain OUTPUT") {
				t.Fatalf("Events: %q", events)
			}

			for range directreturn.Addrs { // the advice is for one IP family at a time
				for _, n := range l.Nodes {
					command := strings.Split(n.Path.Obstacles().AllPorts, "`")[1]
					netnstest.Shell(t, n.NS, strings.Replace(command, "tables", strings.TrimPrefix(iptables, "ip"), 1))
				}
				l.check(l.web("r r r"))
			}
			l.expectPods("node1-0 node2-0 node3-0")

			l.Edit(func(e *model.Editor) { e.DeleteService(l.web("").Name) })
			for _, n := range l.Nodes {
				n.Apply(l.Snapshot)
				if n.Path.UpdateObstacles() || strings.Contains(netnstest.Shellf(t, n.NS, "nft list tables"), "minato-pass") {
					t.Errorf("%s still checks its path", n.Name)
				}
			}
		})
	}
}

func TestAFirewallForOnePortLeavesTheOthersAlone(t *testing.T) {
	l := newLAN(t, 2)
	mail := atPort(l.Clients[0], 25)
	for _, n := range l.Nodes {
		netnstest.Shellf(t, n.NS, "iptables -A OUTPUT -p tcp --dport 25 -j DROP")
	}
	l.Set(l.Service("mail", "r r", mail.To), nil)
	l.Set(l.web("r r"), nil)
	l.check(l.web("r r"))

	announcer := l.Announcer(mail.To.Addr())
	l.expectPods("node1-0 node2-0")
	expectPods(t, mail, announcer.Name+"-0")
	if events := fmt.Sprint(announcer.Events); !strings.Contains(events, "those to port 25") {
		t.Errorf("Events: %s", events)
	}
}

func TestARelayBehindSuchAFirewallResetsItsConnections(t *testing.T) {
	l := newLAN(t, 2)
	l.Set(l.plain("r"), nil)
	conn := l.Clients[0].MustDial(t)

	next := l.Nodes[1]
	l.Set(l.plain("t r"), nil)
	l.check(l.plain("t r"))
	expectAlive(t, "without a firewall", []*directreturn.Conn{conn})

	netnstest.Shellf(t, next.NS, `nft 'table ip strict { chain out { type filter hook output priority 0; policy drop;
		ct state new,established,related accept; }; }'`)
	l.check(l.plain("t r"))

	expectReset(t, conn)
	events := fmt.Sprint(next.Events)
	if !strings.Contains(events, "connections end when 172.30.0.200 moves to node node2") {
		t.Errorf("Events: %s", events)
	}
}

// askForTimestamps makes the kernel stamp all packets that it receives, as the socket of chrony does.
func askForTimestamps(t *testing.T, n *directreturn.Node) {
	socket, err := n.NS.ListenPacket(t.Context(), "udp", "127.0.0.1:123")
	must(t, err)
	t.Cleanup(func() { socket.Close() })

	raw, err := socket.(*net.UDPConn).SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1) }))
	must(t, err)
}

// addCable copies the client's frames through this process. A veth would keep the departure time that TCP has given
// them, so that the nodes would not stamp them as they do with those from a network card.
func (l *lan) addCable() {
	var ends [2]*os.File
	for i := range ends {
		tap := &netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Name: fmt.Sprint("cable", i)}, Mode: netlink.TUNTAP_MODE_TAP,
			Flags: netlink.TUNTAP_NO_PI, Queues: 1}
		if err := l.Switch.Do(func() error { return netlink.LinkAdd(tap) }); err != nil {
			l.t.Fatal(err)
		}
		ends[i] = tap.Fds[0]
		l.t.Cleanup(func() { ends[i].Close() })
	}
	netnstest.Shellf(l.t, l.Switch.NS, `ip link add near up type bridge mcast_snooping 0; ip link set %s master near
		ip link set cable0 up master near; ip link set cable1 up master lan`, directreturn.ClientPort)

	for i := range ends {
		go func() { // until its end is closed
			frame := make([]byte, 2000)
			for n, err := ends[i].Read(frame); err == nil; n, err = ends[i].Read(frame) {
				_, _ = ends[1-i].Write(frame[:n]) // a cable may lose frames
			}
		}()
	}
}

func TestPassedPacketsLeaveThroughTheQueueFQ(t *testing.T) {
	const (
		direct = "tc qdisc add dev eth0 root fq"
		// The link of the LAN becomes the port of a link with its name and addresses.
		lower = `addrs=$(ip -br address show eth0 scope global | tr -s ' ' '\n' | grep /)
			mac=$(ip -br link show eth0 | awk '{print $3}')
			ip address flush eth0; ip link set eth0 down; ip link set eth0 name port0
			ip link add eth0 address $mac type %s; ip link set port0 master eth0; ip link set port0 up; ip link set eth0 up
			for a in $addrs; do ip address add $a dev eth0 $([[ $a != *:* ]] || echo nodad); done
			%s`
		belowMQ = `tc qdisc add dev eth0 root handle 1: mq
			for q in $(tc class show dev eth0 | awk '{print $3}'); do tc qdisc add dev eth0 parent $q fq; done`
	)
	l := newLAN(t, 4)
	const hasBoth = "ip link add trial type bond && tc qdisc add dev trial root fq && echo yes || true"
	if !strings.Contains(netnstest.Shellf(t, l.Switch.NS, hasBoth), "yes") {
		t.Skip("this kernel has no bonds, or no queue fq")
	}

	l.addCable()
	for i, setup := range []string{
		direct,
		fmt.Sprintf(lower, "bridge mcast_snooping 0", "tc qdisc add dev port0 root fq"),
		fmt.Sprintf(lower, "bond mode active-backup", "tc qdisc add dev port0 root fq"),
		fmt.Sprintf(lower, "bond mode active-backup", belowMQ),
	} {
		netnstest.Shell(t, l.Nodes[i].NS, setup)
		netnstest.WaitForIPv6Addrs(t, l.Nodes[i].NS)
		askForTimestamps(t, l.Nodes[i])
	}

	l.Set(l.plain("r"), nil)
	conns := []*directreturn.Conn{l.Clients[0].MustDial(t), l.Clients[1].MustDial(t)}
	l.Set(l.web("t r r r"), nil)
	for range 30 {
		conn, err := l.Clients[0].Dial(time.Second)
		if err != nil {
			break
		}
		conn.Close()
	}
	if queue := netnstest.Shellf(t, l.Announcer(directreturn.Addrs[0].Addr()).NS, "tc -s qdisc"); !strings.Contains(queue, "horizon_drops") {
		t.Fatalf("fq drops no packet before the nodes have checked their paths, so this test proves nothing:\n%s", queue)
	}

	l.check(l.web("t r r r"))
	for _, n := range l.Nodes {
		if obstacle := n.Path.Obstacles().AllPorts; obstacle != "" {
			t.Fatal(n.Name, ": ", obstacle)
		}
	}
	l.expectPods("node2-0 node3-0 node4-0")
	expectAlive(t, "direct server return", conns)

	for _, pods := range []string{"t r", "t t r", "t t t r", "r t t t"} {
		l.Set(l.plain(pods), nil)
		conns = append(conns, l.Clients[0].MustDial(t), l.Clients[1].MustDial(t))
		expectAlive(t, "the relay", conns)
	}
	for _, n := range l.Nodes {
		if rules := netnstest.Shellf(t, n.NS, "nft list table netdev minato-pass"); !strings.Contains(rules, `fwd to "eth0"`) {
			t.Errorf("%s has %s", n.Name, rules)
		}
	}
}
