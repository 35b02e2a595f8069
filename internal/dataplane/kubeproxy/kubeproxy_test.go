//go:build linux

package kubeproxy

import (
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"minato/internal/sys/netns"
	"minato/internal/sys/nfnl"
	"minato/test/kit/netnstest"
)

// node has the rules of a node. Those of kube-proxy begin with a plus.
const node = `*mangle
:KUBE-IPTABLES-HINT - [0:0]
:KUBE-KUBELET-CANARY - [0:0]
+:KUBE-PROXY-CANARY - [0:0]
COMMIT
*filter
:FORWARD DROP [0:0]
:KUBE-FIREWALL - [0:0]
+:KUBE-FORWARD - [0:0]
:KUBE-POD-FW-A - [0:0]
+:KUBE-SERVICES - [0:0]
+:KUBE-IPVS-FILTER - [0:0]
:ufw-user - [0:0]
+-A INPUT -m comment --comment "kubernetes ipvs access filter" -j KUBE-IPVS-FILTER
-A INPUT -j KUBE-FIREWALL
+-A FORWARD -m comment --comment "kubernetes forwarding rules" -j KUBE-FORWARD
[5:50] -A FORWARD -p udp
+-A FORWARD -m conntrack --ctstate NEW -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
[7:70] -A FORWARD -m comment --comment "kubernetes admins" -j ufw-user
-A KUBE-FIREWALL -m mark --mark 0x8000/0x8000 -j DROP
+-A KUBE-FORWARD -m mark --mark 0x4000/0x4000 -j ACCEPT
+-A KUBE-IPVS-FILTER -m set --match-set PREFIX-IPVS-IPS dst -j REJECT
[9:90] -A ufw-user -p tcp --dport 22 -g KUBE-POD-FW-A
COMMIT
*nat
:CNI-HOSTPORT-DNAT - [0:0]
:KUBE-KUBELET-CANARY - [0:0]
+:KUBE-MARK-MASQ - [0:0]
+:KUBE-POSTROUTING - [0:0]
+:KUBE-SEP-B - [0:0]
+:KUBE-SERVICES - [0:0]
+:KUBE-SVC-A - [0:0]
:flannel - [0:0]
+-A PREROUTING -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
-A PREROUTING -m addrtype --dst-type LOCAL -j CNI-HOSTPORT-DNAT
+-A OUTPUT -m comment --comment "kubernetes service portals" -j KUBE-SERVICES
+-A POSTROUTING -m comment --comment "kubernetes postrouting rules" -j KUBE-POSTROUTING
-A POSTROUTING -j flannel
+-A KUBE-MARK-MASQ -j MARK --set-xmark 0x4000/0x4000
+-A KUBE-POSTROUTING -m mark --mark 0x4000/0x4000 -j MASQUERADE
+-A KUBE-SEP-B -j KUBE-MARK-MASQ
+-A KUBE-SERVICES -p tcp --dport 80 -j KUBE-SVC-A
+-A KUBE-SVC-A -j KUBE-SEP-B
-A flannel -p udp -j MASQUERADE
COMMIT
`

var programs = []string{"iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy"}

func sh(t *testing.T, ns netns.NS, script string) string {
	t.Helper()
	return netnstest.Run(t, ns, "sh", "-ec", script)
}

// fill makes a node with the rules in all kinds of iptables.
func fill(t *testing.T, rules string, withProxy bool) netns.NS {
	ns := netnstest.NewNamespace(t, "node")
	script := "ipset create KUBE-SRC-ROUTER hash:ip; nft add table ip other\n"
	if withProxy { // the link is a bridge, because not all kernels have dummy links
		script += `ipset create KUBE-IPVS-IPS hash:ip; ipset create KUBE-6-IPVS-IPS hash:ip family inet6
			ipset create KUBE-6-LOAD-BALANCER-SOURCE-CID hash:ip family inet6; ip link add kube-ipvs0 type bridge
			nft 'add table ip kube-proxy; add table ip6 kube-proxy'
			nft 'add chain ip kube-proxy nat-output { type nat hook output priority -100; }'` + "\n"
		rules = strings.ReplaceAll(rules, "\n+", "\n")
	}
	rules = regexp.MustCompile(`(?m)^\+.*\n`).ReplaceAllString(rules, "")
	for _, p := range programs {
		prefix := "KUBE"
		if strings.HasPrefix(p, "ip6") {
			prefix = "KUBE-6"
		}
		script += fmt.Sprintf("%s-restore -w -c <<'END'\n%sEND\n", p, strings.ReplaceAll(rules, "PREFIX", prefix))
	}
	sh(t, ns, script)
	return ns
}

