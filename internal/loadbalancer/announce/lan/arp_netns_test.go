//go:build linux

package lan

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

// patience is how long anything may take on a busy machine.
const patience = time.Minute

// link is a node and another machine, linked.
type link struct {
	node, client netns.NS
	nodeMAC      MAC
}

// newLAN makes the node as package nodes makes it: it answers for its own addresses alone.
func newLAN(t *testing.T) link {
	t.Helper()
	l := link{node: netnstest.NewNamespace(t, "node"), client: netnstest.NewNamespace(t, "client")}
	netnstest.AddVethPair(t, l.node, "eth0", "192.0.2.11/24", l.client, "lan0", "192.0.2.1/24")
	netnstest.Run(t, l.node, "sysctl", "net.ipv4.conf.eth0.arp_ignore=1")
	hw, err := net.ParseMAC(strings.TrimSpace(linkAddress(t, l.node, "eth0")))
	if err != nil {
		t.Fatal(err)
	}
	l.nodeMAC = MAC(hw)
	return l
}

func mustLink(t *testing.T, ns netns.NS, addr netip.Addr) Link {
	t.Helper()
	l, err := findLinkByAddr(ns, addr)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func linkAddress(t *testing.T, ns netns.NS, link string) string {
	t.Helper()
	fields := strings.Fields(netnstest.Run(t, ns, "ip", "-oneline", "link", "show", link))
	for i, f := range fields {
		if f == "link/ether" {
			return fields[i+1]
		}
	}
	t.Fatalf("link %s has no address: %v", link, fields)
	return ""
}

// speak runs a Speaker on the node until the test ends.
func (l link) speak(t *testing.T) *Speaker {
	t.Helper()
	return l.speakWith(t, nil)
}

func (l link) speakWith(t *testing.T, conflict func([]model.ServiceName, string)) *Speaker {
	t.Helper()
	s := New(Config{Node: "node1", Netns: l.node, Addr: netip.MustParseAddr("192.0.2.11"), Log: Log(t),
		OnConflict: conflict})
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("Run ended with %v", err)
			}
		case <-time.After(patience):
			t.Error("Run did not end")
		}
	})
	return s
}

// ask sends requests until one is answered, and returns who answered; ok is false when Nobody did in time. It
// hears replies to itself only, so gratuitous ones do not count.
func (l link) ask(t *testing.T, a netip.Addr, within time.Duration) (from MAC, ok bool) {
	t.Helper()
	listener := l.listen(t)
	asker, err := openSocket(l.client, mustLink(t, l.client, client), unix.ETH_P_ARP, arpFilter)
	if err != nil {
		t.Fatal(err)
	}
	defer asker.Close()
	for deadline := time.Now().Add(within); time.Now().Before(deadline); {
		if err := asker.Send(Broadcast,
			arpPacket{op: arpRequest, senderMAC: asker.MAC, senderIP: client, targetIP: a}.marshal()); err != nil {
			t.Fatal(err)
		}
		for {
			p, ok := listener.next(t, 50*time.Millisecond)
			if !ok {
				break
			}
			if p.op == arpReply && p.targetMAC == asker.MAC && p.senderIP == a {
				return p.senderMAC, true
			}
		}
	}
	return MAC{}, false
}

// listener hears all ARP at the client, replies too.
type listener struct{ socket *socket }

