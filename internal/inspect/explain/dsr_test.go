package explain_test

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
	"sigs.k8s.io/yaml"

	"minato/internal/dataplane/nftables"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/trace"
)

// spreaders are nodes that answer with the file direct.yaml of a script.
type spreaders struct {
	explain.NodeSource
	answer []byte
}

func (s spreaders) DSR(string, explain.Frontend) (d explain.DSR, err error) {
	if s.answer == nil {
		return d, explain.ErrNotVisible
	}
	err = yaml.UnmarshalStrict(s.answer, &d)
	return d, err
}

func TestTheKernelOfTheSecondHopIsCompared(t *testing.T) {
	script, err := txtar.ParseFile("testdata/direct-server-return.txtar")
	if err != nil {
		t.Fatal(err)
	}
	w := world(t, slices.Concat(common, []byte("---\n"), script.Files[0].Data))
	w.Nodes = spreaders{kernel{held: func(node string, _ explain.Frontend) explain.KernelState {
		return explain.KernelState{ObservedFrontend: nftables.ObservedFrontend{Found: node == "node1",
			Endpoints: []netip.AddrPort{netip.MustParseAddrPort("10.244.1.6:80")}}}
	}}, []byte("shares: [{node: node1}, {node: node2}]")}
	r, err := trace.Explain(w, explain.Query{To: "172.30.0.200:80", From: "lan"})
	if err != nil || r.Fails() || !strings.Contains(r.Doubt, "the kernel of node2 lacks this address") {
		t.Errorf("%s, %v", r.Headline(), err)
	}
}
