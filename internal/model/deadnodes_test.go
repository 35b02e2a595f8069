package model

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestOnlyTheNodesOfDeadPeersAreDead(t *testing.T) {
	record := Liveness{Peers: []Peer{{NodeName: "cut", State: PeerPartitioned}, {NodeName: "dead", State: PeerDead},
		{NodeName: "here"}, {NodeName: "late", State: PeerDead}, {NodeName: "new", State: PeerNew},
		{NodeName: "unheard", Unheard: true}, {NodeName: "without agent", State: PeerStopped}}}
	if got := record.DeadNodes(); !slices.Equal(got, []string{"dead", "late"}) {
		t.Errorf("dead are %v", got)
	}
}

func TestARecordRemembersWhenANodeHasFailed(t *testing.T) {
	var record Liveness
	for second, step := range []struct {
		state    PeerState
		failedAt time.Time
	}{
		{PeerHealthy, time.Time{}},
		{PeerDead, time.Unix(1, 0)},
		{PeerDead, time.Unix(1, 0)},
		{PeerNew, time.Time{}},
		{PeerPartitioned, time.Unix(4, 0)},
		{PeerDead, time.Unix(5, 0)},
	} {
		next := Liveness{Peers: []Peer{{NodeName: "z"}, {NodeName: "a", State: step.state}}}
		record = next.After(record, time.Unix(int64(second), 0))
		if peer, _ := record.Peer("a"); !peer.FailedAt.Equal(step.failedAt) {
			t.Errorf("in second %d, the node has failed at %v, want %v", second, peer.FailedAt, step.failedAt)
		}
	}
}

func TestSelectLeavesOutSilentNodes(t *testing.T) {
	for _, c := range []struct {
		name     string
		policy   TrafficPolicy
		backends []string
		want     string // from a node in zone a
	}{
		{"one of two", Cluster, []string{"3 ready node=dead", "4 ready"}, "forward 4; 3 no heartbeat from its node"},
		{"all", Cluster, []string{"3 ready node=dead", "4 ready node=dead"}, "forward 3 4"},
		{"the other one is not ready", Cluster, []string{"3 ready node=dead", "4"}, "forward 3; 4 not ready"},
		{"the other one terminates", Cluster, []string{"3 ready node=dead", "4 serving terminating"},
			"forward 3; 4 terminating, and others are ready"},
		{"the other one is of another port", Cluster, []string{"3 ready node=dead", "4 ready port=other"}, "forward 3"},
		{"the other one is of the other family", Cluster, []string{"3 ready node=dead", "4 ready ipv6"},
			"forward 3; 4 of the other IP family"},
		{"the same address elsewhere", Cluster, []string{"3 ready node=dead", "3 ready node=new"},
			"forward 3; 3 listed twice"},
		{"not ready there", Cluster, []string{"3 node=dead", "4 ready"}, "forward 4; 3 not ready"},
		{"the zone has no other", Cluster, []string{"3 ready node=dead zones=a", "4 ready zones=b"},
			"forward 4; 3 no heartbeat from its node"},
		{"Local", Local, []string{"3 ready node=dead", "4 ready here"}, "forward 4; 3 no heartbeat from its node"},
		{"Local, none here", Local, []string{"3 ready node=dead", "4 ready"},
			"drop; 3 no heartbeat from its node; 4 on another node, and the traffic policy is Local"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := service(t, c.policy, c.policy, c.backends...).withDeadNodes([]string{"dead"})
			if got := reasons(Select(s, atClusterIP, &Node{Name: "here", Zone: "a"}, Inside)); got != c.want {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}
		})
	}
	s := service(t, Cluster, Cluster, "3 ready node=dead", "4 ready").withDeadNodes([]string{"dead"})
	if got := reasons(Select(s, atClusterIP, &Node{Name: "dead"}, Inside)); got != "forward 3 4" {
		t.Errorf("the node itself uses its own endpoints: %s", got)
	}
	s.PublishNotReady = true
	if got := reasons(Select(s, atClusterIP, &Node{Name: "here"}, Inside)); got != "forward 3 4" {
		t.Errorf("publishNotReadyAddresses: %s", got)
	}
}

// cluster has a Service on each of three nodes, and one on all of them.
func cluster(t testing.TB) *Snapshot {
	return EmptySnapshot().Edit(func(e *Editor) {
		for i, specs := range [][]string{{"3 ready node=node1"}, {"3 ready node=node2"}, {"3 ready node=node3"},
			{"3 ready node=node1", "4 ready node=node2", "5 ready node=node3"}} {
			s := service(t, Cluster, Cluster, specs...)
			s.Name.Name = fmt.Sprint("s", i+1)
			e.SetService(s)
		}
	})
}

func text(t *testing.T, s *Snapshot) string {
	t.Helper()
	var b strings.Builder
	if err := s.WriteText(&b); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func changed(old, new *Snapshot) (names []string) {
	for _, c := range Diff(old, new).Services {
		names = append(names, c.Name.Name)
	}
	return names
}

func TestOnlyServicesOnTheSilentNodeChange(t *testing.T) {
	base := cluster(t)
	last := base.WithDeadNodes(nil, EmptySnapshot())
	next := func(what string, base *Snapshot, nodes []string, want ...string) {
		t.Helper()
		s := base.WithDeadNodes(nodes, last)
		if got := changed(last, s); !slices.Equal(got, want) {
			t.Errorf("%s: %v change, want %v", what, got, want)
		}
		if fresh := base.WithDeadNodes(nodes, EmptySnapshot()); text(t, s) != text(t, fresh) {
			t.Errorf("%s: got\n%s\nwant\n%s", what, text(t, s), text(t, fresh))
		}
		last = s
	}
	next("nothing new", base, nil)
	next("node2 dies", base, []string{"node2"}, "s2", "s4")
	next("the same again", base, []string{"node2"})
	base = base.Edit(func(e *Editor) {
		e.DeleteService(ServiceName{Name: "s2"})
		s := service(t, Cluster, Cluster, "6 ready node=node2")
		s.Name.Name = "s5"
		e.SetService(s)
	})
	next("Services come and go", base, []string{"node2"}, "s2", "s5")
	next("node3 dies too", base, []string{"node2", "node3"}, "s3", "s4")
	next("node2 is back", base, []string{"node3"}, "s4", "s5")
	next("all are back", base, nil, "s3", "s4")
	if last.services.root != base.services.root {
		t.Error("the Services are not those of the Builder")
	}
}

// BenchmarkSilentNode has 10,000 Services of 25 endpoints on 100 nodes.
func BenchmarkSilentNode(b *testing.B) {
	base := EmptySnapshot().Edit(func(e *Editor) {
		for i := range 10_000 {
			var specs []string
			for k := range 25 {
				specs = append(specs, fmt.Sprintf("%d ready node=node%d", k, (i+k*7)%100))
			}
			s := service(b, Cluster, Cluster, specs...)
			s.Name.Name = fmt.Sprint(i)
			e.SetService(s)
		}
	})
	healthy := base.WithDeadNodes(nil, EmptySnapshot())
	silent := base.WithDeadNodes([]string{"node7"}, healthy)
	b.Run("dies", func(b *testing.B) {
		for b.Loop() {
			base.WithDeadNodes([]string{"node7"}, healthy)
		}
		b.ReportMetric(float64(len(changed(healthy, silent))), "Services")
	})
	b.Run("other-change", func(b *testing.B) {
		for b.Loop() {
			changed(silent, base.WithDeadNodes([]string{"node7"}, silent))
		}
	})
}