func dump(t *testing.T, ns netns.NS) string {
	script := "ipset list -n; nft list tables | sort; ip -br link | cut -d' ' -f1\n"
	for _, p := range programs { // the policies count what the test asks at the loopback
		script += p + `-save -c 2>/dev/null | sed '/^#/d; /^:/s/ \[.*//; /FIREWALL\|POSTROUTING/s/^\[[0-9:]*\]//'` + "\n"
	}
	return sh(t, ns, script)
}

func TestCleanupLeavesOnlyWhatIsNotKubeProxys(t *testing.T) {
	portmap := strings.NewReplacer("+:KUBE-MARK", ":KUBE-MARK", "+:KUBE-POST", ":KUBE-POST", "+-A POST", "-A POST",
		"+-A KUBE-POST", "-A KUBE-POST", "+-A KUBE-MARK", "-A CNI-HOSTPORT-DNAT -j KUBE-MARK-MASQ\n-A KUBE-MARK")
	admin := strings.NewReplacer("+:KUBE-FORWARD", ":KUBE-FORWARD", "[5:50]", "-A FORWARD -i eth1 -j KUBE-FORWARD\n[5:50]")
	for _, c := range []struct{ name, rules, says string }{
		{"plain", node, "removed 5 chains from table nat of ip6tables-legacy"},
		{"portmap marks with kube-proxy's chain", portmap.Replace(node), "kept chain KUBE-MARK-MASQ"},
		{"an administrator's jump", admin.Replace(node), "kept chain KUBE-FORWARD"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			ns := fill(t, c.rules, true)
			if places, err := FindLeftovers(ns); len(places) != 3*len(programs)+3 {
				t.Errorf("leftovers: %q, %v", places, err)
			}
			var out strings.Builder
			if err := Cleanup(t.Context(), ns, &out); err != nil || !strings.Contains(out.String(), c.says) {
				t.Fatalf("%v\n%s", err, &out)
			}
			if got, want := dump(t, ns), dump(t, fill(t, c.rules, false)); got != want {
				t.Error(netnstest.Diff(want, got))
			}
			if places, err := FindLeftovers(ns); err != nil || len(places) > 0 {
				t.Errorf("leftovers after the cleanup: %q, %v", places, err)
			}
		})
	}
}

func TestCleanupCreatesNothing(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	var out strings.Builder
	if err := Cleanup(t.Context(), ns, &out); err != nil || !strings.Contains(out.String(), "left nothing") {
		t.Fatalf("%v\n%s", err, &out)
	}
	if got := sh(t, ns, "nft list tables; cat /proc/net/ip*_tables_names"); got != "" {
		t.Errorf("now there are tables: %s", got)
	}
}

