package store

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
)

const (
	// compactInterval is how often old revisions are deleted, as in kube-apiserver. A revision is deleted 5 to 10 minutes
	// after it was superseded.
	compactInterval = 5 * time.Minute
	// maxCompactAfterBytes is the most that may be written before the store is compacted ahead of schedule.
	maxCompactAfterBytes = 32 << 20
	// housekeepingPause is the minimum time between two rounds of the housekeeper.
	housekeepingPause = 100 * time.Millisecond
	// compactKey is the etcd key in which kube-apiserver records the revision of its last compaction.
	compactKey = "compact_rev_key"
)

// housekeeper deletes old revisions, gives free space back, and decides whether the store is full. Only one goroutine
// uses it at a time.
type housekeeper struct {
	*Store
	compactAfterBytes int64 // writing this much triggers a compaction by size

	// etcd's revision when each kind of compaction last ran.
	revisionAtTimeCompaction, revisionAtSizeCompaction int64
	// The value of quotaMeter.bytesWritten when each of these operations last ran.
	writtenAtHistoryDeletion, writtenAtSizeCompaction, writtenAtForcedCommit int64

	lastDefrag time.Time
}

// run compacts the store after writes and at every tick, until ctx is canceled.
func (h *housekeeper) run(ctx context.Context, every time.Duration) {
	ticker := time.NewTicker(every)
	defer ticker.Stop()

	for {
		var err error
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			err = errors.Join(h.compactByTime(ctx), h.enforceQuota(ctx, recheckAlways))
		case <-h.meter.writeSignal:
			err = errors.Join(h.compactBySize(ctx), h.enforceQuota(ctx, recheckIfShrunk))
		}

		pause := housekeepingPause
		if err != nil && ctx.Err() == nil {
			h.log.Warn("compacting the store failed; trying again", "error", err)
			pause = 10 * time.Second
			h.meter.writeSignal.Notify() // retry after the pause, even without a new write
		}

		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

// compactByTime requests a snapshot only if there are more than minRevisionsForSnapshot new revisions.
const minRevisionsForSnapshot = 200

// compactByTime deletes the revisions that were superseded before its previous call.
func (h *housekeeper) compactByTime(ctx context.Context) error {
	old := h.revisionAtTimeCompaction
	next, err := h.bumpRevision(ctx) // as in upstream, old revisions must expire even if nothing is written
	if err != nil {
		return err
	}
	h.revisionAtTimeCompaction = next
	if next-old > minRevisionsForSnapshot {
		h.requestSnapshot() // lets etcd drop the entries of its log
	}
	return h.compact(ctx, old)
}

// compactBySize runs once per compactAfterBytes written, and deletes the revisions that were superseded before its
// previous run.
func (h *housekeeper) compactBySize(ctx context.Context) error {
	written := h.meter.bytesWritten.Load()
	if written-h.writtenAtSizeCompaction < h.compactAfterBytes {
		return nil
	}

	old := h.revisionAtSizeCompaction
	h.writtenAtSizeCompaction = written
	h.revisionAtSizeCompaction = h.etcd.Server.KV().Rev()

	// etcd keeps log entries in memory and on disk until the next snapshot. It schedules snapshots by the number of
	// entries, however large they are, so request one now.
	h.requestSnapshot()
	return h.compact(ctx, old)
}

// requestSnapshot makes etcd take a snapshot after its next write. ForceSnapshot, the only API for this, sets a flag
// without a lock. That data race is harmless, because etcd clears the flag only just before it takes a snapshot.
//
//go:norace
func (h *housekeeper) requestSnapshot() { h.etcd.Server.ForceSnapshot() }

// compact deletes the history before a revision, unless a backup may still read it.
func (h *housekeeper) compact(ctx context.Context, revision int64) error {
	if h.activeDumps.Load() > 0 {
		return nil
	}
	return h.compactNow(ctx, revision)
}

func (h *housekeeper) compactNow(ctx context.Context, revision int64) error {
	if revision <= h.CompactRevision() {
		return nil
	}
	_, err := h.etcd.Server.Compact(ctx, &etcdserverpb.CompactionRequest{Revision: revision, Physical: true})
	if err != nil && !errors.Is(err, mvcc.ErrCompacted) {
		return fmt.Errorf("compact the store: %w", err)
	}
	return nil
}

// bumpRevision creates a revision without changing an object, and returns it. It works in a full store too.
func (s *Store) bumpRevision(ctx context.Context) (int64, error) {
	answer, err := s.etcd.Server.Put(ctx, &etcdserverpb.PutRequest{
		Key:   []byte(compactKey),
		Value: strconv.AppendInt(nil, s.CompactRevision(), 10),
	})
	if err != nil {
		return 0, fmt.Errorf("write the store: %w", err)
	}
	return answer.Header.Revision, nil
}

// CompactRevision implements etcd3.Compactor. It returns the oldest revision that still exists, so that the watch
// caches stop serving earlier ones.
func (s *Store) CompactRevision() int64 {
	if s.services.beginCall() != nil {
		return 0
	}
	defer s.services.activeCalls.RUnlock()
	return max(0, s.etcd.Server.KV().FirstRev())
}
