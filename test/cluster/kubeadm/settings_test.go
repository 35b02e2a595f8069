//go:build linux

package kubeadm

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"minato/internal/inspect/verify"
	"minato/test/kit/netnstest"
)

// setting is one way in which real clusters differ from a plain one. Each function may be nil.
type setting struct {
	name   string
	layout func(*Layout)
	nodes  func(*table, *testing.T)         // runs before the pods of the probes start
	pods   func(*table, *testing.T)         // runs before the first probes
	around func(*table, *testing.T, func()) // has to call the function, which switches to minato
	alone  func(*table, *testing.T)         // runs between the switch and the reboot
}

var settings = []setting{
	{name: "plain"},
	{name: "dual-stack", layout: func(l *Layout) { l.DualStack = true }},
	{name: "nftables-mode", layout: func(l *Layout) { l.ProxyMode = "nftables" }},
	{name: "own-ipam", layout: func(l *Layout) { l.OwnIPAM, l.PodCIDR = true, "100.64.0.0/16" }},
	{name: "rp-filter", nodes: onNodes("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=1")},
	{name: "source-check", layout: func(l *Layout) { l.Routed = true }, nodes: (*table).dropForeignSources},
	{name: "forward-drop", nodes: onNodes("sh", "-ec", "iptables -w -P FORWARD DROP; ip6tables -w -P FORWARD DROP")},
	{name: "ufw", nodes: (*table).enableUFW},
	{name: "policies", pods: (*table).restrictPods},
	{name: "more-addresses", nodes: (*table).addAddresses},
	{name: "no-address", pods: (*table).removeAddress},
	{name: "foreign-address", nodes: (*table).translateAddress, around: (*table).force},
	{name: "node-local-dns", nodes: (*table).imitateNodeLocalDNS},
	{name: "kubeadm-upgrade", alone: (*table).upgradeAddons},
	{name: "health-checks", nodes: (*table).addHealthChecks, around: (*table).watchHealth},
	{name: "ipvs-leftovers", around: (*table).imitateIPVS},
}

// onNodes runs a command on every node, also after a reboot.
func onNodes(argv ...string) func(*table, *testing.T) {
	return func(tb *table, t *testing.T) {
		tb.Configure(t, func(t testing.TB, n *Machine) { n.Run(t, argv...) })
	}
}

// dropForeignSources lets the network take from a node only its own addresses and those of its pods, as clouds do.
// Clients outside are exempt as destinations, because a cloud's load balancer expects answers from its own address.
func (tb *table) dropForeignSources(t *testing.T) {
	rules := "add table bridge cloud; add chain bridge cloud sources { type filter hook prerouting priority 0; }"
	for _, n := range tb.Nodes {
		rules += fmt.Sprintf("; add rule bridge cloud sources iifname %s ip saddr != { %s, %s } ip daddr != %s drop",
			n.port(0), n.Addr, n.pods[0], tb.Outside.Addr)
	}
	netnstest.Run(t, tb.network.Host, "nft", rules)
}

// enableUFW installs Debian's ufw, and opens only the ports that the documentation of Kubernetes and flannel lists.
func (tb *table) enableUFW(t *testing.T) {
	tb.blocked = true // endpoints in a node's network
	files := tb.unpack(t, "ufw")
	for _, n := range tb.Nodes {
		n.Run(t, "sh", "-ec", `cd "$1"
cp -r etc/. /etc/
cp -r usr/. /usr/
[ ! -d lib ] || cp -r lib/. /usr/lib/
cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw/
sed -i 's/^LOGLEVEL=.*/LOGLEVEL=off/' /etc/ufw/ufw.conf
ufw allow 2379,2380,6443,10250,10256,10257,10259,30000:32767/tcp
ufw allow 8472,30000:32767/udp`, "sh", files)
	}
	onNodes("sh", "-ec", "ufw --force enable; iptables -w -S INPUT | grep -q -- '-P INPUT DROP'")(tb, t)
}

