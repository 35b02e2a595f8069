package installed

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/report"
	"minato/internal/model"
)

func TestAgentsAreAskedAboutDirectServerReturn(t *testing.T) {
	const answer = `{"Direct": {"shares": [{"node": "node2"}]}}`
	w, both := newWorld(t), proxy
	both.EnabledComponents = []string{report.ComponentProxy, report.ComponentLoadBalancer}
	w.agent("node1", reporting(both, map[string]string{"/inspect/kernel": answer}))
	in := explain.World{Snapshot: model.EmptySnapshot()}
	w.open("").Attach(t.Context(), &in)

	got, err := in.Nodes.DSR("node1", explain.Frontend{Scope: model.Outside})
	if d := cmp.Diff(explain.DSR{Shares: []explain.NodeShare{{Node: "node2"}}}, got); d != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, d)
	}
}
