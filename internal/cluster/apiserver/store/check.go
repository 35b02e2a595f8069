package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	bolt "go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.uber.org/zap"
)

// checkLog checks that the log is not older than the database, before etcd truncates a log that seems to end in an
// unfinished write. If entries that the database already contains are missing in the log, etcd would start but never
// become ready.
func checkLog(data string, log *zap.Logger) error {
	folder := filepath.Join(data, "member", "wal")
	if _, err := os.Stat(folder); errors.Is(err, fs.ErrNotExist) {
		return nil // the first start
	}
	saved, err := savedIndex(filepath.Join(data, "member", "snap", "db"))
	if err != nil {
		return err
	}
	logged, committed, err := loggedIndex(folder, log)
	if err != nil {
		return err
	}
	if logged < saved {
		return fmt.Errorf("the log ends with entry %d, the database has entry %d", logged, saved)
	}
	if saved == 0 && logged <= 1 && committed == 0 {
		// A power cut ended the first start before entry 1, which adds the only member, was committed. Nobody could be
		// elected. Without a log etcd starts anew, and removes wal.tmp.
		return errors.Join(os.RemoveAll(folder+".tmp"), os.Rename(folder, folder+".tmp"))
	}
	return nil
}

// savedIndex returns the index of the last log entry that the database contains (schema.MetaConsistentIndexKeyName of
// etcd).
func savedIndex(file string) (index uint64, err error) {
	info, err := os.Stat(file)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("open the database: %w", err)
	}
	db, err := bolt.Open(file, 0o600, &bolt.Options{ReadOnly: true})
	if err != nil {
		return 0, fmt.Errorf("open the database: %w", err)
	}
	defer db.Close()
	err = db.View(func(tx *bolt.Tx) error {
		// The file is mapped into memory: reading a page beyond its end would kill the process with SIGBUS.
		if info.Size() < tx.Size() {
			return fmt.Errorf("the database has %d bytes instead of %d", info.Size(), tx.Size())
		}
		meta := tx.Bucket([]byte("meta"))
		if meta == nil {
			return nil
		}
		if v := meta.Get([]byte("consistent_index")); len(v) == 8 {
			index = binary.BigEndian.Uint64(v)
		}
		return nil
	})
	return index, err
}

func loggedIndex(folder string, log *zap.Logger) (last, committed uint64, err error) {
	snapshots, err := wal.ValidSnapshotEntries(log, folder)
	if err != nil {
		return 0, 0, fmt.Errorf("read the log: %w", err)
	}
	var newest walpb.Snapshot
	if len(snapshots) > 0 {
		newest = snapshots[len(snapshots)-1]
	}
	w, err := wal.OpenForRead(log, folder, newest)
	if err != nil {
		return 0, 0, fmt.Errorf("read the log: %w", err)
	}
	defer w.Close()
	_, state, entries, err := w.ReadAll()
	if err != nil && !errors.Is(err, io.ErrUnexpectedEOF) { // an unfinished write, which was never acknowledged
		return 0, 0, fmt.Errorf("read the log: %w", err)
	}
	if len(entries) == 0 {
		return newest.Index, state.Commit, nil
	}
	return entries[len(entries)-1].Index, state.Commit, nil
}
