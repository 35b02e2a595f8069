package status

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"minato/internal/model"
)

type revisions struct {
	newest  atomic.Uint64
	changed chan struct{}
}

func (r *revisions) Current() *model.Snapshot { return &model.Snapshot{Revision: r.newest.Load()} }

func (r *revisions) Subscribe() (<-chan struct{}, func()) { return r.changed, func() {} }

func TestAComponentIsBehindFromTheFirstRevisionThatItHasNotApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, source := new(Board), &revisions{changed: make(chan struct{})}
		b.Report("node1", "nftables", 0, nil)
		go b.Follow(t.Context(), source)
		synctest.Sleep(time.Minute)
		first := time.Now()
		for range 2 {
			source.newest.Add(1)
			source.changed <- struct{}{}
			synctest.Sleep(time.Minute)
		}
		if got := b.Entries()[0].BehindSince; !got.Equal(first) {
			t.Errorf("behind since %s, want %s", got, first)
		}
	})
}
