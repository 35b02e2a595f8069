//go:build linux

package kernel_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"minato/internal/model"
	"minato/internal/model/netpol"
	"minato/internal/sys/nfnl"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
	"minato/test/kit/testenv"
)

const (
	denyAll = "{policyTypes: [Ingress, Egress]}"
	onlyA   = "podSelector: {matchLabels: {app: a}}"
	onlyC   = "podSelector: {matchLabels: {app: c}}"
	proxy   = "{namespaceSelector: {}, podSelector: {matchLabels: {app.kubernetes.io/name: minato-ingress}}}"
)

func TestEveryKindOfRuleInBothFamilies(t *testing.T) {
	w := newWorld(t)
	w.set(denyAll)
	w.expect(map[way]bool{{"a", "b", "tcp", 80}: false, {"a", "c", "udp", 80}: false, {"a", "node1", "tcp", 80}: false,
		{"node1", "a", "tcp", 80}: true, {"node2", "a", "tcp", 80}: false, {"node1", "node2", "tcp", 80}: true,
		{"proxy1", "a", "tcp", 80}: false, {"proxy2", "a", "udp", 80}: false, {"proxy1", "node2", "tcp", 80}: true})
	w.set("{"+onlyA+", ingress: [{from: [{"+onlyC+"}, "+proxy+"], ports: [{port: web}]}, "+
		"{ports: [{protocol: UDP, port: 1000, endPort: 20000}]}]}",
		"{"+onlyC+", policyTypes: [Egress], egress: [{ports: [{port: web}]}, {to: ["+
			"{ipBlock: {cidr: 172.16.0.0/12, except: [172.30.0.12/31]}}, "+
			"{ipBlock: {cidr: 'fd00::/20', except: ['fd00:30::12/127', 'fd00:244::/32']}}]}]}")
	w.expect(map[way]bool{{"c", "a", "tcp", 80}: true, {"b", "a", "tcp", 80}: false, {"c", "b", "tcp", 9000}: false,
		{"b", "a", "udp", 9000}: true, {"b", "a", "udp", 80}: false, {"a", "c", "tcp", 9000}: true,
		{"c", "node1", "tcp", 9000}: true, {"c", "node2", "tcp", 80}: false,
		{"proxy1", "a", "tcp", 80}: true, {"proxy2", "a", "tcp", 80}: true, {"proxy1", "a", "tcp", 9000}: false})
	check(t, w.Reconcile())
	if found := w.Diff(); len(found) > 0 {
		t.Error(found)
	}
	netnstest.Run(t, w.hosts["node1"].ns, "nft", "list", "ruleset")
}

// Not every kernel has SCTP sockets, so this sends the first chunk of an association, or one from its middle.
func TestSCTP(t *testing.T) {
	w := newWorld(t)
	w.set("{" + onlyC + ", ingress: [{ports: [{protocol: SCTP, port: 80}, {protocol: TCP, port: 81}]}]}")
	const initChunk, heartbeat = 1, 4
	for family, network := range []string{"ip4:132", "ip6:132"} {
		to := w.hosts["c"].addrs[family].String()
		server, err := w.hosts["c"].ns.ListenPacket(t.Context(), network, to)
		check(t, err)
		defer server.Close()
		client, err := w.hosts["a"].ns.ListenPacket(t.Context(), network, w.hosts["a"].addrs[family].String())
		check(t, err)
		defer client.Close()
		for i, c := range []struct{ port, chunk byte }{{81, initChunk}, {80, heartbeat}, {80, initChunk}} {
			b := []byte{99, byte(i), 0, c.port, 0, 0, 0, 0, 0, 0, 0, 0, c.chunk, 0, 0, 20, 0, 0, 0, 1, 0, 1, 0, 0, 0, 1, 0, 1,
				0, 0, 0, 1}
			binary.LittleEndian.PutUint32(b[8:], crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)))
			_, err := client.WriteTo(b, &net.IPAddr{IP: net.ParseIP(to)})
			check(t, err)
		}
		check(t, server.SetDeadline(time.Now().Add(poll.Timeout)))
		got := make([]byte, 200)
		if _, _, err := server.ReadFrom(got); err != nil || got[1] != 2 {
			t.Errorf("%s: packet %d is the first to arrive (%v), but only the last one is allowed", network, got[1], err)
		}
	}
}

