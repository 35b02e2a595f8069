package store

import (
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestAMirrorKeepsTheEventsOfFiveMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &HeartbeatMirror{values: map[string]*mvccpb.KeyValue{}, changed: make(chan struct{})}
		for second := int64(1); second <= 1000; second++ {
			synctest.Sleep(time.Second)
			m.applyWrite("lease", second, m.values["lease"], &mvccpb.KeyValue{})
		}
		if got := m.CompactRevision(); got != 699 {
			t.Errorf("after a write in each of 1,000 seconds, the history begins after revision %d, want 699", got)
		}
	})
}
