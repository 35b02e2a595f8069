package liveprobe

import (
	"net/netip"
	"slices"
	"testing"

	"minato/internal/inspect/explain"
)

func TestAnotherEntryNodeIsNoMismatch(t *testing.T) {
	for name, tt := range map[string]struct {
		policy     string
		other      explain.SessionState // of node2
		calculated explain.Verdict
		real       Outcome
		mismatch   bool
	}{
		"the backend of another node answers": {"Local", explain.SessionUp, explain.Refused, Connected, false},
		"the backend of another node refuses": {"Local", explain.SessionUp, explain.Delivered, Refused, false},
		"no other node has a session":         {"Local", explain.SessionDown, explain.Refused, Connected, true},
		"all nodes have the same backends":    {"Cluster", explain.SessionUp, explain.Delivered, Refused, true},
	} {
		t.Run(name, func(t *testing.T) {
			r := explain.Result{From: explain.Origin{Kind: "lan", Name: "lan"}, Protocol: "tcp", FrontendKind: "LoadBalancer",
				Addr: netip.MustParseAddrPort("192.0.2.1:80"), Node: "node1", TrafficPolicy: tt.policy, Verdict: tt.calculated,
				BGP: &explain.BGPRouting{EntryNodes: []explain.EntryNode{
					{Node: "node1", Sessions: []explain.Session{{State: explain.SessionUp}}},
					{Node: "node2", Sessions: []explain.Session{{State: tt.other}}}}}}
			if err := Probe(t.Context(), &r, &network{address: []Outcome{tt.real}}, nil); err != nil {
				t.Fatal(err)
			}
			differs := slices.ContainsFunc(r.Probe.Steps, func(s explain.ProbeStep) bool { return s.ContradictsPrediction })
			if r.Verdict != tt.real.verdict() || differs != tt.mismatch || (r.Probe.CalculatedVerdict != "") != tt.mismatch {
				t.Errorf("%s: %s; %+v", r.Verdict, r.Reason, r.Probe)
			}
		})
	}
}
