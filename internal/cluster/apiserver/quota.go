package apiserver

import (
	"context"
	"path/filepath"

	"minato/internal/cluster/apiserver/store"
	"minato/internal/sys/heap"
)

func startStore(ctx context.Context, cfg Config) (*store.Store, error) {
	return store.Start(ctx, store.Config{
		Dir:   filepath.Join(cfg.Dir, "etcd"),
		Log:   cfg.Log,
		Quota: store.QuotaForMemory(heap.MemoryLimit()),
	})
}

// CheckQuota returns an error with the cause and the fix while the store is full.
func (s *Server) CheckQuota() error { return s.store.CheckQuota() }
