package announce_test

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"minato/internal/loadbalancer/announce"
	"minato/internal/model"
	"minato/test/kit/livenesstest"
)

// largeCluster returns a snapshot with one Service that uses direct server return. The first numPods nodes each run
// one of its pods.
func largeCluster(numNodes, numPods int) *model.Snapshot {
	var names []string
	for i := range numNodes {
		names = append(names, fmt.Sprint("node", i))
	}

	s := snapshot(pools(), nodes(names...), direct(sharer(80, model.TCP, names[:numPods]...)))
	unlisted := &model.Peer{SupportsDSR: true, SeenAllPeers: true}
	return livenesstest.With(s, model.Liveness{Self: names[0], Unlisted: unlisted})
}

func dsrMembers(s *model.Snapshot) []announce.DSRMember {
	return announce.New(s).Lookup(vip).DSRPorts([]netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")})[0].Members
}

func TestBothKindsOfRecordGiveTheSameMembers(t *testing.T) {
	s := largeCluster(model.MaxSmallClusterNodes, 10)
	if listed, unlisted := dsrMembers(heard(s)), dsrMembers(s); !slices.Equal(listed, unlisted) {
		t.Errorf("the members are %v, and were %v", unlisted, listed)
	}
}

func TestTheMembersAreBoundedAndStayAfterAScaleUp(t *testing.T) {
	const limit = announce.MaxDSRMembers
	before, after := dsrMembers(largeCluster(1000, limit)), dsrMembers(largeCluster(1000, 2*limit))
	for _, old := range before {
		if !slices.ContainsFunc(after, func(m announce.DSRMember) bool { return m.Node == old.Node }) {
			t.Errorf("%s is no longer a member", old.Node)
		}
	}

	all := dsrMembers(largeCluster(1000, 250))
	withShare := slices.DeleteFunc(slices.Clone(all), func(m announce.DSRMember) bool { return m.Weight == 0 })
	if len(all) != 2*limit || len(withShare) != limit {
		t.Errorf("%d members, of which %d have a share", len(all), len(withShare))
	}
}

func TestAStandInUsesItsOwnInterfaces(t *testing.T) {
	onNode := func(name, link string) model.L2Advertisement {
		return model.L2Advertisement{Nodes: model.Selectors{{{Key: name}}}, Interfaces: []string{link}}
	}
	config, all := pools(), nodes("a", "b")
	config.Pools[0].RestrictedByAdvertisements = true
	config.Pools[0].L2Advertisements = []model.L2Advertisement{onNode("a", "link-a"), onNode("b", "link-b")}
	for _, n := range all {
		n.Labels = map[string]string{n.Name: ""}
	}

	s := snapshot(config, all, sharer(80, model.TCP, "a", "b"))
	for _, self := range []string{"a", "b"} {
		corrections := map[netip.Addr]model.Correction{vip: model.StandIn}
		record := model.Liveness{Self: self, Standing: model.CutOff, Corrections: corrections}
		if a := announce.New(livenesstest.With(s, record)).Lookup(vip); a.Node != self || a.Interfaces[0] != "link-"+self {
			t.Errorf("%s plans %s on %v", self, a.Node, a.Interfaces)
		}
	}
}
