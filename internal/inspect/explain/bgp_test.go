package explain_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/trace"
)

// speakers is an explain.NodeSource that sees only the BGP sessions.
type speakers struct {
	explain.NopSource
	sessions []explain.Session
}

func (s speakers) Sessions([]string) []explain.Session { return s.sessions }

// sessionsOf reads the file "sessions" of a script, whose lines are NODE PEER STATE [REASON].
func sessionsOf(text string) (all []explain.Session) {
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		all = append(all, explain.Session{Node: f[0], Peer: f[1], State: explain.SessionState(f[2]),
			Reason: strings.Join(f[3:], " ")})
	}
	return all
}

func TestTheRouteOfThisMachineLeadsToAnEntryNode(t *testing.T) {
	script, err := txtar.ParseFile("testdata/bgp.txtar")
	if err != nil {
		t.Fatal(err)
	}
	w := world(t, append(append(common, "---\n"...), script.Files[0].Data...))
	w.LANAddrs = []netip.Addr{netip.MustParseAddr("172.30.0.1")}
	for gateway, want := range map[string]struct{ node, doubt string }{
		"172.30.0.13":  {"node3", ""},
		"172.30.0.254": {"node1", ""},
		"192.168.1.1":  {"node1", "this machine has no route to 192.0.2.1 through a node or a BGP peer"},
	} {
		w.LANClient = machine{gateway: netip.MustParseAddr(gateway)}
		r, err := trace.Explain(w, explain.Query{To: "192.0.2.1:80", From: "lan"})
		if err != nil || r.Node != want.node || r.Doubt != want.doubt || !r.HasMultipleEntryNodes() {
			t.Errorf("through %s: node %q, doubt %q, %+v, %v", gateway, r.Node, r.Doubt, r.BGP, err)
		}
	}
}
