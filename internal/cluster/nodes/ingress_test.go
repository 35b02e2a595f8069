//go:build linux

package nodes

import (
	"net/netip"
	"strings"
	"testing"

	"minato/test/kit/netnstest"
)

func TestABlockedIngressPortIsNamedWithItsCure(t *testing.T) {
	const (
		door = "chain door { type filter hook input priority 0; policy drop; iif lo accept; ct status dnat accept; " +
			"ct state established accept; ip saddr 10.244.0.0/16 accept; "
		own    = "nft 'table inet mine { " + door + "}; }'"
		closed = "iptables -P INPUT DROP; iptables -A INPUT -i lo -j ACCEPT; "
		ufw    = closed + "iptables -N ufw-user-input; iptables -A INPUT -j ufw-user-input; " +
			"iptables -A ufw-user-input -j ACCEPT -p tcp "
	)
	for what, tt := range map[string]struct {
		rules, cure      string
		balanced, broken bool
	}{
		"nftables":             {own, "nft insert rule inet mine door tcp dport 80 accept; ", false, true},
		"with a load balancer": {own, "nft insert", true, false},
		"iptables":             {closed, "iptables -t filter -I INPUT -p tcp --dport 80 -j ACCEPT; ", false, true},
		"ufw":                  {ufw + "--dport 22", "ufw allow 80/tcp; ufw allow 443/tcp", false, true},
		"ufw, one port":        {ufw + "-m multiport --dports 22,70:90", "ufw allow 443/tcp", false, false},
		"firewalld": {"nft 'table inet firewalld { chain filter_IN_home_allow { }; " + door +
			"jump filter_IN_home_allow; }; }'",
			"firewall-cmd --permanent --zone=home --add-port=80/tcp --add-port=443/tcp; firewall-cmd --reload", false, true},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			w := netnstest.New(t)
			n := up(t, hostConfig(t, w))
			netnstest.Run(t, w.Host, "sh", "-ec", tt.rules)
			if n.Reconcile(t.Context()); len(n.HostProblems()) > 0 {
				t.Fatalf("without an Ingress: %+v", n.HostProblems())
			}
			n.WatchIngress(func() IngressExposure { return IngressExposure{[2]uint16{80, 443}, tt.balanced} })
			n.reconcile(t.Context(), intervalElapsed)
			found := n.HostProblems()
			if len(found) != 1 || found[0].IsError != tt.broken || !strings.Contains(found[0].Text, "run: "+tt.cure) {
				t.Fatalf("got %+v", found)
			}
			if tt.rules != own && tt.rules != closed {
				return // the firewall is imitated
			}
			_, cure, _ := strings.Cut(found[0].Text, "run: ")
			netnstest.Run(t, w.Host, "sh", "-ec", cure)
			s := netnstest.ServeTCP(t, w.Host, "proxy", netnstest.HostAddr+":443")
			netnstest.MustEcho(t, w.Internet, "tcp", s.Addr.String())
			if n.Reconcile(t.Context()); len(n.HostProblems()) > 0 {
				t.Errorf("after the cure: %+v", n.HostProblems())
			}
		})
	}
}

func TestTheCureForFirewalldHasBothFamilies(t *testing.T) {
	p := netip.MustParsePrefix
	c := Config{Name: "minato", LANAccess: true, Families: []Family{{NodeCIDR: p("10.1.0.0/24"), PodCIDR: p("10.2.0.0/16")},
		{NodeCIDR: p("fd01::/64"), PodCIDR: p("fd02::/56")}}}
	for host, want := range map[bool]string{
		true:  "--permanent --zone=trusted --add-source=10.2.0.0/16 --add-source=fd02::/56; firewall-cmd --reload",
		false: "address=10.1.0.0/24 accept' --add-rich-rule='rule family=ipv6 destination address=fd01::/64 accept'",
	} {
		if c.Nodes = []Node{{IsHost: host}}; !strings.Contains(firewalldOpenCommands(c), want) {
			t.Errorf("got %s, want %s", firewalldOpenCommands(c), want)
		}
	}
}
