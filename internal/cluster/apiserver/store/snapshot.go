package store

import (
	"encoding/json"
	"errors"
	"io"
	"path/filepath"

	bolt "go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// maxRedundantLogBytes limits how much of the WAL etcd may load at startup although the database already contains it.
// Beyond that, checkLog adds a snapshot. Older minato releases could leave such a WAL, because they took a snapshot
// only every 2,000 entries, however large.
const maxRedundantLogBytes = 2 * maxCompactAfterBytes

// maxRedundantLogEntries is the same limit for the number of entries. It avoids a race at etcd's startup: after
// replaying more than 100 entries, etcd compacts its log before it tells raft that they are applied. If the first
// election begins in between, raft panics with "error scanning unapplied entries". The limit leaves room for entries
// that a crash has kept from the database.
const maxRedundantLogEntries = 20

// writeSnapshot adds a snapshot at log entry savedIndex to the files of a stopped etcd. This saves memory, because at
// startup etcd loads only the entries after the newest snapshot.
//
// It is safe against a power cut. It deletes no entry, and writes in the same order as etcd: the database, and then
// the WAL record. At worst it leaves an unfinished record, which etcd ignores. etcd 3.7 reads no .snap file.
func writeSnapshot(dataDir string, savedIndex uint64, logged logSummary, log *zap.Logger) error {
	members, err := readMembersAndSync(filepath.Join(dataDir, "member", "snap", "db"))
	if err != nil {
		return err
	}

	var voters raftpb.ConfState
	for _, m := range members {
		voters.Voters = append(voters.Voters, uint64(m.ID))
	}

	walDir := filepath.Join(dataDir, "member", "wal")
	record := &walpb.Snapshot{Index: &savedIndex, Term: &logged.savedTerm, ConfState: &voters}

	// etcd ignores a snapshot that is ahead of the commit index, and the commit index in the WAL may be outdated. Raising
	// it to savedIndex is safe, because every entry in the database was committed.
	logged.state.Commit = new(max(logged.state.GetCommit(), savedIndex))
	err = appendSnapshot(walDir, record, logged.state, log)
	if errors.Is(err, io.ErrUnexpectedEOF) && wal.Repair(log, walDir) { // as etcd does with an unfinished write
		err = appendSnapshot(walDir, record, logged.state, log)
	}
	return err
}

// readMembersAndSync returns the members of the etcd cluster. It also syncs the database, because a process that was
// killed may have left its last commit in the page cache.
func readMembersAndSync(file string) (members []*membership.Member, err error) {
	db, err := bolt.Open(file, 0o600, &bolt.Options{ReadOnly: true})
	if err != nil {
		return nil, err
	}
	defer db.Close()

	err = db.View(func(tx *bolt.Tx) error {
		bucket := tx.Bucket(schema.Members.Name())
		if bucket == nil {
			return nil
		}
		return bucket.ForEach(func(_, value []byte) error {
			member := new(membership.Member)
			members = append(members, member)
			return json.Unmarshal(value, member)
		})
	})
	if err == nil && len(members) == 0 {
		err = errors.New("the database lists no member")
	}
	return members, errors.Join(err, db.Sync())
}

// appendSnapshot adds the state and the record of a snapshot to the log, and syncs it.
func appendSnapshot(walDir string, record *walpb.Snapshot, state *raftpb.HardState, log *zap.Logger) error {
	w, err := wal.Open(log, walDir, record)
	if err != nil {
		return err
	}
	defer w.Close()
	// etcd can append to a WAL only after reading it to the end. This needs little memory, because ReadAll discards the
	// entries before the snapshot.
	if _, _, _, err := w.ReadAll(); err != nil && !errors.Is(err, wal.ErrSnapshotNotFound) {
		return err
	}
	if err := w.Save(state, nil); err != nil {
		return err
	}
	return w.SaveSnapshot(record)
}
