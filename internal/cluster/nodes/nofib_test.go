//go:build linux

package nodes

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"minato/internal/sys/nfnl"
	"minato/test/kit/netnstest"
	"minato/test/kit/poll"
)

func TestTheGuardsHoldWithoutFib(t *testing.T) {
	t.Setenv(nfnl.UnsupportedExprsEnv, "fib")
	t.Run("host ports", TestAPortOfTheNodeLeadsToThePod)
	t.Run("a foreign hostIP", TestAPodDoesNotGetPortsOfAnotherMachineByItsHostIP)
	t.Run("an own hostIP", TestAMappingIsAtTheAddressThatItNames)
	t.Run("forged sources", TestAPodSendsFromItsOwnAddressesOnly)
	t.Run("a LAN inside the ranges", TestAHostNodeKeepsALANInsideItsRanges)
}

func TestPodsOfARunWithFibKeepTheirSourcesWithoutIt(t *testing.T) {
	w := netnstest.New(t)
	c := dual(t, w, config(t, w, 1))
	old, old6 := attach6(t, up(t, c), "node1")
	t.Setenv(nfnl.UnsupportedExprsEnv, "fib")
	server, server6 := attach6(t, up(t, c), "node1")
	expectForgeriesDropped(t, old.NS, server.NS, old6, server6, []netip.Addr{netip.MustParseAddr(farAddr6)})
}

func TestAnIdleNodeOfARunWithoutFibServesPodsWithIt(t *testing.T) {
	w := netnstest.New(t)
	c := dual(t, w, config(t, w, 1))
	t.Setenv(nfnl.UnsupportedExprsEnv, "fib")
	up(t, c)
	t.Setenv(nfnl.UnsupportedExprsEnv, "")
	n := up(t, c)
	client, client6 := attach6(t, n, "node1")
	server, server6 := attach6(t, n, "node1")
	expectForgeriesDropped(t, client.NS, server.NS, client6, server6, []netip.Addr{netip.MustParseAddr(farAddr6)})
}

func TestHostPortsFollowALocalRouteWithoutFib(t *testing.T) {
	t.Setenv(nfnl.UnsupportedExprsEnv, "fib")
	w := netnstest.New(t)
	n := up(t, hostConfig(t, w))
	withPorts(t, n, "pod")
	events, err := watchChanges(w.Host, n.host.isRelevantRoute)
	if err != nil {
		t.Fatal(err)
	}
	defer events.close()
	netnstest.Run(t, w.Host, "ip", "route", "add", "local", "192.0.2.77", "dev", "lo")
	for events.takePending()&addressesChanged == 0 {
		select {
		case <-events.eventArrived:
		case <-time.After(poll.Timeout):
			t.Fatal("a local route does not count as an address")
		}
	}
	n.Reconcile(t.Context())
	if rules := netnstest.Run(t, w.Host, "nft", "list", "table", "ip",
		n.nodes["node1"].ports.tableName); !strings.Contains(
		rules, "192.0.2.77") {
		t.Errorf("the rules lack the address:\n%s", rules)
	}
}
