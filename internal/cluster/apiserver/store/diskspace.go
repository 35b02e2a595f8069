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
	// minDefragInterval limits how often the store stands still for defragmenting.
	minDefragInterval = time.Minute
	// purgeInterval is how often released files of the log are removed. With etcd's 30 s, gigabytes can pile up.
	purgeInterval = 5 * time.Second
)

// sizeInUse returns the size of the database without its free pages.
func (s *Store) sizeInUse() int64 { return s.etcd.Server.Backend().SizeInUse() }

// enforceQuota deletes all history if the store exceeds its quota, and then decides whether it is full. Deleting reads the
// whole database, so a full store is examined again only if it may have shrunk, or at a tick: Events expire unnoticed.
func (h *housekeeper) enforceQuota(ctx context.Context, tick bool) error {
	m := h.meter
	// inUse misses the writes that etcd has not committed yet, and no later write may come to show them.
	if written := m.written.Load(); h.sizeInUse()+written-h.writtenAtCommit > m.quota {
		h.etcd.Server.Backend().ForceCommit()
		h.writtenAtCommit = written
	}

	size := h.sizeInUse()
	if size > m.quota && (m.freed.Swap(false) || tick || m.sizeIfFull.Load() == 0 || m.written.Load()-h.writtenAtReclaim > h.stepBytes) {
		before := m.written.Load()
		if err := h.deleteAllHistory(ctx); err != nil {
			m.freed.Store(true)
			return err
		}
		// Writes during the compaction may be history already. They have woken the housekeeper for another look.
		size = h.sizeInUse()
		if m.sizeIfFull.Load() == 0 && size <= m.ceiling {
			size -= m.written.Load() - before
		}
	}

	switch was := m.sizeIfFull.Load() > 0; {
	case size > m.quota:
		m.sizeIfFull.Store(size)
		if !was {
			h.log.Warn("the store is full", "error", h.CheckQuota())
		}
	case was:
		m.sizeIfFull.Store(0)
		h.log.Info("the store takes new objects again")
	}

	h.defragment()
	return nil
}

// deleteAllHistory deletes all history, so that inUse is the size of the objects.
func (h *housekeeper) deleteAllHistory(ctx context.Context) error {
	h.writtenAtReclaim = h.meter.written.Load()
	revision, err := h.bumpRevision(ctx) // etcd keeps a deletion at the revision of the compaction
	if err != nil {
		return err
	}
	if err := h.compactNow(ctx, revision); err != nil {
		return err
	}

	// The database counts a page as free only some commits after the one that gave it up.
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
	if free := h.etcd.Server.Backend().Size() - inUse; free < max(inUse, 4*h.stepBytes) ||
		time.Since(h.lastDefrag) < minDefragInterval {
		return
	}

	h.lastDefrag = time.Now()
	dir := h.etcd.Server.Cfg.SnapDir()
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil || int64(disk.Bavail)*int64(disk.Bsize) < inUse*5/4+walReserveBytes {
		h.log.Debug("the disk has no room to defragment the store", "error", err)
		return
	}

	// The log's files stay until the rename is durable: the old database would need them.
	h.stopPurging()
	defer h.startPurging()

	err := h.etcd.Server.Defragment()
	if err == nil {
		err = atomicfile.SyncDir(dir)
	}
	if err != nil {
		h.log.Warn("defragmenting the store failed; its file stays larger than necessary", "error", err)
	}
}

// startPurging removes the files of the log that etcd has released, until stopPurging.
func (s *Store) startPurging() {
	stop := make(chan struct{})
	server := s.etcd.Server
	done, failed := fileutil.PurgeFileWithDoneNotify(server.Logger(), server.Cfg.WALDir(), "wal", 2, purgeInterval, stop)
	s.stopPurging = func() {
		close(stop)
		<-done
		select {
		case err := <-failed:
			s.log.Warn("removing old files of the store's log failed", "error", err)
		default:
		}
	}
}