// restrictPods applies the NetworkPolicies of testdata/policies.yaml, and waits until they are enforced.
func (tb *table) restrictPods(t *testing.T) {
	tb.blocked = true // clients outside
	tb.EnforcePolicies(t)
	// The engine refuses with ICMP. With the kernel's rate limit, some probes would time out instead, by chance.
	onNodes("sysctl", "-qw", "net.ipv4.icmp_ratemask=0")(tb, t)
	tb.byChance = func(r verify.Result) bool { // a node may reach only the endpoint that it has itself
		return strings.HasPrefix(r.From, "node ") && strings.Contains(r.To, "session affinity")
	}
	tb.documented = func(d verify.Difference) bool { // minato drops the packet before the engine can refuse it
		return strings.HasPrefix(d.After.To, "ClusterIP, policy Local") &&
			d.Before.Outcome == verify.Refused && d.After.Outcome == verify.TimedOut
	}
	policies := strings.ReplaceAll(readFile(t, "testdata/policies.yaml"), "PROBES", tb.session.Namespace())
	tb.Kubectl(t, "apply", "--filename="+tb.write(t, "policies.yaml", policies))
	enforced := func(t *testing.T) []verify.Result {
		for _, n := range tb.Nodes {
			n.Eventually(t, "sh", "-c", "iptables-save | grep -q KUBE-POD-FW")
		}
		return []verify.Result{tb.get("a Service that a NetworkPolicy closes", tb.Nodes[0].Addr+nodePort)}
	}
	tb.Outside.Eventually(t, "sh", "-c", "! curl -s -m 2 "+tb.Nodes[0].Addr+nodePort)
	tb.more = append(tb.more, enforced)
}

// addAddresses asks for NodePorts at the second link, at an ExternalIP and at a floating address, such as that of
// keepalived. The address pool is on the second link too.
func (tb *table) addAddresses(t *testing.T) {
	tb.pool, tb.config.ExtraNodeAddresses = secondLAN, map[string][]netip.Addr{}
	added := map[*Machine][]string{}
	for _, n := range tb.Nodes {
		external := within(tb.layout.LAN, 0, 100+n.number())
		added[n] = []string{external}
		if n != tb.Control {
			added[n] = append(added[n], within(tb.layout.LAN, 0, 250))
		}
		for _, a := range append([]string{n.addrIn(secondLAN)}, added[n]...) {
			tb.config.ExtraNodeAddresses[n.Name] = append(tb.config.ExtraNodeAddresses[n.Name], netip.MustParseAddr(a))
		}
		addresses := []corev1.NodeAddress{
			{Type: corev1.NodeInternalIP, Address: n.Addr}, {Type: corev1.NodeExternalIP, Address: external}}
		if tb.layout.DualStack {
			addresses = append(addresses, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: n.addrIn(lan6)})
		}
		tb.setAddresses(t, n, addresses)
	}
	tb.Configure(t, func(t testing.TB, n *Machine) {
		for _, a := range added[n] {
			n.Run(t, "ip", "address", "add", a+"/32", "dev", "eth0")
		}
	})
}

// removeAddress leaves the second Node only its name, at which the API server still reaches the kubelet.
func (tb *table) removeAddress(t *testing.T) {
	n := tb.Nodes[1]
	tb.letControlAnnounce(t)
	tb.setAddresses(t, n, []corev1.NodeAddress{{Type: corev1.NodeHostName, Address: n.Name}})
	// A kube-proxy that runs keeps the old address. On a new node, it starts without one.
	tb.Kubectl(t, "delete", "pods", "--namespace=kube-system", "--selector=k8s-app=kube-proxy",
		"--field-selector=spec.nodeName="+n.Name)
	n.Eventually(t, "curl", "-sf", "-m", "2", "127.0.0.1:10256/healthz")
	tb.more = append(tb.more, func(*testing.T) []verify.Result {
		return []verify.Result{tb.get("a NodePort at the link of "+n.Name, n.Addr+nodePort)}
	})
}

