package store

import (
	"context"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"golang.org/x/sys/unix"

	"minato/internal/sys/atomicfile"
)

const (
	// walReserveBytes is the disk space that must stay free during defragmentation, so that etcd can add two WAL files.
	walReserveBytes = 128 << 20
	// minDefragInterval limits how often the store pauses for defragmentation.
	minDefragInterval = time.Minute
	// walPurgeInterval is how often obsolete WAL files are deleted. With etcd's default of 30 s, gigabytes can pile up.
	walPurgeInterval = 5 * time.Second
)

// sizeInUse returns the size of the database without its free pages.
func (s *Store) sizeInUse() int64 { return s.etcd.Server.Backend().SizeInUse() }

// recheckMode says when enforceQuota examines a store that is already full.
type recheckMode int

const (
	recheckIfShrunk recheckMode = iota
	recheckAlways               // used periodically, because Kubernetes Events expire without a client's write
)

// enforceQuota marks the store as full or not full. If the store exceeds its quota, it first deletes all old revisions.
// That reads the whole database, so a store that is already full does not repeat it after every write.
func (h *housekeeper) enforceQuota(ctx context.Context, mode recheckMode) error {
	m := h.meter
	// sizeInUse counts only committed writes, and an idle etcd may not commit the last ones. Force a commit if the
	// uncommitted writes could take the store over its quota.
	if written := m.bytesWritten.Load(); h.sizeInUse()+written-h.writtenAtForcedCommit > m.quota {
		h.etcd.Server.Backend().ForceCommit()
		h.writtenAtForcedCommit = written
	}

	size := h.sizeInUse()
	if size > m.quota && h.shouldDeleteHistory(mode) {
		before := m.bytesWritten.Load()
		if err := h.deleteAllHistory(ctx); err != nil {
			m.hasFreedSpace.Store(true) // makes shouldDeleteHistory return true in the next round
			return err
		}
		// Writes during the compaction may have added history again. Subtract these writes, so that they do not mark the
		// store as full, unless it is above the hard limit. The next round measures them.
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

// shouldDeleteHistory reports whether deleting the old revisions may bring the store below its quota.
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
	// Create a new revision to compact at. If the newest revision were a deletion, etcd would keep its tombstone.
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

// defragment rewrites the database if most of it is free pages. It is safe against a power cut, because etcd syncs a
// copy and then renames it. A failure is harmless: later writes reuse the free pages.
func (h *housekeeper) defragment() {
	inUse := h.sizeInUse()
	free := h.etcd.Server.Backend().Size() - inUse
	if free < max(inUse, 4*h.compactAfterBytes) || time.Since(h.lastDefrag) < minDefragInterval {
		return
	}

	h.lastDefrag = time.Now()
	// Defragmenting writes a copy of the database. Require room for 125% of the data, plus a reserve for the WAL.
	dir := h.etcd.Server.Cfg.SnapDir()
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil || int64(disk.Bavail)*int64(disk.Bsize) < inUse*5/4+walReserveBytes {
		h.log.Debug("the disk has no room to defragment the store", "error", err)
		return
	}

	// Keep the old WAL files until the defragmented database is safely on disk. A power cut could bring back the old
	// database, which needs them.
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

// startWALPurge periodically deletes the WAL files that etcd no longer needs, except the newest two, until
// s.stopWALPurge is called.
func (s *Store) startWALPurge() {
	stop := make(chan struct{})
	server := s.etcd.Server
	done, failed := fileutil.PurgeFileWithDoneNotify(server.Logger(), server.Cfg.WALDir(),
		"wal", 2, walPurgeInterval, stop)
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