func TestCleanupRefusesWhileKubeProxyRuns(t *testing.T) {
	const health = `{"lastUpdated": ""}`
	for name, c := range map[string]struct {
		answers map[string]string
		runs    bool
	}{
		"iptables":        {map[string]string{"127.0.0.1:10249/proxyMode": "iptables"}, true},
		"nftables":        {map[string]string{"[::1]:10249/proxyMode": "nftables", "[::1]:10249/configz": "{}"}, true},
		"without metrics": {map[string]string{"127.0.0.1:10256/healthz": health}, true},
		"an old agent": {map[string]string{"127.0.0.1:10249/proxyMode": "nftables",
			"127.0.0.1:10256/healthz": health}, false},
		"an agent": {map[string]string{"127.0.0.1:10256/healthz": health, "127.0.0.1:10256/readyz": "ok"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			ns := netnstest.NewNamespace(t, "node")
			sh(t, ns, "nft add table ip kube-proxy")
			l := map[string]bool{}
			for url := range c.answers {
				at, _, _ := strings.Cut(url, "/")
				l[at] = true
			}
			for at := range l {
				listener, err := ns.Listen(t.Context(), "tcp", at)
				if err != nil {
					t.Fatal(err)
				}
				defer listener.Close()
				go http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if body, ok := c.answers[at+r.URL.Path]; ok {
						io.WriteString(w, body)
					} else {
						http.NotFound(w, r)
					}
				}))
			}
			err := Cleanup(t.Context(), ns, io.Discard)
			if left := sh(t, ns, "nft list tables") != ""; (err != nil) != c.runs || left != c.runs {
				t.Errorf("error: %v; the table is left: %t", err, left)
			}
		})
	}
}

func TestAProcessCountsOnlyInItsOwnNamespace(t *testing.T) {
	ns, other := netnstest.NewNamespace(t, "node"), netnstest.NewNamespace(t, "other")
	sleep, err := exec.LookPath("sleep")
	program := filepath.Join(t.TempDir(), "kube-proxy")
	if err != nil || os.Symlink(sleep, program) != nil {
		t.Fatal("cannot make the program")
	}
	cmd := exec.Command(program, "60")
	if err := netnstest.Start(ns, cmd); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer cmd.Process.Kill()
	if here, there := DetectRunning(t.Context(), ns), DetectRunning(t.Context(), other); here == "" || there != "" {
		t.Errorf("in its namespace: %q; in another: %q", here, there)
	}
}

// IPVS is imitated, because not all kernels have it.
func TestOnlyKubeProxysVirtualServersAreRemoved(t *testing.T) {
	ns := netnstest.NewNamespace(t, "node")
	sh(t, ns, `ip link add kube-ipvs0 type bridge; ip address add 10.96.0.1 dev kube-ipvs0
		ip address add fd00::1 dev kube-ipvs0
		ipset create KUBE-NODE-PORT-TCP bitmap:port range 0-65535; ipset add KUBE-NODE-PORT-TCP 30080`)
	key := func(at string, protocol uint16) []byte {
		a, family := netip.MustParseAddrPort(at), uint16(unix.AF_INET)
		if a.Addr().Is6() {
			family = unix.AF_INET6
		}
		return slices.Concat(nl.NewRtAttr(1, nl.Uint16Attr(family)).Serialize(),
			nl.NewRtAttr(2, nl.Uint16Attr(protocol)).Serialize(),
			nl.NewRtAttr(3, append(a.Addr().AsSlice(), make([]byte, 12)...)[:16]).Serialize(),
			nl.NewRtAttr(4, binary.BigEndian.AppendUint16(nil, a.Port())).Serialize())
	}
	own := [][]byte{key("10.96.0.1:443", 6), key("[fd00::1]:53", 17), key("192.0.2.11:30080", 6)}
	foreign := [][]byte{key("192.0.2.100:6443", 6), key("192.0.2.11:30080", 17),
		nl.NewRtAttr(5, make([]byte, 4)).Serialize()}
	var removed [][]byte
	request := func(command uint8, server []byte) (all [][]byte, _ error) {
		if command == ipvsCmdDelService {
			removed = append(removed, server)
			return nil, nil
		}
		for _, k := range slices.Concat(foreign, own) {
			all = append(all, nl.NewRtAttr(1, append(k, nl.NewRtAttr(6, []byte("rr\x00")).Serialize()...)).Serialize())
		}
		return all, nil
	}
	err := doInNamespace(ns, func(*nfnl.Conn) error {
		link, err := findIPVSLink()
		if err != nil {
			return err
		}
		return (&cleanup{out: io.Discard}).removeVirtualServers(link, request)
	})
	if err != nil || !slices.EqualFunc(removed, own, slices.Equal) {
		t.Errorf("%v\nremoved %x\nwant    %x", err, removed, own)
	}
}
