package agent

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"minato/internal/model"
	"minato/internal/source"
)

func TestOnlyClustersOfUpToAHundredNodesHaveHeartbeatsBetweenAll(t *testing.T) {
	a := newAgent(t, "172.30.0.11", netip.MustParseAddrPort("172.30.0.10:6443"))
	members := a.newHeartbeatMemberLister()
	if all := members(); len(all) != 1 || all[0].Name != "node1" || !all[0].KnownDown {
		t.Errorf("the only node, which is not Ready: %+v", all)
	}
	for _, count := range []int{100, 101} {
		var nodes []*model.Node
		for i := range count {
			nodes = append(nodes, &model.Node{Name: fmt.Sprint("node", i), Addrs: []netip.Addr{netip.MustParseAddr("172.30.0.1")}})
		}
		a.snapshotBuilder.Update(func(b *source.Batch) { b.Nodes.Replace(nodes) })
		if all := members(); len(all) != count%101 {
			t.Errorf("%d of %d nodes have heartbeats", len(all), count)
		}
	}
}

func TestAKeyThatIsTooShortIsRefused(t *testing.T) {
	a := newAgent(t, "172.30.0.11", netip.MustParseAddrPort("172.30.0.10:6443"))
	a.Components, a.HeartbeatKeyFile = AllComponents, filepath.Join(t.TempDir(), "key")
	if key, err := a.HeartbeatKey(); err != nil || a.startHeartbeats(model.Node{}, key) != a.snapshotBuilder {
		t.Errorf("without a key: %v", err)
	}
	if err := os.WriteFile(a.HeartbeatKeyFile, []byte("short"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := a.HeartbeatKey(); err == nil {
		t.Error("a short key is accepted")
	}
}
