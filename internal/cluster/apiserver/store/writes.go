package store

import (
	"bytes"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

// writeRevisions tracks the revision of the last write to each resource, by key prefix. The prefix is
// /registry/GROUP/RESOURCE if the group has a dot, and otherwise has two levels, such as /registry/pods.
type writeRevisions struct {
	mu           sync.Mutex
	lastByPrefix map[string]int64
}

// record notes revision as the last write to the resource of each put or delete in ops.
func (w *writeRevisions) record(ops []*etcdserverpb.RequestOp, revision int64) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, op := range ops {
		key := op.GetRequestPut().GetKey()
		if key == nil {
			key = op.GetRequestDeleteRange().GetKey()
		}

		// The key /registry/pods/... splits into "", "registry", "pods", and so on, so its prefix has three parts. If
		// the third part has a dot, it is a group, and the resource is the fourth.
		parts := bytes.SplitN(key, []byte("/"), 5)
		depth := 3
		if len(parts) > depth && bytes.ContainsRune(parts[2], '.') {
			depth++
		}
		if len(parts) > depth {
			folder := string(bytes.Join(parts[:depth], []byte("/")))
			w.lastByPrefix[folder] = max(w.lastByPrefix[folder], revision)
		}
	}
}

// LastWriteRevision returns the revision of the last write below a prefix such as /registry/pods, or 0 if there was
// none since Start. A watch that has reached it has seen every acknowledged write.
func (s *Store) LastWriteRevision(prefix string) int64 {
	w := &s.services.writes
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lastByPrefix[prefix]
}
