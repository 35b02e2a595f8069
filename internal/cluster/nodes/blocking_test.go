//go:build linux

package nodes

import (
	"net/netip"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

// zones has the structure of firewalld's table.
const zones = `nft 'table inet firewalld {
	chain allow { oifname "eth7" accept; }
	chain public { jump allow; reject with icmpx admin-prohibited; }
	chain zones { iifname vmap { "eth7" : goto trusted, "wan0" : goto public }
		ip saddr 10.9.0.0/16 goto trusted
		goto public; }
	chain trusted { accept; }
	chain filter_FORWARD { type filter hook forward priority 10; ct state { established, related } accept
		ct status dnat accept; iif lo accept; ct state invalid drop; jump zones; reject; }
}'`

func wall(rules string) string {
	return "nft 'table inet mine { chain wall { type filter hook forward priority 0; " + rules + "; }; }'"
}

// The kernel is the judge: there is a finding exactly if a pod does not get out.
func TestFirewallsAreNamedIfTheyDrop(t *testing.T) {
	const answers = "policy drop; ct state established accept; "
	trusted := strings.Replace(zones, "10.9.0.0/16", "10.244.0.0/16 goto trusted; ip saddr 172.30.0.0/24", 1)
	for what, tt := range map[string]struct{ change, named string }{
		"a first rule": {"iptables -I FORWARD -j DROP", "rule 1 of the chain FORWARD of the nftables table ip filter"},
		"a rule for the link": {"iptables -I FORWARD -o wan0 -m conntrack --ctstate NEW -j REJECT",
			"rule 1 of the chain FORWARD"},
		"a last rule":         {"iptables -A FORWARD -j REJECT", ""},
		"a rule for a port":   {"iptables -I FORWARD -p tcp --dport 25 -j DROP", ""},
		"a rule for others":   {"iptables -I FORWARD -s 192.168.0.0/16 -j DROP", ""},
		"mangle":              {"iptables -t mangle -P FORWARD DROP", "the policy of the chain FORWARD"},
		"firewalld":           {zones, "firewall-cmd --permanent --zone=trusted"},
		"firewalld, trusted":  {trusted, ""},
		"no answers":          {wall("policy drop; oifname wan0 accept"), "chain wall"},
		"a set of links":      {wall(answers + `oifname { wan0, eth7 } accept; oifname "pod*" accept`), ""},
		"a set of others":     {wall(answers + "oifname { eth6, eth7 } accept"), "chain wall"},
		"an inverted set":     {wall(answers + "iifname != { eth6, eth7 } accept"), ""},
		"a rate":              {wall(answers + "limit rate 1000/second accept"), ""},
		"a dormant table":     {wall("policy drop") + "; nft 'add table inet mine { flags dormant; }'", ""},
		"legacy, policy":      {"iptables-legacy -P FORWARD DROP; iptables-legacy -P INPUT DROP", ""},
		"legacy, a last rule": {"iptables-legacy -A FORWARD -j DROP", ""},
		"legacy, first rule":  {"iptables-legacy -I FORWARD -j DROP", "`-A FORWARD -j DROP` of iptables-legacy"},
	} {
		for _, onHost := range []bool{false, true} {
			t.Run(what+map[bool]string{true: " on the host"}[onHost], func(t *testing.T) {
				t.Parallel()
				w := netnstest.New(t)
				netnstest.Run(t, w.Host, "sh", "-ec", "iptables -P FORWARD DROP; iptables-legacy -S")
				c := config(t, w, 1)
				if onHost {
					c = hostConfig(t, w)
				}
				n := up(t, c)
				p, s := attach(t, n, "node1"), netnstest.ServeTCP(t, w.Internet, "s", netnstest.RemoteAddr+":0")
				look := func(change string) []HostProblem {
					netnstest.Run(t, w.Host, "sh", "-ec", change)
					n.reconciler.lastLegacyCheck = legacyIPTablesCheck{}
					n.reconcile(t.Context(), allChanged)
					return n.HostProblems()
				}
				found := look(tt.change)
				if tt.named != "" {
					if _, err := netnstest.EchoWithShortTimeout(p.NS, "tcp", s.Addr.String()); err == nil {
						t.Error("the pod gets out")
					}
					if len(found) != 1 || !found[0].IsError || found[0].BlockedPaths&PodsToOutside == 0 ||
						!strings.Contains(found[0].Text, tt.named) {
						t.Fatalf("got %+v", found)
					}
					_, cure, _ := strings.Cut(found[0].Text, "run: ")
					if strings.HasPrefix(cure, "firewall-cmd") {
						return
					}
					found = look(cure)
				}
				if len(found) > 0 {
					t.Errorf("got %+v", found)
				}
				netnstest.MustEcho(t, p.NS, "tcp", s.Addr.String())
			})
		}
	}
}

func TestAnOfflineLaptopHasNoFindings(t *testing.T) {
	w := netnstest.New(t)
	n := up(t, config(t, w, 1))
	netnstest.Run(t, w.Host, "sh", "-ec", "ip link set wan0 down; "+wall("policy drop"))
	if n.Reconcile(t.Context()); len(n.HostProblems()) > 0 {
		t.Errorf("got %+v", n.HostProblems())
	}
}

func TestLegacyRulesGoWithDelete(t *testing.T) {
	w := netnstest.New(t)
	const list = "iptables-legacy -S; ip6tables-legacy -S"
	before := netnstest.Run(t, w.Host, "sh", "-ec", "for c in iptables-legacy ip6tables-legacy; do "+
		"$c -P FORWARD DROP; $c -P OUTPUT DROP; $c -A OUTPUT -o wan0 -j ACCEPT; $c -A INPUT -i eth7 -j DROP; done; "+list)
	c := dual(t, w, config(t, w, 1))
	up(t, c).Close()
	n := up(t, c)
	p, _ := attach6(t, n, "node1")
	seenBy(t, w.Internet, netip.MustParseAddr(netnstest.RemoteAddr), p.NS)
	seenBy(t, w.Internet, netip.MustParseAddr(farAddr6), p.NS)
	n.Close()
	deleteNow(t, c)
	if after := netnstest.Run(t, w.Host, "sh", "-ec", list); after != before {
		t.Error(netnstest.Diff(before, after))
	}
}

func TestKeepRepairsIPv6(t *testing.T) {
	w := netnstest.New(t)
	c := dual(t, w, config(t, w, 1))
	netnstest.Run(t, w.Host, "ip", "-6", "route", "add", "default", "via", farAddr6)
	n := up(t, c)
	p, _ := attach6(t, n, "node1")
	s := netnstest.ServeTCP(t, w.Internet, "s", "["+farAddr6+"]:0")
	keep(t, n)
	for _, change := range []string{"ip6tables -P FORWARD DROP", "nft flush ruleset", "ip6tables-legacy -P FORWARD DROP",
		"sysctl net.ipv6.conf.all.forwarding=0", "ip -6 address flush scope global dev " + HostLinkName(c.Name),
		"ip link set " + HostLinkName(c.Name) + " down"} {
		netnstest.Run(t, w.Host, "sh", "-ec", change)
		poll.Until(t, "the way out after "+change, func() bool {
			a, err := netnstest.EchoWithShortTimeout(p.NS, "tcp", s.Addr.String())
			return err == nil && a.Peer.String() == hostAddr6
		})
	}
	netnstest.Run(t, w.Host, "nft", "table ip6 six { chain wall { type filter hook forward priority 0; drop; }; }")
	poll.Until(t, "a finding", func() bool {
		f := n.HostProblems()
		return len(f) == 1 && strings.Contains(f[0].Text, "ip6 six")
	})
}

func TestTheDeadLinkOfAHostNodeIsNamed(t *testing.T) {
	w := netnstest.New(t)
	n := up(t, hostConfig(t, w))
	keep(t, n)
	expect := func(text string) {
		t.Helper()
		poll.Until(t, text, func() bool {
			f := n.HostProblems()
			return text == "" && len(f) == 0 || text != "" && len(f) == 1 && f[0].IsError && strings.Contains(f[0].Text, text)
		})
	}
	netnstest.Run(t, w.Internet, "ip", "link", "set", netnstest.InternetLink, "down")
	expect("link wan0 has no carrier")
	netnstest.Run(t, w.Host, "ip", "link", "set", netnstest.HostUplink, "down")
	expect("link wan0 is down")
	netnstest.Run(t, w.Internet, "ip", "link", "set", netnstest.InternetLink, "up")
	netnstest.Run(t, w.Host, "ip", "link", "set", netnstest.HostUplink, "up")
	expect("")
}

func TestTheWayFromAPodOfTheHostToTheAPIIsTried(t *testing.T) {
	t.Parallel()
	w := netnstest.New(t)
	c := hostConfig(t, w)
	first := up(t, c)
	attach(t, first, "node1")
	first.Close()
	n := up(t, c)
	netnstest.ServeTCP(t, w.Host, "api", netnstest.HostAddr+":6443")
	walled := attach(t, n, "node1")
	netnstest.Run(t, walled.NS, "iptables", "-P", "OUTPUT", "DROP")
	try := func() (found []HostProblem) {
		for range probeFailureThreshold {
			n.reconciler.prober.lastProbeAt = n.reconciler.prober.lastProbeAt.Add(-podProbeInterval)
			found, _ = n.probePaths(t.Context())
		}
		return found
	}
	if f := try(); len(f) > 0 || n.reconciler.prober.lastGoodPodNetns.IsHost() {
		t.Fatalf("got %+v from %s", f, n.reconciler.prober.lastGoodPodNetns)
	}
	netnstest.Run(t, w.Host, "iptables", "-t", "raw", "-A", "PREROUTING", "-p", "tcp", "--dport", "6443", "-j", "DROP")
	if f := try(); len(f) != 1 || !f[0].IsError || f[0].BlockedPaths != PodsToHost {
		t.Errorf("got %+v", f)
	}
	n.config.PolicyDenies = func(pod netip.Addr, to netip.AddrPort) bool {
		return c.Families[0].PodCIDR.Contains(pod) && to.String() == netnstest.HostAddr+":6443"
	}
	if f := try(); len(f) > 0 {
		t.Errorf("the host is blamed for what a NetworkPolicy denies: %+v", f)
	}
}

func TestPortsOfAHostNodeAreRestored(t *testing.T) {
	w := netnstest.New(t)
	c := hostConfig(t, w)
	first := up(t, c)
	p := withPorts(t, first, "pod")
	first.Close()
	n := up(t, c)
	table := "ip " + hostPortTableName(c.Name)
	for _, change := range []string{"flush ruleset", "flush table " + table, "flush map " + table + " " + hostPortsSet} {
		netnstest.Run(t, w.Host, "nft", change)
		n.reconcile(t.Context(), intervalElapsed)
		netnstest.MustEcho(t, w.Internet, "tcp", netnstest.HostAddr+":8080")
		netnstest.MustEcho(t, w.Host, "udp", "127.0.0.1:5300")
	}
	before, _ := n.host.nft.Generation()
	n.reconcile(t.Context(), allChanged)
	if after, _ := n.host.nft.Generation(); after != before {
		t.Error("a table that is right was written again")
	}
	netnstest.Run(t, w.Host, "nft", "flush ruleset")
	if err := n.Detach(t.Context(), AttachRequest{ContainerID: p.id}); err != nil {
		t.Fatal(err)
	}
	n.reconcile(t.Context(), intervalElapsed)
	if rules := netnstest.Run(t, w.Host, "nft", "list table "+table); strings.Contains(rules, "8080") {
		t.Errorf("the port of a deleted pod is back:\n%s", rules)
	}
}

func TestChainsBetweenTheHostAndItsPodsAreNamedAndCured(t *testing.T) {
	for what, tt := range map[string]struct{ rules, named string }{
		"output": {"hook output priority 0; policy drop; oif lo accept; ct state established accept", "probes"},
		"loopback": {"hook input priority 0; policy drop; ip daddr 127.0.0.1 accept; ct state established accept; " +
			"ip saddr 10.244.0.0/16 accept", "kubelet"},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			w := netnstest.New(t)
			n := up(t, hostConfig(t, w))
			p := attach(t, n, "node1")
			to := netnstest.ServeTCP(t, p.NS, "pod", p.addr.String()+":0").Addr.String()
			if what == "loopback" {
				to = netnstest.ServeTCP(t, w.Host, "kubelet", netnstest.HostAddr+":10250").Addr.String()
			}
			netnstest.Run(t, w.Host, "nft", "table inet mine { chain wall { type filter "+tt.rules+"; }; }")
			if _, err := netnstest.EchoWithShortTimeout(w.Host, "tcp", to); err == nil {
				t.Error("the way is open")
			}
			n.reconcile(t.Context(), allChanged)
			found := n.HostProblems()
			if len(found) != 1 || !found[0].IsError || !strings.Contains(found[0].Text, tt.named) {
				t.Fatalf("got %+v", found)
			}
			_, cure, _ := strings.Cut(found[0].Text, "run: ")
			netnstest.Run(t, w.Host, "sh", "-ec", cure)
			netnstest.MustEcho(t, w.Host, "tcp", to)
			if n.reconcile(t.Context(), allChanged); len(n.HostProblems()) > 0 {
				t.Errorf("after the cure: %+v", n.HostProblems())
			}
		})
	}
}

func TestLookNamesAChainThatWouldKeepTheNodesFromTheAPI(t *testing.T) {
	w := netnstest.New(t)
	c := config(t, w, 1)
	netnstest.Run(t, w.Host, "sh", "-ec", "iptables -P INPUT DROP; "+
		"nft 'table inet mine { chain door { type filter hook input priority 0; policy drop; }; }'")
	seen, err := Preflight(c)
	if err != nil || len(seen.Notices) != 1 || !strings.Contains(seen.Notices[0].Problem, "chain door") {
		t.Fatalf("got %+v, %v", seen, err)
	}
	netnstest.Run(t, w.Host, "sh", "-ec", seen.Notices[0].Command)
	if seen, err = Preflight(c); err != nil || len(seen.Notices) > 0 {
		t.Errorf("after the cure: %+v, %v", seen, err)
	}
}
