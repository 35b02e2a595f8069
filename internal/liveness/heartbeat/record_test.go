//go:build linux

package heartbeat

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"minato/internal/model"
)

func TestEachDetectorLingersAfterTheClusterHasLeftItsSizes(t *testing.T) {
	var snapshot *model.Snapshot
	now := time.Now()
	h := New(Config{Self: Member{Name: "node0"}, Verdicts: &memoryLease{}, Snapshot: func() *model.Snapshot { return snapshot }})
	h.now = func() time.Time { return now }

	const limit = model.MaxSmallClusterNodes
	for i, step := range []struct {
		after         time.Duration
		nodes         int
		members       int // of the mesh
		usesObservers bool
	}{
		{0, limit + 1, 0, true},
		{0, limit, limit, true},
		{lingerPeriod, limit, limit, false},
		{0, 50 * limit, limit, true},
		{lingerPeriod / 2, limit, limit, true},
		{lingerPeriod / 2, limit + 1, limit, true},
		{lingerPeriod, limit + 1, 0, true},
	} {
		now = now.Add(step.after)
		snapshot = model.EmptySnapshot().Edit(func(e *model.Editor) {
			for n := range step.nodes {
				e.SetNode(&model.Node{Name: fmt.Sprint("node", n), Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.1")}})
			}
		})

		h.runRound(new(net.UDPConn), postbox{})
		if len(h.members) != step.members || (h.observation != nil) != step.usesObservers {
			t.Errorf("step %d: %d members, and observers: %t", i, len(h.members), h.observation != nil)
		}
		if len(h.members) > 0 && !h.members[0].KnownDown {
			t.Errorf("step %d: a NotReady node is not known to be down", i)
		}
	}
}
