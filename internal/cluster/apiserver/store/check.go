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
	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// checkLog inspects etcd's write-ahead log. It runs before etcd starts, because etcd truncates a log that seems to end
// in an unfinished write.
//
// It fails if the log is behind the database: etcd would then start, but never become ready. It also discards the log
// of an interrupted first start, and adds a snapshot if etcd would otherwise replay too much of the log.
func checkLog(dataDir string, log *zap.Logger) error {
	walDir := filepath.Join(dataDir, "member", "wal")
	if _, err := os.Stat(walDir); errors.Is(err, fs.ErrNotExist) {
		return nil // the first start
	}

	savedIndex, err := lastIndexInDatabase(filepath.Join(dataDir, "member", "snap", "db"))
	if err != nil {
		return err
	}

	logged, err := scanLog(walDir, savedIndex)
	if err != nil {
		return fmt.Errorf("read the log: %w", err)
	}
	if logged.lastIndex < savedIndex {
		return fmt.Errorf("the log ends with entry %d, the database has entry %d", logged.lastIndex, savedIndex)
	}

	if savedIndex == 0 && logged.lastIndex <= 1 && logged.state.GetCommit() == 0 {
		// A power cut interrupted the first start before etcd committed log entry 1. That entry adds the only member, so no
		// leader could ever be elected. Rename the log to wal.tmp, which makes etcd remove it and start from scratch.
		return errors.Join(os.RemoveAll(walDir+".tmp"), os.Rename(walDir, walDir+".tmp"))
	}

	if logged.redundantBytes > maxRedundantLogBytes || logged.redundantEntries > maxRedundantLogEntries {
		if err := writeSnapshot(dataDir, savedIndex, logged, log); err != nil {
			return fmt.Errorf("write a snapshot: %w", err)
		}
	}
	return nil
}

// lastIndexInDatabase returns the index of the last log entry that the database contains.
func lastIndexInDatabase(file string) (index uint64, err error) {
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
		meta := tx.Bucket(schema.Meta.Name())
		if meta == nil {
			return nil
		}
		if v := meta.Get(schema.MetaConsistentIndexKeyName); len(v) == 8 {
			index = binary.BigEndian.Uint64(v)
		}
		return nil
	})
	return index, err
}

// logSummary describes etcd's write-ahead log.
type logSummary struct {
	lastIndex uint64
	state     *raftpb.HardState
	// savedTerm is the term of the last entry that the database contains.
	savedTerm uint64
	// redundantEntries counts the log entries that etcd would load although the database already contains them.
	redundantEntries int
	redundantBytes   int // the size of the redundant entries
}

// scanLog summarizes the log. It reads one record at a time, because the log can be larger than the machine's memory.
// savedIndex is the last log entry that the database contains.
func scanLog(walDir string, savedIndex uint64) (sum logSummary, err error) {
	names, err := fileutil.ReadDir(walDir, fileutil.WithExt(".wal"))
	if err != nil {
		return sum, err
	}

	var files []fileutil.FileReader
	for _, name := range names {
		file, err := os.Open(filepath.Join(walDir, name))
		if err != nil {
			return sum, err
		}
		defer file.Close()
		files = append(files, fileutil.NewFileReader(file))
	}

	decoder := wal.NewDecoder(files...)
	hasSnapshot := false
	sum.state = new(raftpb.HardState)
	var record walpb.Record
	for err = decoder.Decode(&record); err == nil; err = decoder.Decode(&record) {
		switch record.GetType() {
		case wal.CrcType: // holds the checksum of the previous log file
			if crc := decoder.LastCRC(); crc != 0 && record.Validate(crc) != nil {
				return sum, wal.ErrCRCMismatch
			}
			decoder.UpdateCRC(record.GetCrc())
		case wal.StateType:
			sum.state = wal.MustUnmarshalState(record.Data)
		case wal.SnapshotType:
			var snapshot walpb.Snapshot
			if err := proto.Unmarshal(record.Data, &snapshot); err != nil {
				return sum, err
			}
			hasSnapshot = true
			sum.lastIndex = max(sum.lastIndex, snapshot.GetIndex())
			sum.redundantEntries, sum.redundantBytes = 0, 0 // etcd does not load the entries before a snapshot
		case wal.EntryType:
			entry := wal.MustUnmarshalEntry(record.Data)
			sum.lastIndex = entry.GetIndex()
			if entry.GetIndex() <= savedIndex {
				sum.savedTerm = entry.GetTerm()
				sum.redundantEntries++
				sum.redundantBytes += len(entry.Data)
			}
		}
	}

	// ErrUnexpectedEOF is an unfinished write, which was never acknowledged.
	if !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return sum, err
	}
	if !hasSnapshot { // even a new log starts with a snapshot record
		return sum, wal.ErrSnapshotNotFound
	}
	return sum, nil
}
