package report

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"minato/internal/apply/status"
)

func TestSessionsAsText(t *testing.T) {
	up := status.BGPSession{Node: "node1", Peer: "tor", Address: "192.0.2.1", Up: true, Routes: 7, Since: time.Unix(60, 0)}
	down := status.BGPSession{Node: "node2", Peer: "tor", Address: "192.0.2.1", Reason: "connection refused"}
	noBFD := up
	noBFD.BFD = "down"
	var many []status.BGPSession
	for i := range 60 {
		many = append(many, up)
		many[i].Node = fmt.Sprint("n", i)
	}
	const header = "\nNODE BGP PEER ADDRESS ROUTES BFD SINCE STATE\n"
	const downRow = "node2 tor 192.0.2.1 0 - - warning: down: connection refused\n"
	const downWarning = "the BGP session of node2 with peer tor is down: connection refused"
	for name, tt := range map[string]struct {
		all            []status.BGPSession
		text, warnings string
	}{
		"none": {},
		"up":   {[]status.BGPSession{up}, header + "node1 tor 192.0.2.1 7 - 1970-01-01T00:01:00Z up\n", ""},
		"down comes before BFD": {[]status.BGPSession{noBFD, down},
			header + "node1 tor 192.0.2.1 7 down 1970-01-01T00:01:00Z warning: up, but BFD is down\n" + downRow,
			downWarning + " (2 of 2 sessions with this peer have a problem)"},
		"many": {many, "\n60 of 60 BGP sessions are up without a warning; -o json lists all\n", ""},
		"many, and one is down": {append(many, down),
			header + downRow + "60 of 61 BGP sessions are up without a warning; -o json lists all\n", downWarning},
	} {
		var text, squeezed strings.Builder
		if err := WriteSessions(&text, tt.all); err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(text.String()) {
			squeezed.WriteString(strings.Join(strings.Fields(line), " ") + "\n")
		}
		got := []string{squeezed.String(), strings.Join(SessionWarnings(tt.all), "\n")}
		if d := cmp.Diff([]string{tt.text, tt.warnings}, got); d != "" {
			t.Errorf("%s (-want +got):\n%s", name, d)
		}
	}
}
