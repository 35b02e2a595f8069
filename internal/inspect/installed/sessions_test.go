package installed

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/apply/status"
	"minato/internal/inspect/explain"
	"minato/internal/inspect/report"
	"minato/internal/model"
)

// speakers adds a leader whose session is up, an agent whose session is down, and one that reports no sessions.
func (w world) speakers(answers map[string]string, addresses ...report.Address) {
	agent := report.Pod{Version: "v2", EnabledComponents: []string{"loadbalancer"}, Serving: true}
	w.agent("node3", reporting(agent, answers))
	agent.Sessions = []status.BGPSession{{Node: "node2", Peer: "tor", Address: "10.0.0.254", Reason: "connection refused"}}
	w.agent("node2", reporting(agent, answers))
	agent.Sessions = []status.BGPSession{{Node: "node1", Peer: "tor", Address: "10.0.0.254",
		Up: true, Routes: 2, BFD: "up"}}
	agent.Leader, agent.Addresses = true, addresses
	w.agent("node1", reporting(agent, answers))
}

func TestStatusJudgesRoutesByTheSessions(t *testing.T) {
	address := func(last byte, onLAN, reason string, more int, nodes ...string) report.Address {
		a := report.Address{Address: netip.AddrFrom4([4]byte{192, 0, 2, last}), Services: []string{"default/web"},
			Node: onLAN, Announced: reason == "", Reason: reason,
			BGP: &report.BGPRouting{BGPOnly: onLAN == "", Reason: reason, OmittedAdvertisers: more}}
		for _, n := range nodes {
			a.BGP.Advertisers = append(a.BGP.Advertisers, report.AdvertisingNode{Node: n, Peers: []string{"tor"}})
		}
		return a
	}
	w := newWorld(t)
	w.speakers(nil, address(1, "", "", 0, "node1", "node2"), address(2, "", "", 0, "node2"),
		address(3, "", "", 0, "node2", "node3"), address(4, "", "node1: no peer", 0), address(5, "node1", "", 0, "node1"),
		address(6, "node1", "", 0, "node2"), address(7, "", "", 40, "node1", "node2"))
	s := w.status()
	_, got, _ := strings.Cut(s.formatVerbose(), "\nADDRESS")
	expectText(t, got, `SERVICES ANNOUNCED BY
192.0.2.1 default/web BGP: node1
192.0.2.2 default/web BGP: no node: all BGP sessions for it are down
192.0.2.3 default/web BGP: no node: no BGP session for it is known to be up; not all agents have reported theirs
192.0.2.4 default/web BGP: no node: node1: no peer
192.0.2.5 default/web LAN: node1; BGP: node1
192.0.2.6 default/web LAN: node1; BGP: no node: all BGP sessions for it are down
192.0.2.7 default/web BGP: node1 and up to 40 more

NODE BGP PEER ADDRESS ROUTES BFD SINCE STATE
node1 tor 10.0.0.254 2 up - up
node2 tor 10.0.0.254 0 - - warning: down: connection refused

warning: the BGP session of node2 with peer tor is down: connection refused`)
	var announced, troubled []bool
	for _, a := range s.Addresses {
		announced, troubled = append(announced, a.Announced), append(troubled, a.Problem() != "")
	}
	if !s.Healthy || !cmp.Equal(announced, []bool{true, false, false, false, true, true, true}) ||
		!cmp.Equal(troubled, []bool{false, true, true, true, false, true, false}) {
		t.Errorf("healthy %t, announced %v, with a problem %v", s.Healthy, announced, troubled)
	}
}

func TestOfTwoAgentsOnANodeTheOneWithTheSessionCounts(t *testing.T) {
	pod := func(up bool) PodStatus {
		return PodStatus{Report: &report.Pod{Sessions: []status.BGPSession{{Node: "node1", Peer: "tor", Up: up}}}}
	}
	if all := mergeSessions([]PodStatus{pod(false), pod(true), {}}); len(all) != 1 || !all[0].Up {
		t.Error(all)
	}
}

func TestExplainGetsSessionsAndLabelsFromTheAgents(t *testing.T) {
	pools, _ := json.Marshal(report.Pools{NodeLabels: map[string]map[string]string{"node1": {"rack": "left"}},
		LoadBalancing: model.LoadBalancing{Peers: []model.BGPPeer{{Session: model.BGPSession{Password: "secret"}}}}})
	if strings.Contains(string(pools), "secret") {
		t.Errorf("an agent sends a password: %s", pools)
	}
	w := newWorld(t)
	w.speakers(map[string]string{"/inspect/pools": string(pools)})
	in := explain.World{Snapshot: model.EmptySnapshot().Edit(func(e *model.Editor) {
		e.SetNode(&model.Node{Name: "node1"})
	})}
	w.open("").Attach(t.Context(), &in)
	want := []explain.Session{{Node: "node1", Peer: "tor", State: explain.SessionUp},
		{Node: "node2", Peer: "tor", State: explain.SessionDown, Reason: "connection refused"}}
	if d := cmp.Diff(want, in.Nodes.Sessions([]string{"node1", "node2", "node3", "without-agent"})); d != "" {
		t.Errorf("(-want +got):\n%s", d)
	}
	if s := in.Snapshot; len(s.LoadBalancing.Peers) != 1 || s.NodeByName("node1").Labels["rack"] != "left" {
		t.Errorf("peers %v, node %v", s.LoadBalancing.Peers, s.NodeByName("node1"))
	}
}