// translateAddress gives the second Node an address that none of its links has. The router translates it.
func (tb *table) translateAddress(t *testing.T) {
	const public = "192.0.2.112"
	tb.blocked = true // a node does not reach itself through the router
	n := tb.Nodes[1]
	tb.letControlAnnounce(t)
	netnstest.Run(t, tb.network.Host, "nft", "add chain ip router public { type nat hook prerouting priority -100; }; "+
		"add rule ip router public ip daddr "+public+" dnat to "+n.Addr)
	tb.setAddresses(t, n, []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: public}})
}

// force expects the switch to fail, because some probes fail with kube-proxy too. Then it switches with --force.
func (tb *table) force(t *testing.T, switchOver func()) {
	_, err := tb.Outside.Try(commands{tb.Cluster, t, "admin"}.line(tb.switching)...)
	if err == nil || !strings.Contains(err.Error(), "probes fail already") {
		t.Fatalf("the switch must refuse because of the probes: %v", err)
	}
	tb.switching += " --force"
	switchOver()
}

// letControlAnnounce is for settings in which the other node cannot announce addresses, because it lacks one of its own.
func (tb *table) letControlAnnounce(t *testing.T) {
	tb.Kubectl(t, "label", "node", tb.Control.Name, corev1.LabelNodeExcludeBalancers+"-")
}

// setAddresses writes the addresses of a Node as a cloud's controller does, and tells the kubelet to leave them alone.
func (tb *table) setAddresses(t *testing.T, n *Machine, addresses []corev1.NodeAddress) {
	t.Helper()
	n.WriteFile(t, "/etc/default/kubelet",
		fmt.Sprintf("KUBELET_EXTRA_ARGS='--cgroup-root=%s --cloud-provider=external'\n", tb.cgroup(n)))
	n.Run(t, systemctlPath, "restart", "kubelet")
	list, err := json.Marshal(addresses)
	if err != nil {
		t.Fatal(err)
	}
	tb.Kubectl(t, "patch", "node", n.Name, "--subresource=status", "--type=merge",
		fmt.Sprintf(`--patch={"status":{"addresses":%s}}`, list))
}

// imitateNodeLocalDNS does what NodeLocal DNSCache does: a CoreDNS on each node has the address of the DNS Service,
// whose packets bypass connection tracking. A bridge stands in for the dummy link, which not every kernel has. There is
// no cache, because it would hide failures.
func (tb *table) imitateNodeLocalDNS(t *testing.T) {
	tb.Kubectl(t, "apply", "--filename=testdata/node-local-dns.yaml")
	corefile := tb.write(t, "Corefile", ".:53 {\nbind 169.254.20.10 10.96.0.10\nforward . 10.96.0.11 {\nforce_tcp\n}\n}\n")
	tb.Configure(t, func(t testing.TB, n *Machine) {
		n.Run(t, "sh", "-ec", `ip link add nodelocaldns type bridge
for a in 169.254.20.10 10.96.0.10; do
	ip address add $a/32 dev nodelocaldns
	for p in tcp udp; do
		iptables -w -t raw -I PREROUTING -p $p -d $a --dport 53 -j NOTRACK
		iptables -w -t raw -I OUTPUT -p $p -d $a --dport 53 -j NOTRACK
		iptables -w -t raw -I OUTPUT -p $p -s $a --sport 53 -j NOTRACK
		iptables -w -I INPUT -p $p -d $a --dport 53 -j ACCEPT
		iptables -w -I OUTPUT -p $p -s $a --sport 53 -j ACCEPT
	done
done`)
		tb.start(t, n, "coredns", "-conf", corefile)
	})
}

// upgradeAddons runs the part of `kubeadm upgrade` that writes the objects of kube-proxy and CoreDNS again.
func (tb *table) upgradeAddons(t *testing.T) {
	t.Log(tb.Kubeadm(t, "upgrade", "node", "phase", "addon", "all"))
	tb.awaitPods(t, time.Time{})
	tb.expectAlone(t)
	tb.compare(t, "after kubeadm upgrade")
}

