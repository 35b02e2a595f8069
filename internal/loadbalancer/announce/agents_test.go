package announce_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/test/kit/livenesstest"
)

func withAgents(s *model.Snapshot, nodes ...string) *model.Snapshot {
	return s.Edit(func(e *model.Editor) {
		for _, n := range nodes {
			e.SetAgent(n, true)
		}
	})
}

// large is a cluster with load balancers at the first addresses of the pool.
func large(nodeCount, addresses int) (s *model.Snapshot, names []string) {
	for i := range nodeCount {
		names = append(names, fmt.Sprint("n", i))
	}
	var services []*model.Service
	for a := vip; len(services) < addresses; a = a.Next() {
		services = append(services, balancer(fmt.Sprint("s", len(services)), a, "n0"))
	}
	return snapshot(pools(), nodes(names...), services...), names
}

// Agents of earlier releases do not know the agents' Service. An address that they give to a node with an agent must
// stay there, or two nodes would announce it during an update.
func TestOnlyNodesWithAnAgentAnnounce(t *testing.T) {
	for _, size := range []int{4, 300} {
		s, names := large(size, 50)
		live := names[:size/2]
		before, moved := announce.New(s), 0
		for _, a := range before.Next(withAgents(s, live...)).Announcements() {
			old := before.Lookup(a.Addr).Node
			if !slices.Contains(live, a.Node) || slices.Contains(live, old) && a.Node != old {
				t.Errorf("%s is announced by %q, and was by %s", a.Addr, a.Node, old)
			}
			if a.Node == old {
				continue
			}
			if moved++; !slices.Contains(reasons(a), old+": no ready minato-agent runs on the node") || a.CanForward(old) {
				t.Errorf("%s has no reason for %s in %q", a.Addr, old, reasons(a))
			}
		}
		if moved == 0 {
			t.Errorf("with %d nodes, no address was on a node without an agent", size)
		}
	}
}

func TestHeartbeatsGoBeforeTheAgentsService(t *testing.T) {
	s := withAgents(snapshot(pools(), nodes("a", "b"), local(balancer("web", vip, "b"))), "a")
	for name, c := range map[string]struct {
		peers []model.Peer
		want  string
	}{
		"never heard":                 {[]model.Peer{{NodeName: "a"}}, ""},
		"heard before it is ready":    {[]model.Peer{{NodeName: "a"}, {NodeName: "b"}}, "b"},
		"heard by nobody but itself":  {[]model.Peer{{NodeName: "b"}}, ""},
		"heard before, and then gone": {[]model.Peer{{NodeName: "a"}, {NodeName: "b", State: model.PeerStopped}}, ""},
	} {
		if a := announce.New(livenesstest.WithPeers(s, c.peers)).Lookup(vip); a.Node != c.want {
			t.Errorf("%s: announced by %q, want %q", name, a.Node, c.want)
		}
	}
}

// The cluster has more nodes than a shortlist, and the changes prefer the announcers, so that shortlists run out.
func TestChangesOfNodesGiveTheSamePlanAsPlanningAnew(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s, names := large(rapid.IntRange(1, 16).Draw(t, "nodes"), 2)
		p := announce.New(s)
		for range rapid.IntRange(1, 40).Draw(t, "rounds") {
			for range rapid.IntRange(1, 3).Draw(t, "changes") {
				name := rapid.SampledFrom(names).Draw(t, "node")
				if a := p.Lookup(vip); a != nil && a.Node != "" && rapid.Bool().Draw(t, "announcer") {
					name = a.Node
				}
				s = anyChange(t, s, name, names)
			}
			p = p.Next(s)
			if got, want := text(p), text(announce.New(s)); got != want {
				t.Fatalf("-new +next:\n%s", cmp.Diff(want, got))
			}
		}
	})
}

func anyChange(t *rapid.T, s *model.Snapshot, name string, names []string) *model.Snapshot {
	kinds := []string{"delete", "delete", "node", "node", "agent", "service", "pools", "peers"}
	kind := rapid.SampledFrom(kinds).Draw(t, "kind")
	if kind == "peers" {
		state := model.PeerState(rapid.IntRange(0, int(model.PeerStopped)).Draw(t, "state"))
		peers := []model.Peer{{NodeName: name, State: state}, {NodeName: "z"}}
		return livenesstest.WithPeers(s, peers[:rapid.IntRange(0, 2).Draw(t, "")])
	}
	return s.Edit(func(e *model.Editor) {
		switch kind {
		case "delete":
			e.DeleteNode(name)
		case "node":
			e.SetNode(node(name, rapid.SampledFrom([]func(*model.Node){func(*model.Node) {}, unready, excluded, leaving,
				func(n *model.Node) { n.Labels = map[string]string{"rack": "one"} }}).Draw(t, "edit")))
		case "agent":
			e.SetAgent(name, rapid.Bool().Draw(t, "live"))
		case "service":
			e.SetService(anyService(t, fmt.Sprint("s", rapid.IntRange(0, 3).Draw(t, "service")), names))
		case "pools":
			l, rack := pools(), model.Selector{{Key: "rack"}}
			l.Pools[0].RestrictedByAdvertisements = true
			l.Pools[0].L2Advertisements = []model.L2Advertisement{rapid.SampledFrom([]model.L2Advertisement{{},
				{Nodes: model.Selectors{rack}}, {Preferred: []model.NodePreference{{Weight: 1, Nodes: rack}}}}).Draw(t, "")}
			e.SetLoadBalancing(l)
		}
	})
}

func TestANodeThatChangesConcernsOnlyAddressesForWhichItIsAmongTheBest(t *testing.T) {
	s, _ := large(1000, 50)
	p := announce.New(s)
	name := p.Lookup(vip).Node
	next, planned := p.Next(s.Edit(func(e *model.Editor) { e.SetNode(node(name, unready)) })), 0
	next.Diff(p, func(netip.Addr, *announce.Announcement, *announce.Announcement) { planned++ })
	if next.Lookup(vip).Node == name || planned > 5 {
		t.Errorf("%d of 50 addresses were planned anew, and %s is on %s", planned, vip, next.Lookup(vip).Node)
	}
}
