package control

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"minato/internal/apply/status"
	"minato/internal/inspect/report"
	"minato/internal/sys/controlsocket"
)

func twoNodes() clusterStatus {
	s := clusterStatus{Revision: 9, Services: 4, nodeCount: 2, apiPort: 6443}
	for _, node := range []string{"node1", "node2"} {
		for _, name := range []string{"dns", "nftables"} {
			s.Components = append(s.Components, report.ComponentStatus{Entry: status.Entry{Node: node, Component: name}})
		}
	}
	return s
}

func written(t *testing.T, s clusterStatus, q controlsocket.Query) string {
	t.Helper()
	var b strings.Builder
	if err := s.writeOutput(&b, q, time.Unix(1000, 0)); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestATerminalGetsASummaryWithTheProblemsFirst(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*clusterStatus)
		want   string
	}{
		"healthy": {func(*clusterStatus) {}, `
healthy  2 nodes, 4 Services, revision 9
checked  4 components ok
api      https://127.0.0.1:6443
more     -v shows the full tables
`},
		"warnings": {func(s *clusterStatus) {
			s.Components[0].Note, s.Policies = "the Corefile is ignored", &policyState{2, "enforce"}
			s.setBGPSessions([]status.BGPSession{{Node: "node1", Peer: "tor", Up: true}, {Node: "node2", Peer: "tor"}})
		}, `
healthy   2 nodes, 4 Services, revision 9
warning   node1: dns: the Corefile is ignored
warning   bgp: the BGP session of node2 with peer tor is
          down
checked   4 components ok
policies  2 enforced
bgp       1 of 2 sessions up
api       https://127.0.0.1:6443
more      -v shows the full tables
`},
		"faults": {func(s *clusterStatus) {
			s.Components[1].Error, s.Components[3].Error = "no room\x1b", "no room\x1b"
			s.Components[2].RevisionsBehind, s.Components[2].BehindSince = 1, time.Unix(900, 0)
			s.nodeCount, s.Problems = 3, []report.ComponentError{{Part: "set aside", Error: "Service a/b"}}
		}, `
unhealthy  3 nodes, 4 Services, revision 9
problem    node1, node2: nftables: no room\x1b
problem    node2: dns is behind
problem    no report yet from 1 node
problem    set aside: Service a/b
checked    1 of 4 components ok
api        https://127.0.0.1:6443
more       -v shows the full tables
`},
		"a stopped node": {func(s *clusterStatus) {
			s.Components[0].Frozen, s.Components[2].Frozen, s.Components[3].Frozen = true, true, true
			s.nodeConditionsText = "\nnode2: stopped; it receives no updates until `minato node start node2`\n"
		}, `
unhealthy  2 nodes, 4 Services, revision 9
problem    node2: stopped; it receives no updates until
           ` + "`minato node start node2`" + `
problem    node1: dns is frozen
checked    1 of 4 components ok
api        https://127.0.0.1:6443
more       -v shows the full tables
`},
	} {
		s := twoNodes()
		tt.change(&s)
		if d := cmp.Diff(tt.want,
			"\n"+written(t, s, controlsocket.Query{Output: controlsocket.OutputText, TerminalWidth: 60})); d != "" {
			t.Errorf("%s (-want +got):\n%s", name, d)
		}
	}
}

func TestStatusSaysWhyPoliciesAreNotEnforced(t *testing.T) {
	s := twoNodes()
	s.Policies = &policyState{Count: 1, Mode: "audit"}
	got := written(t, s, controlsocket.Query{Output: controlsocket.OutputText, TerminalWidth: 80})
	if !strings.Contains(got, "policies  1 not enforced (--network-policy audit)\n") {
		t.Errorf("got\n%s", got)
	}
}

func TestOnlyTextWithoutVerboseIsSummarized(t *testing.T) {
	s := twoNodes()
	text := func(width int, verbose bool) string {
		return written(t, s, controlsocket.Query{Output: controlsocket.OutputText, TerminalWidth: width, Verbose: verbose})
	}
	if piped := text(0, false); !strings.HasPrefix(piped, "healthy") || piped != text(80, false) {
		t.Errorf("a pipe must get the summary of a terminal:\n%s", piped)
	}
	if table := text(0, true); strings.Count(table, " ok\n") != 4 || table != text(80, true) {
		t.Errorf("-v must get all rows:\n%s", table)
	}
	if got := written(t, s,
		controlsocket.Query{Output: controlsocket.OutputJSON, TerminalWidth: 80}); !strings.HasPrefix(got,
		"{") {
		t.Errorf("JSON on a terminal: %s", got)
	}
}
