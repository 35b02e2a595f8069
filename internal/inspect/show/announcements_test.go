package show_test

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"minato/internal/apply/status"
	"minato/internal/inspect/show"
	"minato/internal/model"
)

func TestAnnouncementsShowNodesPeersAndSessions(t *testing.T) {
	pool := func(name, addr string, onLAN ...model.L2Advertisement) model.Pool {
		a := netip.MustParseAddr(addr)
		return model.Pool{Name: name, Ranges: []model.AddrRange{{First: a, Last: a}}, RestrictedByAdvertisements: true,
			L2Advertisements: onLAN, BGPAdvertisements: []model.BGPAdvertisement{{AggregationLengthV4: 32}}}
	}
	w := world(t)
	w.Snapshot = w.Snapshot.Edit(func(e *model.Editor) {
		e.SetNode(&model.Node{Name: "node2", NetworkUnavailable: true})
		e.SetLoadBalancing(&model.LoadBalancing{
			Pools: []model.Pool{pool("routed", "172.30.0.210"), pool("both", "172.30.0.211", model.L2Advertisement{})},
			Peers: []model.BGPPeer{{Name: "tor", Session: model.BGPSession{Addr: netip.MustParseAddr("172.30.0.1")}}}})
	})
	w.Sessions = []status.BGPSession{{Node: "node1", Peer: "tor", Address: "172.30.0.1", Reason: "connection refused"}}
	v, err := show.NewView("announcements", w, model.ServiceName{})
	var text strings.Builder
	if err != nil || v.WriteText(&text) != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(`ADDRESS        NODE    POOL   SERVICES        OTHER NODES
172.30.0.211   node1   both   default/other   node2: node not Ready

ADDRESS        ADVERTISED BY BGP   POOL     SERVICES        OTHER NODES
172.30.0.210   node1 to tor        routed   default/web     node2: node condition NetworkUnavailable
172.30.0.211   node1 to tor        both     default/other   node2: node condition NetworkUnavailable

NODE    BGP PEER   ADDRESS      ROUTES   BFD   SINCE   STATE
node1   tor        172.30.0.1   0        -     -       warning: down: connection refused
`, text.String()); d != "" {
		t.Errorf("(-want +got):\n%s", d)
	}
	row, _ := json.Marshal(v.Rows.([]show.Announcement)[0])
	if d := cmp.Diff(`{"address":"172.30.0.210","pool":"routed","services":["default/web"],"bgp":{"entries":[{"node":`+
		`"node1","peers":["tor"],"sessions":[{"node":"node1","peer":"tor","address":"172.30.0.1","up":false,"since":`+
		`"0001-01-01T00:00:00Z","reason":"connection refused","routes":0}]}],"notBy":{"node2":"node condition `+
		`NetworkUnavailable"}}}`, string(row)); d != "" {
		t.Errorf("(-want +got):\n%s", d)
	}
}
