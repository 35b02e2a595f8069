package installed

import (
	"net/netip"
	"strings"
	"testing"

	"minato/internal/inspect/report"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/layout"
)

func TestAHealthyClusterIsAFewLines(t *testing.T) {
	w := newWorld(t)
	leader := proxy
	leader.Leader, leader.EnabledComponents = true, []string{report.ComponentProxy, report.ComponentLoadBalancer}
	leader.Addresses = []report.Address{{Address: netip.MustParseAddr("192.0.2.1"), Node: "node1", Announced: true},
		{Address: netip.MustParseAddr("192.0.2.2"), Reason: "no endpoint"}}
	w.agent("node1", reporting(leader, nil))
	w.agent("node2", reporting(proxy, nil))
	s := w.status()
	s.APIServerURL, s.Components = "https://api",
		[]report.ClusterComponent{{Name: report.ComponentProxy, ServedBy: []string{"minato-agent"}},
			{Name: report.ComponentDNS, ServedBy: []string{"CoreDNS"}}, {Name: report.ComponentIngress}}
	expectText(t, s.formatForLayout(layout.Layout{Width: 80}), `healthy minato v2, 2 pods, agents on 2 nodes
pods 2 pods ok
served proxy, dns (by CoreDNS)
addresses 1 of 2 LoadBalancer IPs announced
api https://api
more -v shows the full tables`)

	for q, summary := range map[controlsocket.Query]bool{
		{Output: controlsocket.OutputText, TerminalWidth: 80}:                true,
		{Output: controlsocket.OutputText, TerminalWidth: 80, Verbose: true}: false,
		{Output: controlsocket.OutputText}:                                   true,
		{Output: controlsocket.OutputText, Verbose: true}:                    false,
		{Output: controlsocket.OutputJSON, TerminalWidth: 80}:                false,
	} {
		var b strings.Builder
		if _, err := w.open("").WriteStatus(t.Context(), q, &b); err != nil ||
			strings.Contains(b.String(), "agent-node2") == summary {
			t.Errorf("%+v: %v\n%s", q, err, &b)
		}
	}
}

func TestTheSummaryBeginsWithWhatIsWrong(t *testing.T) {
	w := newWorld(t)
	warning := proxy
	warning.Warnings = []report.ComponentError{{Part: "conntrack", Error: "almost full"}}
	w.agent("node1", reporting(warning, nil))
	w.agent("node2", crashing)
	w.agent("node3", crashing)
	w.agent("node4", guarded)
	w.agent("node5", reporting(report.Pod{Version: "v2", EnabledComponents: proxy.EnabledComponents,
		Problems: []report.ComponentError{{Part: "not ready", Error: "no Node"}}}, nil))
	s := w.status()
	s.APIServerURL, s.Problems = "https://api", []string{"dns: no ready endpoint"}
	expectText(t, s.formatForLayout(layout.Layout{Width: 80}), `unhealthy minato v2, 5 pods, agents on 5 nodes
problem dns: no ready endpoint
problem agent-node2 on node2, agent-node3 on node3: no answer: no socket
problem agent-node5 on node5: not ready: no Node
warning agent-node1 on node1: conntrack: almost full
pods 2 of 5 pods ok
api https://api
not checked agent-node4: the API does not allow pods/exec: a policy denied the
request
more -v shows the full tables`)
}
