package explain_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"minato/internal/dataplane/nftables"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/printer"
	"minato/internal/inspect/explain/trace"
	"minato/internal/model"
	"minato/internal/text/layout"
)

// kernel is an explain.NodeSource that sees only the rules.
type kernel struct {
	explain.NopSource
	held func(node string, f explain.Frontend) explain.KernelState
}

func (k kernel) KernelState(node string, f explain.Frontend, _ netip.Addr) (explain.KernelState, error) {
	return k.held(node, f), nil
}

// If the kernel differs from the plan, packets follow the kernel.
func TestTheVerdictIsThatOfTheKernel(t *testing.T) {
	objects, err := os.ReadFile(filepath.Join("testdata", "world.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	w := world(t, objects)
	q := explain.Query{To: "svc/web", From: "pod/default/client"}
	planned, err := trace.Explain(w, q)
	if err != nil || planned.Verdict != explain.Delivered || planned.Counters != nil {
		t.Fatalf("%+v %v", planned, err)
	}
	var all []netip.AddrPort
	for _, b := range planned.Backends {
		all = append(all, b.Addr)
	}
	for _, c := range []struct {
		name    string
		held    nftables.ObservedFrontend
		verdict explain.Verdict
		says    string
	}{
		{"as planned", nftables.ObservedFrontend{Found: true, Endpoints: all}, explain.Delivered, ""},
		{"no frontend", nftables.ObservedFrontend{}, explain.Dropped, "that of node1 does not have this address"},
		{"refused", nftables.ObservedFrontend{Found: true, Verdict: model.Reject}, explain.Refused,
			"that of node1 has the verdict reject, planned is forward"},
		{"one backend less", nftables.ObservedFrontend{Found: true, Endpoints: all[1:]}, explain.Delivered,
			"that of node1 does not have backend " + all[0].String()},
	} {
		w.Nodes = kernel{held: func(node string, f explain.Frontend) explain.KernelState {
			if node != "node1" || f.Addr != planned.Addr {
				t.Errorf("asked %s for %s", node, f.Addr)
			}
			return explain.KernelState{ObservedFrontend: c.held, Counters: explain.Counters{Forwarded: 12, Dropped: 3}}
		}}
		r, err := trace.Explain(w, q)
		if err != nil {
			t.Fatal(err)
		}
		if r.Verdict != c.verdict || (c.says != "") != (len(r.KernelDifferences) > 0) || c.says != "" &&
			!slices.Contains(r.KernelDifferences, c.says) {
			t.Errorf("%s: %s, %q, want %s, %q", c.name, r.Verdict, r.KernelDifferences, c.verdict, c.says)
		}
		var text strings.Builder
		if err := printer.WriteResult(&text, r, layout.Layout{Verbose: true}); err != nil {
			t.Fatal(err)
		}
		const counted = "by the kernel of node1, to this port so far: 12 forwarded, 0 refused, 3 dropped"
		if strings.Contains(text.String(), counted) != c.held.Found {
			t.Errorf("%s:\n%s", c.name, &text)
		}
	}
}
