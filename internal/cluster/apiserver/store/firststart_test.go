package store

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
)

func TestAFirstStartThatAPowerCutEndedIsRepeated(t *testing.T) {
	dir := t.TempDir()
	member := filepath.Join(dir, "data", "member")
	if err := os.MkdirAll(member, 0o700); err != nil {
		t.Fatal(err)
	}
	metadata := []byte{0x08, 1, 0x10, 1} // etcdserverpb.Metadata: member 1 of cluster 1
	log, err := wal.Create(zap.NewNop(), filepath.Join(member, "wal"), metadata)
	if err != nil {
		t.Fatal(err)
	}
	if err := log.Close(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	s, err := Start(ctx, Config{Dir: dir, Log: slog.New(slog.NewTextHandler(t.Output(), nil))})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Stop()
	client := s.NewClient()
	defer client.Close()
	if _, err := client.Put(ctx, "key", "value"); err != nil {
		t.Fatal(err)
	}
}
