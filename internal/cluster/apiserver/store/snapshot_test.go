package store

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.uber.org/zap"
)

// loadedEntries counts the entries of the log that etcd loads into memory at its start.
func loadedEntries(t *testing.T, member string) int {
	t.Helper()
	records, err := wal.ValidSnapshotEntries(zap.NewNop(), filepath.Join(member, "wal"))
	must(t, err)
	w, err := wal.OpenForRead(nil, filepath.Join(member, "wal"), records[len(records)-1])
	must(t, err)
	defer w.Close()
	_, _, entries, err := w.ReadAll()
	must(t, err)
	return len(entries)
}

func TestAStartLoadsOnlyTheEntriesThatTheDatabaseLacks(t *testing.T) {
	const saved, unsaved = maxRedundantLogBytes>>20 + 2, 3
	dir, value := t.TempDir(), strings.Repeat("v", 1<<20)
	member := filepath.Join(dir, "data", "member")
	newest := func(pattern string) string {
		files, err := filepath.Glob(filepath.Join(member, pattern))
		if err != nil || len(files) == 0 {
			t.Fatal("no file ", pattern, err)
		}
		return files[len(files)-1]
	}
	// The last writes are acknowledged, but a power cut has left them only in the log.
	s := start(t, dir) // without a quota it takes no snapshots, like an older release
	client := s.NewClient()
	var database []byte
	for i := range saved + unsaved {
		if i == saved {
			s.etcd.Server.KV().Commit()
			var err error
			database, err = os.ReadFile(newest("snap/db"))
			must(t, err)
		}
		_, err := client.Put(t.Context(), fmt.Sprint("key", i), value)
		must(t, err)
	}
	client.Close()
	s.Stop()
	must(t, os.WriteFile(newest("snap/db"), database, 0o600))
	// etcd does not sync the commit index, so the one in the log can be older than the database.
	log, err := wal.Open(zap.NewNop(), filepath.Join(member, "wal"), &walpb.Snapshot{})
	must(t, err)
	_, state, _, err := log.ReadAll()
	must(t, err)
	*state.Commit -= unsaved + 1
	must(t, errors.Join(log.Save(state, nil), log.Close()))

	check := func(when string) {
		must(t, checkLog(filepath.Dir(member), zap.NewNop()))
		if n := loadedEntries(t, member); n != unsaved {
			t.Fatalf("%s, etcd loads %d entries, want %d", when, n, unsaved)
		}
	}
	check("at the first start")

	// Another power cut tears the snapshot's record at the end of the log.
	tail, err := os.ReadFile(newest("wal/*.wal"))
	must(t, err)
	must(t, os.Truncate(newest("wal/*.wal"), int64(len(bytes.TrimRight(tail, "\x00"))-4)))
	check("after a power cut")

	for range 2 { // the second start reads what etcd has added to the log
		s := start(t, dir)
		client := s.NewClient()
		got, err := client.Get(t.Context(), "key", clientv3.WithPrefix(), clientv3.WithCountOnly())
		client.Close()
		s.Stop()
		if must(t, err); got.Count != saved+unsaved {
			t.Errorf("%d of %d keys are left", got.Count, saved+unsaved)
		}
	}
}

// etcd compacts its log in memory once it has replayed more than 100 entries. That can crash its first election.
func TestAStartAfterAStopReplaysTooLittleForACompaction(t *testing.T) {
	dir := t.TempDir()
	for _, writes := range []int{150, 40, 40, 40} {
		s := start(t, dir)
		client := s.NewClient()
		for i := range writes {
			_, err := client.Put(t.Context(), fmt.Sprint("key", i), "v")
			must(t, err)
		}
		client.Close()
		s.Stop()

		must(t, checkLog(filepath.Join(dir, "data"), zap.NewNop()))
		if n := loadedEntries(t, filepath.Join(dir, "data", "member")); n > 100 {
			t.Errorf("after %d more writes, etcd replays %d entries", writes, n)
		}
	}
}
