package installed

import (
	"slices"
	"testing"

	"minato/internal/inspect/report"
)

// Agents with observers report no healthy peers, which must not look like missing heartbeats.
func TestOnlyVerdictsAreWarningsInALargeCluster(t *testing.T) {
	var pods []PodStatus
	for _, node := range []string{"a", "b"} {
		p := PodStatus{Report: &report.Pod{UsesObservers: true,
			VerdictHold: report.VerdictHold{Reason: "some agents do not answer", Nodes: []string{"d", "e"}},
			Heartbeats:  []report.Heartbeat{{Node: "c", State: report.HeartbeatDead}}}}
		p.Node = node
		pods = append(pods, p)
	}

	want := []string{"failover waits for Kubernetes, because some agents do not answer: d, e",
		"no heartbeats from c reach most of its observers"}
	if got := heartbeatWarnings(pods); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
