//go:build linux

package nodes

import (
	"net/netip"
	"testing"

	"minato/internal/sys/netns/netnstest"
	"minato/internal/sys/nfnl"
)

func TestTheGuardsHoldWithoutFib(t *testing.T) {
	t.Setenv(nfnl.LacksVariable, "fib")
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
	t.Setenv(nfnl.LacksVariable, "fib")
	server, server6 := attach6(t, up(t, c), "node1")
	expectForgeriesDropped(t, old.NS, server.NS, old6, server6, []netip.Addr{netip.MustParseAddr(farAddr6)})
}
