//go:build linux

package dataplane_test

import (
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/dataplane/conntrack"
	"minato/internal/dataplane/nftables/kernel"
	"minato/internal/model"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// startAgent replaces the data path by that of an agent with these limits.
func (w *world) startAgent(l conntrack.Limits) {
	w.t.Helper()
	l.MaxPerCore = new(0) // the size belongs to the whole machine
	dp, err := kernel.Open(kernel.Config{Netns: w.node, NodePortsOnAllAddrs: true, ConntrackLimits: &l})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { dp.Close() })
	w.dp, w.self.KubeProxy = dp, &model.KubeProxySettings{}
}

// An agent may not know kube-proxy's settings yet when it opens the data path, and --cleanup runs beside kube-proxy.
func TestConntrackKeepsItsSettingsUntilServicesAreProgrammed(t *testing.T) {
	const setting = "net.netfilter.nf_conntrack_tcp_timeout_established"
	w := newWorld(t)
	expect := func(when, want string) {
		t.Helper()
		if got := strings.TrimSpace(netnstest.Run(t, w.node, "sysctl", "-n", setting)); got != want {
			t.Errorf("%s, the timeout is %s, want %s", when, got, want)
		}
	}
	netnstest.Shell(w.t, w.node, "sysctl -w "+setting+"=7200")
	if err := w.open().Remove(t.Context()); err != nil {
		t.Fatal(err)
	}
	expect("after a cleanup", "7200")
	w.startAgent(conntrack.Limits{})
	expect("before the first snapshot", "7200")
	w.apply()
	expect("after it", "86400")
}

// With asymmetric routes, a node sees the answer to a SYN that has taken another way (kubernetes/kubernetes#117924).
func TestLiberalConntrackLetsInvalidSegmentsPass(t *testing.T) {
	for _, c := range []struct {
		flag   bool
		sysctl int
		passes bool
	}{{false, 0, false}, {true, 0, true}, {false, 1, true}} {
		w := newWorld(t)
		server := w.pod(2)
		netnstest.Shell(w.t, w.node, fmt.Sprint("sysctl -w net.netfilter.nf_conntrack_tcp_be_liberal=", c.sysctl))
		w.startAgent(conntrack.Limits{BeLiberal: &c.flag})
		w.apply()
		seen, err := w.outside.ListenPacket(t.Context(), "ip4:tcp", outsideAddr)
		if err != nil {
			t.Fatal(err)
		}
		defer seen.Close()
		raw, err := server.ListenPacket(t.Context(), "ip4:tcp", "10.244.1.2")
		if err != nil {
			t.Fatal(err)
		}
		defer raw.Close()
		const syn, synAck = 0x02, 0x12
		from, to := netip.MustParseAddrPort("10.244.1.2:8080"), netip.MustParseAddrPort(outsideAddr+":9")
		buf, passes := make([]byte, 1500), false
		_ = seen.SetReadDeadline(time.Now().Add(poll.Timeout))
		send := func(flags byte) {
			if _, err := raw.WriteTo(segment(from, to, 1, flags), &net.IPAddr{IP: to.Addr().AsSlice()}); err != nil {
				t.Fatal(err)
			}
		}
		send(synAck)
		for send(syn); buf[13] != syn || c.passes && !passes; passes = passes || buf[13] == synAck { // the SYN always passes
			if _, _, err := seen.ReadFrom(buf); err != nil {
				break
			}
		}
		if passes != c.passes || !passes && buf[13] != syn {
			t.Errorf("%+v: the segment passes: %t", c, passes)
		}
	}
}

// nft cannot print all rules, but other programs must still get the ruleset from it.
func TestNftListsTheRuleset(t *testing.T) {
	w := newWorld(t)
	w.startAgent(conntrack.Limits{})
	w.apply(w.service("web", 1, nil, "10.244.1.2"),
		w.service("sticky", 2, sticky(time.Hour), "10.244.1.2"))
	out := netnstest.Run(t, w.node, "sh", "-c", "nft --json list ruleset 2>/dev/null")
	if !json.Valid([]byte(out)) || !strings.Contains(out, "10.244.1.2") {
		t.Errorf("nft prints:\n%s", out)
	}
	if out, err := netnstest.TryRun(w.node, "sh", "-c",
		"{ echo flush ruleset; nft list ruleset; } | nft -f -"); err == nil {
		t.Errorf("the incomplete rules can be loaded again, and the agent would take them for its own:\n%s", out)
	}
}