func TestConnectionsEndWhenTheyBecomeForbiddenAndOthersGoOn(t *testing.T) {
	const rules = "{ingress: [{ports: [{port: 80}, {port: 80, protocol: UDP}], from: [{podSelector: {}}, " + proxy + "]}]}"
	for name, before := range map[string][]string{"the first policy": nil, "a change": {"{ingress: [{}]}"}} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.set(before...)
			type kept struct {
				way
				net.Conn
			}
			var all []kept
			for _, from := range []string{"b", "c", "proxy1", "proxy2", "node1"} {
				for _, y := range []way{{from, "a", "tcp", 80}, {from, "a", "udp", 80}, {from, "a", "tcp", 9000},
					{from, "a", "udp", 9000}} {
					for family := range 2 {
						c, err := w.dial(y, family, poll.Timeout)
						check(t, err)
						defer c.Close()
						check(t, echo(c, poll.Timeout))
						all = append(all, kept{y, c})
					}
				}
			}
			w.set(rules)
			for range 10 { // the server sends first, which must not open the connection again
				if c := <-w.hosts["a"].conns; !strings.Contains(c.RemoteAddr().String(), ":30::11") &&
					!strings.HasPrefix(c.RemoteAddr().String(), "172.30.0.11:") {
					_, _ = c.Write([]byte("!"))
				}
			}
			var tries sync.WaitGroup
			for _, c := range all {
				tries.Go(func() {
					stays := c.port == 80 || c.from == "node1"
					err := echo(c, map[bool]time.Duration{true: poll.Timeout, false: silence}[stays || c.network == "tcp"])
					if (err == nil) != stays || c.network == "tcp" && errors.Is(err, os.ErrDeadlineExceeded) {
						t.Errorf("%v to %s must go on: %t; got %v", c.way, c.RemoteAddr(), stays, err)
					}
				})
			}
			tries.Wait()
		})
	}
}

func TestNoTranslationAndNoOtherFamilyLeadsPastTheEgress(t *testing.T) {
	w := newWorld(t)
	node := w.hosts["node1"].ns
	netnstest.Run(t, node, "ip", "address", "add", "10.96.0.10/32", "dev", "lo")
	netnstest.Run(t, node, "nft", "add table ip t; add chain ip t c { type nat hook prerouting priority -100; };"+
		"add rule ip t c ip daddr 10.96.0.7 dnat to 10.96.0.10")
	link := strings.Fields(netnstest.Run(t, node, "ip", "route", "get", w.hosts["a"].addrs[0].String()))[2]
	netnstest.Run(t, node, "ip", "address", "add", "fe80::1/64", "dev", link, "nodad")
	netnstest.Run(t, w.hosts["a"].ns, "ip", "address", "add", "fe80::2/64", "dev", "eth0", "nodad")
	var eth0 *net.Interface
	check(t, w.hosts["a"].ns.Do(func() (err error) { eth0, err = net.InterfaceByName("eth0"); return err }))
	w.hosts["detours"] = host{addrs: []netip.Addr{netip.MustParseAddr("10.96.0.7"),
		netip.MustParseAddr(fmt.Sprint("fe80::1%", eth0.Index))}}
	w.expect(map[way]bool{{"a", "detours", "tcp", 80}: true})
	for i := range w.cfg.Nodes {
		w.cfg.Nodes[i].Families = w.cfg.Nodes[i].Families[:1]
	}
	w.restart()
	w.set(denyAll)
	w.expect(map[way]bool{{"a", "detours", "tcp", 80}: false})
}

func TestAPingEndsToo(t *testing.T) {
	w := newWorld(t)
	pings := func() (n int) {
		conn, err := nfnl.Open(w.hosts["node1"].ns)
		check(t, err)
		defer conn.Close()
		check(t, conn.Flows(nfnl.IPv4, unix.IPPROTO_ICMP, func(nfnl.Flow) { n++ }))
		return n
	}
	w.set("{ingress: [{}]}")
	c, err := w.hosts["b"].ns.DialContext(t.Context(), "ip4:icmp", w.hosts["a"].addrs[0].String())
	check(t, err)
	defer c.Close()
	_, err = c.Write([]byte{8, 0, 0xf7, 0xf7, 0, 7, 0, 1})
	check(t, errors.Join(err, c.SetDeadline(time.Now().Add(poll.Timeout))))
	_, err = c.Read(make([]byte, 100))
	check(t, err)
	before := pings()
	if w.set(denyAll); before != 1 || pings() != 0 {
		t.Errorf("the node tracked %d pings, and still tracks %d", before, pings())
	}
}

