package announce_test

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/test/kit/livenesstest"
)

// sharer is a Service of policy Local at a port of vip. A lower port makes it older.
func sharer(port uint16, protocol model.Protocol, nodes ...string) *model.Service {
	s := local(balancer(fmt.Sprint("port", port), vip, nodes...))
	s.Created = time.Unix(int64(port), 0)
	s.Ports = []model.Port{{Port: port, Protocol: protocol}}
	s.Frontends[0].Addr, s.Frontends[0].Protocol = netip.AddrPortFrom(vip, port), protocol
	for i := range s.Slices[0].Backends {
		s.Slices[0].Backends[i].Protocol = protocol
	}
	return s
}

func direct(s *model.Service) *model.Service {
	s.DSR = true
	return s
}

// heard returns the snapshot with an agent of this release on each node, after some edits of them.
func heard(s *model.Snapshot, edits ...func(*model.Peer)) *model.Snapshot {
	var peers []model.Peer
	for n := range s.Nodes() {
		p := model.Peer{NodeName: n.Name, SupportsDSR: true, SeenAllPeers: true}
		for _, edit := range edits {
			edit(&p)
		}
		peers = append(peers, p)
	}
	return livenesstest.WithPeers(s, peers)
}

func only(node string, edit func(*model.Peer)) func(*model.Peer) {
	return func(p *model.Peer) {
		if p.NodeName == node {
			edit(p)
		}
	}
}

func TestTheOlderServiceKeepsItsTraffic(t *testing.T) {
	for _, hosts := range [][2]string{{"a", "b"}, {"b", "a"}} {
		older, younger := sharer(80, model.TCP, hosts[0]), sharer(81, model.TCP, hosts[1])
		a := announce.New(heard(snapshot(pools(), nodes("a", "b", "c"), older, younger))).Lookup(vip)

		if a.Node != hosts[0] || a.UnreachableFinding(older).Text != "" {
			t.Errorf("%s announces, want %s; the older Service is told %q", a.Node, hosts[0], a.UnreachableFinding(older))
		}
		want := "port 81/tcp gets no traffic at 192.0.2.200, because " + hosts[0] + " announces"
		if got := a.UnreachableFinding(younger); !strings.HasPrefix(got.Text, want) {
			t.Errorf("the younger Service is told %q", got)
		}
		if !slices.Contains(reasons(a), hosts[1]+": "+announce.OtherServiceHasPrecedence.String()) {
			t.Errorf("reasons: %q", reasons(a))
		}
	}
}

func TestWhichNodeAnnouncesASharedAddress(t *testing.T) {
	const tcp, udp = model.TCP, model.UDP
	for _, hosts := range [][3]string{{"a", "b", "c"}, {"b", "c", "a"}, {"c", "a", "b"}} {
		x, y, z := hosts[0], hosts[1], hosts[2]
		for _, c := range []struct {
			name           string
			older, younger *model.Service
			want           string
			unreached      bool
		}{
			{"one with the pods of both", sharer(80, tcp, x, y), sharer(81, tcp, y, z), y, false},
			{"that of the younger, if the older has no pod", sharer(80, tcp), sharer(81, tcp, z), z, false},
			{"a ready pod of the older", terminating(sharer(80, tcp, x, y), 0), sharer(81, tcp, x), y, true},
			{"direct server return reaches the younger", direct(sharer(80, tcp, x)), direct(sharer(81, tcp, y)), x, false},
			{"but not its UDP ports", direct(sharer(80, tcp, x)), direct(sharer(81, udp, y)), x, true},
		} {
			a := announce.New(heard(snapshot(pools(), nodes("a", "b", "c"), c.older, c.younger))).Lookup(vip)
			if a.Node != c.want || a.UnreachableFinding(c.older).Text != "" ||
				(a.UnreachableFinding(c.younger).Text != "") != c.unreached {
				t.Errorf("%s: %s announces, want %s; findings %q and %q", c.name, a.Node, c.want, a.UnreachableFinding(c.older),
					a.UnreachableFinding(c.younger))
			}
		}
	}
}

func TestAnotherNamespaceCannotMoveASharedAddress(t *testing.T) {
	all, older := nodes("a", "b", "c"), sharer(80, model.TCP, "a", "b", "c")
	want := announce.New(heard(snapshot(pools(), all, older))).Lookup(vip).Node
	for _, host := range []string{"a", "b", "c"} {
		younger := sharer(81, model.TCP, host)
		younger.Name.Namespace = "other"
		if got := announce.New(heard(snapshot(pools(), all, older, younger))).Lookup(vip).Node; got != want {
			t.Errorf("a pod on %s moves the address from %s to %s", host, want, got)
		}
	}
}

func TestAYoungerServiceKeepsNoAddressOnANodeThatLeaves(t *testing.T) {
	all := []*model.Node{node("a", leaving), node("b")}
	s := heard(snapshot(pools(), all, sharer(80, model.TCP, "a", "b"), sharer(81, model.TCP, "a")))
	if a := announce.New(s).Lookup(vip); a.Node != "b" || reasons(a)[0] != "a: "+announce.NodeLeaving.String() {
		t.Errorf("%s announces; reasons: %q", a.Node, reasons(a))
	}
}

func TestAFallbackOfDirectServerReturnIsReportedForTheYoungerService(t *testing.T) {
	older, younger := direct(sharer(80, model.TCP, "a")), direct(sharer(81, model.TCP, "b"))
	for _, unable := range []string{"a", "b"} {
		s := heard(snapshot(pools(), nodes("a", "b"), older, younger),
			only(unable, func(p *model.Peer) { p.SupportsDSR = false }))
		if a := announce.New(s).Lookup(vip); a.Node != "a" || a.UnreachableFinding(younger).Text == "" {
			t.Errorf("without %s: %s announces; the younger Service is told %q", unable, a.Node, a.UnreachableFinding(younger))
		}
	}
}

