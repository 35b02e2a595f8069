//go:build linux

package firewall_test

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"minato/internal/dataplane/firewall"
	"minato/internal/model"
	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

// others has counters, a rule without a target, a goto, an extension as target, and an empty chain.
const others = `*filter
:INPUT DROP [0:0]
:FORWARD DROP [0:0]
:OUTPUT ACCEPT [0:0]
:cali-FORWARD - [0:0]
:empty - [0:0]
:mine - [0:0]
[5:500] -A INPUT -i eth7
[7:700] -A INPUT -p udp -m udp --dport 9 -g mine
[0:0] -A FORWARD -j cali-FORWARD
[0:0] -A FORWARD -j REJECT
[0:0] -A cali-FORWARD -j empty
[1:100] -A mine -m comment --comment note -j RETURN
COMMIT
`

var programs = []string{"iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy"}

func withPorts(ports ...uint16) *model.Snapshot {
	return model.EmptySnapshot().Edit(func(e *model.Editor) {
		for i, p := range ports {
			e.SetService(&model.Service{Name: model.ServiceName{Name: string(rune('a' + i))}, Proxied: true,
				HealthCheckNodePort: p})
		}
	})
}

// keeper returns a Keeper, and a function that publishes health check node ports.
func keeper(t *testing.T, ns netns.NS) (*firewall.Reconciler, func(...uint16)) {
	conn, err := nfnl.Open(ns)
	if err != nil {
		t.Fatal(err)
	}
	k, err := firewall.New(ns, conn.Commit, slog.New(slog.NewTextHandler(failing{t}, nil)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { k.Close(); conn.Close() })
	return k, func(ports ...uint16) {
		if err := k.Publish(t.Context(), withPorts(ports...), nil); err != nil {
			t.Fatal(err)
		}
	}
}

type failing struct{ t *testing.T }

func (f failing) Write(b []byte) (int, error) { f.t.Errorf("%s", b); return len(b), nil }

var comments = regexp.MustCompile(`(?m)^#.*\n`)

func saved(t *testing.T, ns netns.NS, program string) string {
	return comments.ReplaceAllString(netnstest.Run(t, ns, program+"-save", "-c"), "")
}

// await waits until iptables lists some lines. The Keeper gives way whenever another test has the lock of
// iptables-legacy.
func await(t *testing.T, ns netns.NS, program, chain string, lines ...string) {
	t.Helper()
	for deadline := time.Now().Add(poll.Timeout); ; time.Sleep(50 * time.Millisecond) {
		got, err := netnstest.TryRun(ns, testenv.RequireBinary(t, program), "-w", "-S", chain)
		if _, rules, _ := strings.Cut(got, "\n"); err == nil && strings.TrimSpace(rules) == strings.Join(lines, "\n") {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("%s has in %s:\n%s%v\nwant:\n%s", program, chain, got, err, strings.Join(lines, "\n"))
		}
	}
}

func TestOpeningsComeAndGoWithoutTouchingOtherRules(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	file := filepath.Join(t.TempDir(), "rules")
	if err := os.WriteFile(file, []byte(others), 0o600); err != nil {
		t.Fatal(err)
	}
	before := map[string]string{}
	for _, p := range programs {
		netnstest.Run(t, ns, p+"-restore", "-w", "-c", file)
		before[p] = saved(t, ns, p)
	}
	k, publish := keeper(t, ns)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = k.Run(ctx) })
	defer running.Wait()
	defer stop()

	publish(32001, 32000)
	port := func(n string) string { return "-A MINATO-NODEPORTS -p tcp -m tcp --dport " + n + " -j ACCEPT" }
	forward := func(p string) []string {
		reject := map[bool]string{false: "icmp", true: "icmp6"}[strings.HasPrefix(p, "ip6")] + "-port-unreachable"
		return []string{"-A FORWARD -j cali-FORWARD", "-A FORWARD -j MINATO-FORWARD",
			"-A FORWARD -j REJECT --reject-with " + reject}
	}
	for _, p := range programs {
		await(t, ns, p, "FORWARD", forward(p)...)
		await(t, ns, p, "MINATO-FORWARD", "-A MINATO-FORWARD -m mark --mark 0x4000/0x4000 -j ACCEPT",
			"-A MINATO-FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT")
		await(t, ns, p, "INPUT", "-A INPUT -j MINATO-NODEPORTS", "-A INPUT -i eth7",
			"-A INPUT -p udp -m udp --dport 9 -g mine")
		await(t, ns, p, "MINATO-NODEPORTS", port("32000"), port("32001"))
	}
	publish(32002)
	for _, p := range programs {
		await(t, ns, p, "MINATO-NODEPORTS", port("32002"))
		netnstest.Run(t, ns, p, "-w", "-D", "FORWARD", "-j", "MINATO-FORWARD")
	}
	for _, p := range programs {
		await(t, ns, p, "FORWARD", forward(p)...)
	}

	stop()
	running.Wait()
	if err := firewall.Remove(t.Context(), ns); err != nil {
		t.Fatal(err)
	}
	for _, p := range programs {
		if after := saved(t, ns, p); after != before[p] {
			t.Errorf("%s has changed:\n%s", p, netnstest.Diff(before[p], after))
		}
	}
}

func TestOpeningsThatAreThereAreNotWrittenAgain(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	netnstest.Run(t, ns, "iptables-nft", "-P", "FORWARD", "DROP")
	netnstest.Run(t, ns, "iptables-nft", "-P", "INPUT", "DROP")
	var handles [2]string
	for i := range handles {
		_, publish := keeper(t, ns)
		publish(32000)
		handles[i] = netnstest.Run(t, ns, "nft", "--handle", "list", "ruleset")
	}
	if !strings.Contains(handles[0], "32000") || handles[0] != handles[1] {
		t.Errorf("first:\n%s\nthen:\n%s", handles[0], handles[1])
	}
}

func TestIptablesThatDropsNothingIsLeftAlone(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	netnstest.Run(t, ns, "iptables-legacy", "-w", "-S") // creates the table
	netnstest.Run(t, ns, "iptables-nft", "-P", "FORWARD", "ACCEPT")
	_, publish := keeper(t, ns)
	publish(32000)
	for _, p := range programs {
		if got := saved(t, ns, p); strings.Contains(got, "MINATO") || strings.HasPrefix(p, "ip6") && got != "" {
			t.Errorf("%s has:\n%s", p, got)
		}
	}
}