func TestAFlowOfAnyOtherProtocolEndsToo(t *testing.T) {
	const experimental = 253 // RFC 3692
	w := newWorld(t)
	flows := func() (n int) {
		conn, err := nfnl.Open(w.hosts["node1"].ns)
		check(t, err)
		defer conn.Close()
		check(t, conn.Flows(nfnl.IPv4, experimental, func(nfnl.Flow) { n++ }))
		return n
	}

	w.set("{ingress: [{}]}")
	network := fmt.Sprint("ip4:", experimental)
	server, err := w.hosts["a"].ns.DialContext(t.Context(), network, w.hosts["b"].addrs[0].String())
	check(t, err)
	defer server.Close()
	client, err := w.hosts["b"].ns.DialContext(t.Context(), network, w.hosts["a"].addrs[0].String())
	check(t, err)
	defer client.Close()

	_, err = client.Write([]byte("hello"))
	check(t, errors.Join(err, server.SetDeadline(time.Now().Add(poll.Timeout))))
	_, err = server.Read(make([]byte, 100))
	check(t, err)

	before := flows()
	w.set(denyAll)
	if before != 1 || flows() != 0 {
		t.Errorf("the node tracked %d flows, and still tracks %d", before, flows())
	}
}

// From a to c, port 9000 is closed by the egress in one version, and by the ingress in the other. Port 80 is open in
// both. Each datagram is a new connection, and none is sent again.
func TestChangesAndRestartsNeitherOpenNorDrop(t *testing.T) {
	w := newWorld(t)
	version := func(i int) []string {
		ports := []string{"{protocol: UDP, port: 80}", fmt.Sprintf("{protocol: UDP, port: 80, endPort: %d}", 9000+i)}
		peers := fmt.Sprintf("{podSelector: {matchExpressions: [{key: v%d, operator: DoesNotExist}]}}", i)
		return []string{"{" + onlyA + ", policyTypes: [Egress], egress: [{to: [" + peers + "], ports: [" + ports[i%2] + "]}]}",
			"{" + onlyC + ", ingress: [{from: [" + peers + "], ports: [" + ports[1-i%2] + "]}]}"}
	}
	w.set(version(0)...)
	var stop atomic.Bool
	var sent atomic.Int64
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop.Store(true)
	for family := range 2 {
		forbidden, err := w.dial(way{"a", "c", "udp", 9000}, family, poll.Timeout)
		check(t, err)
		clients.Go(func() {
			defer forbidden.Close()
			for !stop.Load() {
				_, _ = forbidden.Write([]byte("?")) // a lost one does not matter
				if err := w.try(way{"a", "c", "udp", 80}, family, poll.Timeout); err != nil {
					t.Errorf("an allowed connection: %v", err)
					return
				}
				sent.Add(1)
			}
			if echo(forbidden, silence) == nil {
				t.Error("a forbidden datagram has passed")
			}
		})
	}
	for i := 1; (i <= max(5, testenv.PropertyTestRounds(20)) || sent.Load() < 100) && !t.Failed(); i++ {
		if i%5 == 0 {
			w.restart()
		}
		w.set(version(i)...)
		check(t, w.Reconcile())
	}
}

func TestWithoutPoliciesThereIsNoTableAndTheProxyHasTheAddressOfItsNode(t *testing.T) {
	w := newWorld(t)
	for _, c := range []struct {
		specs  []string
		source string
	}{{nil, "172.30.0.11"}, {[]string{"{ingress: [{}]}"}, "10.244.1.0"}, {nil, "172.30.0.11"}} {
		w.restart()
		w.set(c.specs...)
		check(t, w.try(way{"proxy1", "c", "tcp", 9000}, 0, poll.Timeout))
		seen := netip.MustParseAddrPort((<-w.hosts["c"].conns).RemoteAddr().String()).Addr().String()
		tables := netnstest.Run(t, w.hosts["node1"].ns, "nft", "list", "tables")
		if seen != c.source || strings.Count(tables, "minato-policy") != 2*len(c.specs) {
			t.Errorf("with the policies %v, the backend sees %s, and the node has:\n%s", c.specs, seen, tables)
		}
	}
}

