//go:build linux

package nodes

import (
	"testing"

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