// healthChecks are the URLs that a load balancer in front of the nodes asks.
func (tb *table) healthChecks() (urls []string) {
	for _, n := range tb.Nodes {
		urls = append(urls, n.Addr+":10256/healthz", n.Addr+":30099/healthz")
	}
	return urls
}

func (tb *table) addHealthChecks(t *testing.T) {
	tb.Kubectl(t, "apply", "--filename=testdata/health.yaml")
	tb.more = append(tb.more, func(t *testing.T) (all []verify.Result) {
		for _, url := range tb.healthChecks() {
			tb.Outside.Eventually(t, "curl", "-s", "-m", "2", url)
			all = append(all, tb.get(url, url))
		}
		return all
	})
}

// watchHealth checks that no health check port stays closed when kube-proxy ends. A short gap cannot be avoided,
// because kube-proxy shares no port. Load balancers ask every few seconds, and need two failures.
func (tb *table) watchHealth(t *testing.T, switchOver func()) {
	const tolerated = 2 * time.Second
	ctx, cancel := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	for _, url := range tb.healthChecks() {
		watching.Go(func() {
			var since time.Time
			var longest time.Duration
			for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
				switch asked := time.Now(); {
				case tb.get(url, url).Outcome != verify.Errored:
					since = time.Time{}
				case since.IsZero():
					since = asked
				default:
					longest = max(longest, asked.Sub(since))
				}
			}
			t.Logf("%s was closed for at most %s", url, longest)
			if longest > tolerated {
				t.Errorf("%s was closed for longer than %s", url, tolerated)
			}
		})
	}
	switchOver()
	tb.expectAlone(t)
	time.Sleep(2 * tolerated)
}

// get is a probe with HTTP from outside. Any result can be right: it only has to stay the same.
func (tb *table) get(name, url string) verify.Result {
	r := verify.Result{From: "outside", To: name, Verdict: verify.Inconclusive, Outcome: verify.Answered}
	client := http.Client{Timeout: 3 * time.Second,
		Transport: &http.Transport{DisableKeepAlives: true, DialContext: tb.Outside.NS.DialContext}}
	answer, err := client.Get("http://" + url)
	if err != nil {
		r.Outcome, r.Reason = verify.Errored, err.Error()
		return r
	}
	answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		r.Outcome, r.Reason = verify.WrongAnswer, answer.Status
	}
	return r
}

// imitateIPVS adds what kube-proxy's mode IPVS leaves besides the virtual servers, which not every kernel has: a link
// with all ClusterIPs, and an ipset with its rule. A bridge stands in for the dummy link. The switch must remove them.
func (tb *table) imitateIPVS(t *testing.T, switchOver func()) {
	addresses := tb.Kubectl(t, "get", "services", "--all-namespaces", "--output=jsonpath={.items[*].spec.clusterIPs[*]}")
	for _, n := range tb.Nodes {
		n.Run(t, "sh", "-ec", `ip link add kube-ipvs0 type bridge
for a in $1; do [ $a = None ] || ip address add $a dev kube-ipvs0; done
ipset create KUBE-LOOP-BACK hash:ip,port,ip
iptables -w -t nat -N KUBE-NODE-PORT
iptables -w -t nat -A KUBE-NODE-PORT -m set --match-set KUBE-LOOP-BACK dst,dst,src -j RETURN`, "sh", addresses)
	}
	switchOver()
	for _, n := range tb.Nodes {
		state := n.Run(t, "sh", "-ec", "ip -brief address; ipset list -name; iptables-save")
		for _, leftover := range []string{"kube-ipvs0", "KUBE-LOOP-BACK", "KUBE-NODE-PORT"} {
			if strings.Contains(state, leftover) {
				t.Errorf("%s still has %s", n.Name, leftover)
			}
		}
	}
}
