package store

import (
	"bytes"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

// writeRevisions tracks the revision of the last write to each resource. A resource is identified by its key prefix,
// such as /registry/pods or /registry/discovery.k8s.io/endpointslices.
type writeRevisions struct {
	mu           sync.Mutex
	lastByPrefix map[string]int64
}

// record stores revision as the last write of every resource that ops change.
func (w *writeRevisions) record(ops []*etcdserverpb.RequestOp, revision int64) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, op := range ops {
		key := op.GetRequestPut().GetKey()
		if key == nil {
			key = op.GetRequestDeleteRange().GetKey()
		}

		// Cut the key after the resource: /registry/pods has 3 parts, counting the empty one before the first slash.
		// /registry/discovery.k8s.io/endpointslices has 4; the dot shows that it includes an API group.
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
// none since Start. A watch that has reached this revision has seen every acknowledged write.
func (s *Store) LastWriteRevision(prefix string) int64 {
	w := &s.services.writes
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lastByPrefix[prefix]
}