func (l link) listen(t *testing.T) listener {
	t.Helper()
	s, err := openSocket(l.client, mustLink(t, l.client, client), unix.ETH_P_ARP,
		[]bpf.Instruction{bpf.RetConstant{Val: 64}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return listener{s}
}

// next is the next packet; ok is false when none came in time.
func (l listener) next(t *testing.T, within time.Duration) (p arpPacket, ok bool) {
	t.Helper()
	if err := l.socket.SetReadDeadline(time.Now().Add(within)); err != nil {
		t.Fatal(err)
	}
	for {
		var buf [64]byte
		n, err := l.socket.Receive(buf[:])
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return arpPacket{}, false
		}
		if err != nil {
			t.Fatal(err)
		}
		if p, ok := parseARP(buf[:n]); ok {
			return p, true
		}
	}
}

func TestWhoHasIsAnsweredWithTheLinksAddress(t *testing.T) {
	l := newLAN(t)
	s := l.speak(t)
	Apply(t, s, World(vip, "web"), Nobody)
	from, ok := l.ask(t, vip, patience)
	if !ok || from != l.nodeMAC {
		t.Errorf("answered: %t, by %x, want %x", ok, from, l.nodeMAC)
	}
}

func TestTheKernelOfAClientLearnsTheAddress(t *testing.T) {
	l := newLAN(t)
	s := l.speak(t)
	Apply(t, s, World(vip, "web"), Nobody)
	for deadline := time.Now().Add(patience); ; {
		// Nothing listens there, but a packet makes the kernel ask.
		if c, err := l.client.DialContext(t.Context(), "udp", vip.String()+":9"); err == nil {
			c.Write([]byte("x"))
			c.Close()
		}
		known := netnstest.Run(t, l.client, "ip", "neigh", "show", vip.String())
		if strings.Contains(known, net.HardwareAddr(l.nodeMAC[:]).String()) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the client knows %q", known)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func TestAnAnswerComesOnceAndNotAlsoFromTheKernel(t *testing.T) {
	l := newLAN(t)
	s := l.speak(t)
	Apply(t, s, World(vip, "web"), Nobody)
	l.ask(t, vip, patience)
	listener := l.listen(t)
	asker, err := openSocket(l.client, mustLink(t, l.client, client), unix.ETH_P_ARP, arpFilter)
	if err != nil {
		t.Fatal(err)
	}
	defer asker.Close()
	from := client.Next() // ask may have repeated its request, and answers to those may still come
	if err := asker.Send(Broadcast,
		arpPacket{op: arpRequest, senderMAC: asker.MAC, senderIP: from, targetIP: vip}.marshal()); err != nil {
		t.Fatal(err)
	}
	answers := 0
	for within := patience; ; {
		p, ok := listener.next(t, within)
		if !ok {
			break
		}
		if p.op == arpReply && p.targetMAC == asker.MAC && p.targetIP == from {
			answers++
			within = 200 * time.Millisecond // for a second one
		}
	}
	if answers != 1 {
		t.Errorf("%d answers to one request", answers)
	}
}

func TestGratuitousAnnouncementsAreSeenInBothForms(t *testing.T) {
	l := newLAN(t)
	listener := l.listen(t)
	s := l.speak(t)
	Apply(t, s, World(vip, "web"), Nobody)
	var seen [3]bool
	for !seen[arpRequest] || !seen[arpReply] {
		p, ok := listener.next(t, patience)
		if !ok {
			t.Fatalf("seen requests %t, replies %t", seen[arpRequest], seen[arpReply])
		}
		if p.senderIP == vip && p.targetIP == vip && p.senderMAC == l.nodeMAC && p.op <= arpReply {
			seen[p.op] = true
		}
	}
}

func TestWithdrawnIsNotAnswered(t *testing.T) {
	l := newLAN(t)
	s := l.speak(t)
	Apply(t, s, World(vip, "web"), Nobody)
	if _, ok := l.ask(t, vip, patience); !ok {
		t.Fatal("not answered while it was announced")
	}
	if err := s.Withdraw(t.Context(), World(vip)); err != nil {
		t.Fatal(err)
	}
	if from, ok := l.ask(t, vip, 300*time.Millisecond); ok {
		t.Errorf("still answered by %x", from)
	}
}

func TestTheNodesOwnAddressIsTheKernels(t *testing.T) {
	l := newLAN(t)
	s := l.speak(t)
	Apply(t, s, World(vip, "web"), Nobody)
	if from, ok := l.ask(t, netip.MustParseAddr("192.0.2.11"), patience); !ok || from != l.nodeMAC {
		t.Errorf("answered: %t, by %x", ok, from)
	}
	if from, ok := l.ask(t, vip.Next(), 300*time.Millisecond); ok {
		t.Errorf("an address that Nobody has is answered by %x", from)
	}
}

func TestALinkThatComesLaterIsFound(t *testing.T) {
	l := newLAN(t)
	netnstest.Run(t, l.node, "ip", "link", "set", "eth0", "down")
	s := l.speak(t)
	if err := s.Withdraw(t.Context(), World(vip, "web")); err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(patience); !errors.Is(s.Publish(t.Context(), World(vip, "web"), Nobody),
		ErrNoLink); {
		if time.Now().After(deadline) {
			t.Fatal("nothing says that the link is not there")
		}
		time.Sleep(time.Millisecond)
	}
	netnstest.Run(t, l.node, "ip", "link", "set", "eth0", "up")
	if from, ok := l.ask(t, vip, patience); !ok || from != l.nodeMAC {
		t.Errorf("answered: %t, by %x", ok, from)
	}
}

func TestOnlyARPToThisLinkWakesTheSpeaker(t *testing.T) {
	l := newLAN(t)
	hears, err := openSocket(l.node, mustLink(t, l.node, netip.MustParseAddr("192.0.2.11")), unix.ETH_P_ARP, arpFilter)
	if err != nil {
		t.Fatal(err)
	}
	defer hears.Close()
	asker, err := openSocket(l.client, mustLink(t, l.client, client), unix.ETH_P_ARP, arpFilter)
	if err != nil {
		t.Fatal(err)
	}
	defer asker.Close()
	notForUs := MAC{2, 0, 0, 0, 0, 0x77}
	last := arpPacket{op: arpRequest, senderMAC: asker.MAC, senderIP: client, targetIP: vip}
	for _, x := range []struct {
		to MAC
		p  arpPacket
	}{
		{notForUs, arpPacket{op: arpReply, senderMAC: asker.MAC, senderIP: client, targetMAC: Broadcast, targetIP: client}},
		{notForUs, arpPacket{op: arpRequest, senderMAC: asker.MAC, senderIP: client, targetIP: vip.Next()}},
		{Broadcast, last},
	} {
		if err := asker.Send(x.to, x.p.marshal()); err != nil {
			t.Fatal(err)
		}
	}
	if err := hears.Send(Broadcast, whoHas(vip).marshal()); err != nil { // its own is not heard either
		t.Fatal(err)
	}
	if err := hears.SetReadDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	var buf [64]byte
	n, err := hears.Receive(buf[:])
	if err != nil || !bytes.Equal(buf[:n], last.marshal()) {
		t.Errorf("heard %v (%v), want only %v", buf[:n], err, last.marshal())
	}
	if err := hears.SetReadDeadline(time.Now().Add(100 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	if n, err := hears.Receive(buf[:]); err == nil {
		t.Errorf("also heard %v", buf[:n])
	}
}

func TestAMachineWithTheSameAddressIsFoundAndToldOf(t *testing.T) {
	l := newLAN(t)
	netnstest.Run(t, l.client, "ip", "address", "add", vip.String()+"/24", "dev", "lan0")
	want := "another machine on the LAN, " + linkAddress(t, l.client, "lan0") + ", uses " + vip.String() + " too"
	told := make(chan string, 1)
	s := l.speakWith(t, func(services []model.ServiceName, text string) { told <- fmt.Sprint(services) + text })
	Apply(t, s, World(vip, "web"), Nobody)
	select {
	case got := <-told:
		if !strings.HasPrefix(got, "[default/web]"+want) {
			t.Errorf("told %q, want %q", got, want)
		}
	case <-time.After(patience):
		t.Fatal("told nothing")
	}
	if got := s.Problem(); !strings.HasPrefix(got, want) {
		t.Errorf("the problem is %q, want %q", got, want)
	}
}
