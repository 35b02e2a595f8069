package store

import (
	"context"
	"fmt"
	"iter"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Object is one key of the store with its value.
type Object struct {
	Key      []byte `json:"k"`
	Value    []byte `json:"v"`
	HasLease bool   `json:"l,omitempty"` // the key expires, like that of a Kubernetes Event
}

const (
	dumpPageSize         = 500
	maxRestoreBatchBytes = 512 << 10 // etcd refuses requests of more than 1.5 MiB
	// restoredLeaseTTL is how many seconds a restored key with an etcd lease lives. It matches the default TTL of Events.
	restoredLeaseTTL = 3600
)

// Dump reads a consistent snapshot of all objects, in the order of their keys. Others may write meanwhile.
func Dump(ctx context.Context, client *clientv3.Client) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		var revision int64
		key := "\x00" // the smallest possible key
		for {
			answer, err := client.Get(ctx, key, clientv3.WithFromKey(), clientv3.WithLimit(dumpPageSize),
				clientv3.WithRev(revision))
			if err != nil {
				yield(Object{}, fmt.Errorf("read the store: %w", err))
				return
			}
			if revision == 0 {
				revision = answer.Header.Revision // read later pages at the same revision
			}

			for _, kv := range answer.Kvs {
				if !yield(Object{kv.Key, kv.Value, kv.Lease != 0}, nil) {
					return
				}
			}

			if !answer.More {
				return
			}
			key = string(answer.Kvs[len(answer.Kvs)-1].Key) + "\x00" // the smallest key after this page
		}
	}
}

// Dump reads a consistent snapshot of all objects. Compaction waits until it is done, unless the store exceeds its
// quota.
func (s *Store) Dump(ctx context.Context) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		s.activeDumps.Add(1)
		defer s.activeDumps.Add(-1)
		client := s.NewClient()
		defer client.Close()
		Dump(ctx, client)(yield)
	}
}

// Restore writes objects into an empty store. The objects get new revisions, so clients that watched the old store must
// list again.
func Restore(ctx context.Context, client *clientv3.Client, objects iter.Seq2[Object, error]) error {
	var lease clientv3.LeaseID
	var batch []clientv3.Op
	var bytes int
	commit := func() error {
		if _, err := client.Txn(ctx).Then(batch...).Commit(); err != nil {
			return fmt.Errorf("write the store: %w", err)
		}
		batch = batch[:0]
		bytes = 0
		return nil
	}

	for o, err := range objects {
		if err != nil {
			return err
		}

		// All expiring objects share one lease, which is granted when the first one needs it.
		if o.HasLease && lease == 0 {
			granted, err := client.Grant(ctx, restoredLeaseTTL)
			if err != nil {
				return fmt.Errorf("write the store: %w", err)
			}
			lease = granted.ID
		}

		var options []clientv3.OpOption
		if o.HasLease {
			options = append(options, clientv3.WithLease(lease))
		}

		bytes += len(o.Key) + len(o.Value)
		batch = append(batch, clientv3.OpPut(string(o.Key), string(o.Value), options...))
		if len(batch) == maxTxnOps || bytes > maxRestoreBatchBytes {
			if err := commit(); err != nil {
				return err
			}
		}
	}

	if len(batch) == 0 {
		return nil
	}
	return commit()
}
