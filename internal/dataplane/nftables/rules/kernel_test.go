//go:build linux

package rules

import (
	"fmt"
	"testing"

	"minato/internal/sys/nfnl"
	"minato/test/kit/netnstest"
)

// test/vm/release runs this on older kernels too. It writes no catch-all element, which Linux 5.10 lacks.
func TestTheKernelAcceptsEveryKindOfRule(t *testing.T) {
	conn, err := nfnl.Open(netnstest.NewNamespace(t, "node"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for _, f := range []*Family{IPv4, IPv6} {
		for _, agent := range []bool{false, true} {
			r := Table{Family: f, Name: fmt.Sprint("agent-", agent), MaxAffinityClients: 1, NodePortsOnAllAddrs: agent}
			b := nfnl.NewBatch()
			b.AddTable(nfnl.Table{Family: f.ID, Name: r.Name})
			r.addRules(b)
			r.AddSampleClasses(b)
			if err := conn.Commit(b); err != nil {
				t.Error(err)
			}
		}
	}
}