func TestOnlyNodesWithTheOlderServicesPodsAdvertiseByBGP(t *testing.T) {
	older, younger := sharer(80, model.TCP, "a"), sharer(81, model.TCP, "b")
	a := announce.New(routedSnapshot(routed(), node("a"), older, younger)).Lookup(vip)
	if len(a.Routes("a")) == 0 || len(a.Routes("b")) > 0 {
		t.Errorf("a has the routes %v, and b %v", a.Routes("a"), a.Routes("b"))
	}
	if a.UnreachableFinding(older).Text != "" ||
		!strings.Contains(a.UnreachableFinding(younger).Text, "traffic that enters at a") {
		t.Errorf("findings %q and %q", a.UnreachableFinding(older), a.UnreachableFinding(younger))
	}
}

// edgePools lets only the nodes with the label edge announce.
func edgePools() *model.LoadBalancing {
	l := pools()
	l.Pools[0].RestrictedByAdvertisements = true
	l.Pools[0].L2Advertisements = []model.L2Advertisement{{Nodes: model.Selectors{{{Key: "edge"}}}}}
	return l
}

func atEdge(n *model.Node) { n.Labels = map[string]string{"edge": ""} }

func TestWhenANodeWithoutAPodAnnounces(t *testing.T) {
	all := []*model.Node{node("a", atEdge), node("b", atEdge), node("c"), node("d")}
	web := func(hosts ...string) *model.Service { return direct(sharer(80, model.TCP, hosts...)) }
	deaf := func(p *model.Peer) { p.SeenAllPeers = false }
	silent := func(p *model.Peer) { p.State = model.PeerDead }
	unable := func(p *model.Peer) { p.SupportsDSR = false }
	for _, c := range []struct {
		name    string
		service *model.Service
		peers   []func(*model.Peer)
		want    string // the nodes that may announce
	}{
		{"no edge node has a pod", web("c"), nil, "ab"},
		{"one has", web("b", "c"), nil, "b"},
		{"that one is silent", web("b", "c"), []func(*model.Peer){only("b", silent)}, "a"},
		{"one cannot pass packets on", web("c"), []func(*model.Peer){only("a", unable)}, "b"},
		{"the pod's node cannot receive them", web("c"), []func(*model.Peer){only("c", unable)}, ""},
		{"without direct server return", sharer(80, model.TCP, "c"), nil, ""},
		{"no agent has heard all others", web("c"), []func(*model.Peer){deaf}, ""},
		{"only one has not", web("c"), []func(*model.Peer){only("a", deaf)}, "ab"},
	} {
		got := announce.New(heard(snapshot(edgePools(), all, c.service), c.peers...)).Lookup(vip).Node
		if !strings.Contains(c.want, got) || got == "" && c.want != "" {
			t.Errorf("%s: %q announces, want one of %q", c.name, got, c.want)
		}
	}
}

func TestWhyNoEdgeNodeAnnounces(t *testing.T) {
	s := snapshot(edgePools(), []*model.Node{node("a", atEdge), node("b")}, direct(sharer(80, model.TCP, "b")))
	for want, edit := range map[announce.Reason]func(*model.Peer){
		announce.NoDSRSupport:  func(p *model.Peer) { p.SupportsDSR = false },
		announce.AgentsUnheard: func(p *model.Peer) { p.SeenAllPeers = false },
	} {
		if got := reasons(announce.New(heard(s, edit)).Lookup(vip)); got[0] != "a: "+want.String() {
			t.Errorf("reasons %q, want %s", got, want)
		}
	}
}

// The oracle for older agents is the plan of a cluster that has only such agents.
func TestOldAndNewAgentsElectTheSameNode(t *testing.T) {
	names := []string{"a", "b", "c", "d"}
	all := []*model.Node{node("a", atEdge), node("b", atEdge), node("c"), node("d")}
	rapid.Check(t, func(t *rapid.T) {
		s := snapshot(rapid.SampledFrom([]*model.LoadBalancing{pools(), edgePools()}).Draw(t, "pools"), all)
		plan, peers := announce.New(s), heard(s).Liveness.Peers

		for range rapid.IntRange(1, 8).Draw(t, "changes") {
			if rapid.Bool().Draw(t, "service") {
				hosts := rapid.SliceOfDistinct(rapid.SampledFrom(names), rapid.ID).Draw(t, "hosts")
				svc := sharer(rapid.Uint16Range(80, 82).Draw(t, "port"), model.TCP, hosts...)
				svc.DSR = rapid.Bool().Draw(t, "direct")
				s = s.Edit(func(e *model.Editor) { e.SetService(svc) })
			} else {
				peers = slices.Clone(peers)
				p := &peers[rapid.IntRange(0, len(peers)-1).Draw(t, "agent")]
				p.SeenAllPeers, p.SupportsDSR = rapid.Bool().Draw(t, "heard all"), rapid.Bool().Draw(t, "spreads")
				p.State = model.PeerState(rapid.IntRange(0, int(model.PeerStopped)).Draw(t, "state"))
			}

			s = livenesstest.WithPeers(s, peers)
			plan = plan.Next(s)
			if d := cmp.Diff(text(announce.New(s)), text(plan)); d != "" {
				t.Fatalf("-new +next:\n%s", d)
			}
		}
	})
}
