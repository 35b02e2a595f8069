package controllers

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestALateLeaseCountsAsRenewedOnlyWhileItsNodeIsAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := renewalCounter{overdueAfter: 4 * time.Second, lastByNode: map[string]renewal{}}
		for _, step := range []struct {
			what    string
			after   time.Duration
			version string
			alive   bool
			want    int64
		}{
			{"unknown Node", 0, "", false, 0},
			{"first Lease is late", 0, "", true, 1},
			{"renewed", time.Second, "7", false, 2},
			{"not late yet", time.Second, "7", true, 2},
			{"stalled", time.Minute, "7", true, 3},
			{"killed", time.Minute, "7", false, 3},
			{"Lease deleted", time.Second, "", false, 3},
			{"back", time.Second, "9", true, 4},
		} {
			synctest.Sleep(step.after)
			r.isNodeAlive = func(string) bool { return step.alive }
			if got := r.observe("node1", step.version); got != step.want {
				t.Errorf("%s: %d renewals, want %d", step.what, got, step.want)
			}
		}
	})
}
