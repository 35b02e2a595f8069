package store

import (
	"context"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"golang.org/x/sys/unix"

	"minato/internal/sys/atomicfile"
)

const (
	// walReserveBytes is the free space that defragmenting leaves on the disk, for two more files of etcd's log.
	walReserveBytes = 128 << 20
	// minDefragInterval limits how often the store pauses for defragmentation.
	minDefragInterval = time.Minute
	// walPurgeInterval is how often released files of the log are removed. With etcd's 30 s, gigabytes can pile up.
	walPurgeInterval = 5 * time.Second
)

// sizeInUse returns the size of the database without its free pages.
func (s *Store) sizeInUse() int64 { return s.etcd.Server.Backend().SizeInUse() }

// recheckMode says when enforceQuota examines a store that is already full.
type recheckMode int

const (
	recheckIfShrunk recheckMode = iota
	recheckAlways               // at a tick, because Events expire without a write
)

// enforceQuota deletes all history if the store exceeds its quota, and then decides whether it is full. Deleting reads
// the whole database, so it is not repeated after every write to a full store.
func (h *housekeeper) enforceQuota(ctx context.Context, mode recheckMode) error {
	m := h.meter
	// sizeInUse omits the writes that etcd has not committed yet, and no later write may come to commit them. So force a
	// commit if these writes could take the store over its quota.
	if written := m.bytesWritten.Load(); h.sizeInUse()+written-h.writtenAtForcedCommit > m.quota {
		h.etcd.Server.Backend().ForceCommit()
		h.writtenAtForcedCommit = written
	}

	size := h.sizeInUse()
	if size > m.quota && h.shouldDeleteHistory(mode) {
		before := m.bytesWritten.Load()
		if err := h.deleteAllHistory(ctx); err != nil {
			m.hasFreedSpace.Store(true) // makes shouldDeleteHistory try again in the next round
			return err
		}
		// Writes during the compaction may have added new history. Do not declare the store full because of them, unless it
		// is above the ceiling. They have woken the housekeeper, so the next round checks again.
		size = h.sizeInUse()
		if m.sizeIfFull.Load() == 0 && size <= m.hardLimit {
			size -= m.bytesWritten.Load() - before
		}
	}

	// Publish whether the store is full. While sizeIfFull is set, quotaMeter.admit refuses growth.
	wasFull := m.sizeIfFull.Load() > 0
	switch {
	case size > m.quota:
		m.sizeIfFull.Store(size)
		if !wasFull {
			h.log.Warn("the store is full", "error", h.CheckQuota())
		}
	case wasFull:
		m.sizeIfFull.Store(0)
		h.log.Info("the store takes new objects again")
	}

	h.defragment()
	return nil
}

// shouldDeleteHistory reports whether deleting the history may bring a store below its quota.
func (h *housekeeper) shouldDeleteHistory(mode recheckMode) bool {
	m := h.meter
	if m.hasFreedSpace.Swap(false) || mode == recheckAlways {
		return true
	}
	return m.sizeIfFull.Load() == 0 || m.bytesWritten.Load()-h.writtenAtHistoryDeletion > h.compactAfterBytes
}

// deleteAllHistory compacts up to the newest revision, so that sizeInUse is the size of the objects alone.
func (h *housekeeper) deleteAllHistory(ctx context.Context) error {
	h.writtenAtHistoryDeletion = h.meter.bytesWritten.Load()
	// Compact at a new revision, because etcd keeps a deletion that happened exactly at the compaction's revision.
	revision, err := h.bumpRevision(ctx)
	if err != nil {
		return err
	}
	if err := h.compactNow(ctx, revision); err != nil {
		return err
	}

	// The database counts a page as free only a few commits after it was released, so force some commits.
	for range 3 {
		if _, err := h.bumpRevision(ctx); err != nil {
			return err
		}
		h.etcd.Server.Backend().ForceCommit()
	}
	return nil
}

// defragment rewrites the database if most of it is free pages. etcd syncs a copy and then renames it, so a power cut
// leaves one of two complete files. If this fails, later writes still use the free pages.
func (h *housekeeper) defragment() {
	inUse := h.sizeInUse()
	free := h.etcd.Server.Backend().Size() - inUse
	if free < max(inUse, 4*h.compactAfterBytes) || time.Since(h.lastDefrag) < minDefragInterval {
		return
	}

	h.lastDefrag = time.Now()
	// The copy needs room for the data plus a quarter, and the log must still be able to grow.
	dir := h.etcd.Server.Cfg.SnapDir()
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil || int64(disk.Bavail)*int64(disk.Bsize) < inUse*5/4+walReserveBytes {
		h.log.Debug("the disk has no room to defragment the store", "error", err)
		return
	}

	// Stop deleting old log files until the rename is durable. After a power cut, the old database would need them.
	h.stopWALPurge()
	defer h.startWALPurge()

	err := h.etcd.Server.Defragment()
	if err == nil {
		err = atomicfile.SyncDir(dir)
	}
	if err != nil {
		h.log.Warn("defragmenting the store failed; its file stays larger than necessary", "error", err)
	}
}

// startWALPurge starts to delete the log files that etcd has released, except the newest two. It sets s.stopPurging,
// which stops that.
func (s *Store) startWALPurge() {
	stop := make(chan struct{})
	server := s.etcd.Server
	done, failed := fileutil.PurgeFileWithDoneNotify(server.Logger(), server.Cfg.WALDir(), "wal", 2, walPurgeInterval, stop)
	s.stopWALPurge = func() {
		close(stop)
		<-done
		select {
		case err := <-failed:
			s.log.Warn("removing old files of the store's log failed", "error", err)
		default:
		}
	}
}
