//go:build linux

package lan

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/test/kit/netnstest"
)

// link is a node and another machine, linked.
type link6 struct {
	node, client netns.NS
	mac          string // of the node
}

func newLink6(t *testing.T) link6 {
	t.Helper()
	l := link6{node: netnstest.NewNamespace(t, "node"), client: netnstest.NewNamespace(t, "client"),
		mac: "02:00:00:00:00:0b"}
	netnstest.AddVethPair(t, l.node, "eth0", "2001:db8::11/64", l.client, "lan0", "2001:db8::1/64")
	netnstest.Run(t, l.node, "ip", "link", "set", "eth0", "address", l.mac)
	return l
}

// speak runs a Speaker on the node until the test ends.
func (l link6) speak(t *testing.T) *Speaker {
	t.Helper()
	return l.speakWith(t, nil)
}

func (l link6) speakWith(t *testing.T, conflict func([]model.ServiceName, string)) *Speaker {
	t.Helper()
	s := New(Config{Node: "node1", Netns: l.node, Addr: node6, Log: Log(t), OnConflict: conflict})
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

// known waits until the client's kernel has an answer for who has the address, and returns it.
func (l link6) known(t *testing.T, a netip.Addr, within time.Duration) string {
	t.Helper()
	for deadline := time.Now().Add(within); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		// Nothing listens there, but a packet makes the kernel ask.
		if c, err := l.client.DialContext(t.Context(), "udp", net.JoinHostPort(a.String(), "9")); err == nil {
			_, _ = c.Write([]byte("x"))
			c.Close()
		}
		fields := strings.Fields(netnstest.Run(t, l.client, "ip", "neigh", "show", a.String()))
		for i, f := range fields {
			if f == "lladdr" {
				return fields[i+1]
			}
		}
	}
	return ""
}

func TestTheKernelOfAClientLearnsTheAddressOverIPv6(t *testing.T) {
	l := newLink6(t)
	s := l.speak(t)
	Apply(t, s, World(vip6, "web"), Nobody)
	if got := l.known(t, vip6, patience); got != l.mac {
		t.Errorf("the client knows %q, want %s", got, l.mac)
	}
}

// The kernel lets a socket join no more than some thousand multicast groups.
func TestANodeAnnouncesThousandsOfAddresses(t *testing.T) {
	l := newLink6(t)
	link, err := Open(l.node, node6)
	if err != nil {
		t.Fatal(err)
	}
	defer link.Close()
	a := vip6
	for i := range 3000 {
		if err := link.Announce(a); err != nil {
			t.Fatalf("after %d addresses: %v", i, err)
		}
		a = a.Next()
	}
}

// A client asks for what it knows by unicast, and forgets what nobody confirms (RFC 4861, 7.3.3).
func TestAClientThatAsksAgainIsAnswered(t *testing.T) {
	l := newLink6(t)
	s := l.speak(t)
	Apply(t, s, World(vip6, "web"), Nobody)
	l.known(t, vip6, patience)
	netnstest.Run(t, l.client, "ip", "neigh", "replace", vip6.String(), "lladdr", l.mac, "dev", "lan0", "nud", "probe")
	for deadline := time.Now().Add(patience); ; time.Sleep(10 * time.Millisecond) {
		state := netnstest.Run(t, l.client, "ip", "neigh", "show", vip6.String())
		if strings.Contains(state, "REACHABLE") {
			return
		}
		if strings.Contains(state, "FAILED") || time.Now().After(deadline) {
			t.Fatalf("the client knows %q", state)
		}
	}
}

func TestAnAddressThatMovedIsToldToWhoKnowsIt(t *testing.T) {
	l := newLink6(t)
	l.known(t, vip6, 100*time.Millisecond)
	netnstest.Run(t, l.client, "ip", "neigh", "replace", vip6.String(), "lladdr", "02:00:00:00:00:77", "dev", "lan0",
		"nud", "stale")
	s := l.speak(t)
	Apply(t, s, World(vip6, "web"), Nobody)
	for deadline := time.Now().Add(patience); ; time.Sleep(10 * time.Millisecond) {
		state := netnstest.Run(t, l.client, "ip", "neigh", "show", vip6.String())
		if strings.Contains(state, l.mac) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the client knows %q", state)
		}
	}
}

func TestWithdrawnIsNotAnsweredOverIPv6(t *testing.T) {
	l := newLink6(t)
	s := l.speak(t)
	Apply(t, s, World(vip6, "web"), Nobody)
	l.known(t, vip6, patience)
	if err := s.Withdraw(t.Context(), World(vip6)); err != nil {
		t.Fatal(err)
	}
	netnstest.Run(t, l.client, "ip", "neigh", "flush", "dev", "lan0")
	if got := l.known(t, vip6, 300*time.Millisecond); got != "" {
		t.Errorf("still answered, by %s", got)
	}
}

func TestTheNodesOwnAddressIsTheKernelsOverIPv6(t *testing.T) {
	l := newLink6(t)
	s := l.speak(t)
	Apply(t, s, World(vip6, "web"), Nobody)
	if got := l.known(t, node6, patience); got != l.mac {
		t.Errorf("the client knows %q, want %s", got, l.mac)
	}
	if got := l.known(t, vip6.Next(), 300*time.Millisecond); got != "" {
		t.Errorf("an address that nobody has is answered by %s", got)
	}
}

func TestAMachineWithTheSameAddressIsFoundAndToldOfOverIPv6(t *testing.T) {
	l := newLink6(t)
	netnstest.Run(t, l.client, "ip", "address", "add", vip6.String()+"/64", "dev", "lan0", "nodad")
	told := make(chan string, 1)
	s := l.speakWith(t, func(_ []model.ServiceName, text string) { told <- text })
	Apply(t, s, World(vip6, "web"), Nobody)
	select {
	case got := <-told:
		if !strings.Contains(got, vip6.String()) {
			t.Errorf("told %q", got)
		}
	case <-time.After(patience):
		t.Fatal("told nothing")
	}
}