func TestDenialsAreCountedAndPassOnlyInAnAudit(t *testing.T) {
	w := newWorld(t)
	for _, w.cfg.Audit = range []bool{true, false} {
		w.restart()
		w.set("{" + onlyC + "}")
		w.expect(map[way]bool{{"a", "c", "udp", 80}: w.cfg.Audit})
		all, missed := w.Denials()
		slices.SortFunc(all, func(a, b netpol.Denial) int { return a.From.Compare(b.From) })
		if len(all) != 2 || len(missed) > 0 {
			t.Fatalf("got %+v, and %v are incomplete", all, missed)
		}
		for family, d := range all {
			if d.Node != "node2" || d.Direction != netpol.Ingress || d.FromPod != "a" || d.Protocol != model.UDP ||
				d.To != netip.AddrPortFrom(w.hosts["c"].addrs[family], 80) || d.Packets != 1 ||
				!slices.Equal(d.Policies, []string{"shop/p0"}) {
				t.Errorf("got %+v", d)
			}
		}
		if got, err := w.DeniedPackets("node2"); err != nil || got[netpol.Ingress] != 2 || got[netpol.Egress] != 0 {
			t.Errorf("the counters are %v: %v", got, err)
		}
	}
}

func TestAPolicyThatIsTooLargeGrantsNothingAndOthersStillDo(t *testing.T) {
	w := newWorld(t)
	var ports []string
	for port := 80; port < 42000; port += 2 {
		ports = append(ports, fmt.Sprintf("{port: %d}", port))
	}
	other := "{" + onlyA + ", ingress: [{from: [{" + onlyC + "}]}]}"
	w.set("{ingress: [{ports: ["+strings.Join(ports, ",")+"]}]}", other)
	w.expect(map[way]bool{{"b", "a", "tcp", 80}: false, {"a", "b", "tcp", 80}: false, {"c", "a", "tcp", 80}: true,
		{"node1", "b", "tcp", 80}: true})
	if closed := w.QuarantinedPolicies(); len(closed) != 1 ||
		closed[model.ObjectName{Namespace: "shop", Name: "p0"}] == "" {
		t.Errorf("closed: %v", closed)
	}
	w.set("{ingress: [{ports: ["+strings.Join(ports[:10000], ",")+"]}]}", other)
	w.expect(map[way]bool{{"a", "b", "tcp", 80}: true})
	if closed := w.QuarantinedPolicies(); len(closed) > 0 {
		t.Errorf("still closed: %v", closed)
	}
}

func TestAPolicyThatTheKernelRefusesGrantsNothing(t *testing.T) {
	w := newWorld(t)
	conn, err := nfnl.Open(w.hosts["node2"].ns)
	check(t, err)
	defer conn.Close()
	w.cfg.Nodes[1].Commit = func(b *nfnl.Batch) error {
		size := 0
		for m := range b.Messages() {
			size += len(m.Body)
		}
		if size > 600_000 {
			return unix.ENOMEM
		}
		return conn.Commit(b)
	}
	w.restart()
	var ports []string
	for port := 80; port < 30000; port += 2 {
		ports = append(ports, fmt.Sprintf("{port: %d}", port))
	}
	small := "{" + onlyA + ", ingress: [{from: [{" + onlyC + "}]}]}"
	w.set(small)
	w.set(small, "{ingress: [{ports: ["+strings.Join(ports, ",")+"]}]}")
	w.expect(map[way]bool{{"a", "b", "tcp", 80}: false, {"c", "a", "tcp", 80}: true})
	if closed := w.QuarantinedPolicies(); len(closed) != 1 ||
		!strings.Contains(fmt.Sprint(closed), "shop/p1:the kernel has no room") {
		t.Errorf("closed: %v", closed)
	}
}

func TestWhatAnotherProgramRemovesComesBack(t *testing.T) {
	w := newWorld(t)
	w.set("{" + onlyA + ", ingress: [{from: [{" + onlyC + "}]}]}")
	for _, command := range []string{"flush map ip minato-policy-a peer", "flush chain ip6 minato-policy-b forward",
		"delete table ip minato-policy-a"} {
		netnstest.Run(t, w.hosts["node1"].ns, "nft", command)
		if found := w.Diff(); len(found) != 1 || found["node1"] == "" {
			t.Errorf("after %s: %v", command, found)
		}
		check(t, w.Reconcile())
		w.expect(map[way]bool{{"b", "a", "tcp", 80}: false, {"c", "a", "tcp", 80}: true})
	}
}
