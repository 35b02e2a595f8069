package control

import (
	"strings"
	"testing"
	"time"

	"minato/internal/apply/status"
	"minato/internal/inspect/report"
)

func TestStatusShowsHowFarAndForHowLongAComponentIsBehind(t *testing.T) {
	now := time.Unix(1000, 0)
	ago := func(seconds int64) time.Time { return time.Unix(1000-seconds, 0) }
	for name, tt := range map[string]struct {
		of      report.ComponentStatus
		frozen  string // line below the table
		row     string
		healthy bool
	}{
		"up to date": {report.ComponentStatus{Entry: status.Entry{AppliedRevision: 9, Since: ago(5)}}, "", "9 0 5s ok", true},
		"just behind": {report.ComponentStatus{Entry: status.Entry{AppliedRevision: 8, Since: ago(5), BehindSince: ago(2)},
			RevisionsBehind: 1}, "",
			"8 1 (2s) 5s ok", true},
		"a request unmet": {report.ComponentStatus{Entry: status.Entry{AppliedRevision: 9, Since: ago(5), Note: "web waits"}},
			"",
			"9 0 5s ok; web waits", true},
		"behind for long": {report.ComponentStatus{Entry: status.Entry{AppliedRevision: 7,
			Since: ago(40), BehindSince: ago(30)},
			RevisionsBehind: 2},
			"", "7 2 (30s) 40s behind", false},
		"failing": {report.ComponentStatus{Entry: status.Entry{AppliedRevision: 8, Since: ago(5), BehindSince: ago(2),
			Error: "no room"}, RevisionsBehind: 1}, "", "8 1 (2s) 5s no room", false},
		"frozen": {report.ComponentStatus{Entry: status.Entry{AppliedRevision: 9, Since: ago(5)}, Frozen: true}, "",
			"9 0 5s frozen", false},
		"a node was stopped": {report.ComponentStatus{Entry: status.Entry{AppliedRevision: 9, Since: ago(5)}},
			"\nnode1: stopped\n",
			"9 0 5s ok", false},
	} {
		t.Run(name, func(t *testing.T) {
			tt.of.Node, tt.of.Component = "node1", "dns"
			s := clusterStatus{Revision: 9, Components: []report.ComponentStatus{tt.of}, nodeConditionsText: tt.frozen}
			var b strings.Builder
			if err := s.writeText(&b, now); err != nil {
				t.Fatal(err)
			}
			row := strings.Join(strings.Fields(strings.Split(b.String(), "\n")[3]), " ")
			if want := "node1 dns " + tt.row; row != want || !strings.HasSuffix(b.String(), tt.frozen) {
				t.Errorf("got row %q, want %q, in\n%s", row, want, b.String())
			}
			if s.isHealthy(now) != tt.healthy {
				t.Errorf("healthy: %t", !tt.healthy)
			}
		})
	}
}

func TestAProblemOfAPartIsNotHealthy(t *testing.T) {
	s := clusterStatus{Problems: []report.ComponentError{{Node: "node1", Part: "ingress proxy",
		Error: "port 80 is taken"}}}
	var b strings.Builder
	if err := s.writeText(&b, time.Now()); err != nil || !strings.Contains(b.String(), "port 80 is taken") ||
		s.isHealthy(time.Now()) {
		t.Errorf("healthy %t, %v:\n%s", s.isHealthy(time.Now()), err, b.String())
	}
}

func TestANodeThatHasReportedNothingYetIsNotHealthy(t *testing.T) {
	s := clusterStatus{nodeCount: 2, Components: []report.ComponentStatus{{Entry: status.Entry{Component: "addresses"}},
		{Entry: status.Entry{Node: "node1"}}}}
	if s.isHealthy(time.Now()) {
		t.Error("healthy with node1 alone of 2")
	}
	s.Components = append(s.Components, report.ComponentStatus{Entry: status.Entry{Node: "node2"}})
	if !s.isHealthy(time.Now()) {
		t.Error("not healthy with both")
	}
}

func TestASessionThatIsDownIsOnlyAWarning(t *testing.T) {
	var s clusterStatus
	s.setBGPSessions([]status.BGPSession{{Node: "node1", Peer: "tor", Reason: "connection refused"}})
	var b strings.Builder
	if err := s.writeText(&b, time.Now()); err != nil || !s.isHealthy(time.Now()) || len(s.Warnings) != 1 ||
		!strings.Contains(b.String(), "warning: down: connection refused") {
		t.Errorf("healthy %t, %v:\n%s", s.isHealthy(time.Now()), err, b.String())
	}
}
