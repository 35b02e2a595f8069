package store

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy/adapter"
	"google.golang.org/protobuf/proto"
)

const (
	// revisionScale converts an etcd revision to a HeartbeatMirror revision. It leaves a gap in which heartbeats are
	// numbered.
	revisionScale = 1 << 20
	// A Mirror keeps past events for watches. It drops the oldest ones when they exceed maxMirrorBytes or are older than
	// compactInterval, but always keeps minMirrorEvents.
	minMirrorEvents = 32
	maxMirrorBytes  = 1 << 20
)

// A Mirror is an in-memory copy of the etcd keys with one prefix. It keeps node heartbeats (Lease renewals) off the
// disk. All other writes go to etcd first, so they are fully durable.
//
// Every heartbeat needs a new revision, although etcd does not see it. So the HeartbeatMirror has its own numbering:
// etcd's revision R becomes R*revisionScale, and the heartbeats after it count up from there. Revisions never go back,
// even after a crash, and an object that was written to disk keeps its revision.
type HeartbeatMirror struct {
	etcd        *clientv3.Client
	isHeartbeat func(ctx context.Context, key string) bool

	writeMu     sync.Mutex      // serializes writes; separate from mu, so that readers never wait for the disk
	unsavedKeys map[string]bool // keys whose value in etcd may be outdated; guarded by writeMu

	mu               sync.Mutex // guards the fields below; changing revision or values also needs writeMu
	revision         int64
	values           map[string]*mvccpb.KeyValue
	events           []*clientv3.Event // every event since oldestRevision
	eventTimes       []time.Time
	eventBytes       int // the total size of the events
	oldestRevision   int64
	progressRequests int
	changed          chan struct{} // closed and replaced to wake the watches
}

// NewHeartbeatMirror loads the keys with a prefix into memory. Until Close, these keys must be accessed only through
// the HeartbeatMirror. An update for which isHeartbeat returns true is not written to disk, and is lost in a crash.
func (s *Store) NewHeartbeatMirror(ctx context.Context, prefix string,
	isHeartbeat func(ctx context.Context, key string) bool) (*HeartbeatMirror, error) {
	// Advance etcd's revision. Otherwise, after a crash, new heartbeats would reuse the revisions of the lost ones.
	if _, err := s.bumpRevision(ctx); err != nil {
		return nil, err
	}

	m := &HeartbeatMirror{
		etcd:        s.NewClient(),
		isHeartbeat: isHeartbeat,
		unsavedKeys: map[string]bool{},
		values:      map[string]*mvccpb.KeyValue{},
		changed:     make(chan struct{}),
	}

	answer, err := m.etcd.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		m.etcd.Close()
		return nil, fmt.Errorf("read the store: %w", err)
	}

	// Convert etcd's revisions to the HeartbeatMirror's, which leave room for heartbeats in between.
	for _, kv := range answer.Kvs {
		kv.CreateRevision = kv.CreateRevision * revisionScale
		kv.ModRevision = kv.ModRevision * revisionScale
		m.values[string(kv.Key)] = kv
	}

	m.revision = answer.Header.Revision * revisionScale
	m.oldestRevision = m.revision
	return m, nil
}

// Client returns an etcd client that reads and writes the HeartbeatMirror. It supports only the calls that upstream's
// storage makes for objects without a TTL, and need not be closed.
func (m *HeartbeatMirror) Client() *kubernetes.Client {
	client := clientv3.NewCtxClient(context.Background())
	client.KV = clientv3.NewKVFromKVClient(adapter.KvServerToKvClient(&mirrorReader{m: m}), client)
	client.Watcher = mirrorWatcher{m}
	return &kubernetes.Client{Client: client, Kubernetes: mirrorWriter{kubernetes.Client{Client: client}, m}}
}

// CompactRevision implements etcd3.Compactor. It returns the oldest revision that can still be read.
func (m *HeartbeatMirror) CompactRevision() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.oldestRevision
}

// Close saves the last heartbeats for the next start.
func (m *HeartbeatMirror) Close(ctx context.Context) error {
	m.writeMu.Lock()
	defer m.writeMu.Unlock()
	defer m.etcd.Close()
	var errs []error
	for key := range m.unsavedKeys {
		_, err := m.save(ctx, key, m.values[key])
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// write replaces the value of a key if the key is at the expected revision. An expected revision of 0 means that the
// key must not exist. A nil next deletes the key. On a conflict, the response has the current value.
func (m *HeartbeatMirror) write(ctx context.Context, key string, expected int64,
	next *mvccpb.KeyValue) (kubernetes.PutResponse, error) {
	m.writeMu.Lock()
	defer m.writeMu.Unlock()

	if err := ctx.Err(); err != nil {
		return kubernetes.PutResponse{}, err
	}

	old := m.values[key]
	if (old == nil && expected != 0) || (old != nil && old.ModRevision != expected) {
		return kubernetes.PutResponse{KV: old, Revision: m.revision}, nil
	}

	// A heartbeat on an existing key stays in memory, and all other writes go to etcd. A heartbeat also goes to etcd if
	// the gap between two etcd revisions is used up (see revisionScale).
	m.unsavedKeys[key] = true
	revision := m.revision + 1
	if old == nil || next == nil || revision%revisionScale == 0 || !m.isHeartbeat(ctx, key) {
		// Ignore cancellation: etcd finishes a write even if its client has left, and the HeartbeatMirror must learn the
		// result.
		saved, err := m.save(context.WithoutCancel(ctx), key, next)
		if err != nil {
			return kubernetes.PutResponse{}, err
		}
		revision = max(revision, saved*revisionScale)
	}

	m.applyWrite(key, revision, old, next)
	return kubernetes.PutResponse{Succeeded: true, Revision: revision}, nil
}

// save writes a key to etcd, or deletes it if kv is nil. It returns etcd's new revision.
func (m *HeartbeatMirror) save(ctx context.Context, key string, kv *mvccpb.KeyValue) (int64, error) {
	op := clientv3.OpDelete(key)
	if kv != nil {
		op = clientv3.OpPut(key, string(kv.Value))
	}
	answer, err := m.etcd.Txn(ctx).Then(op).Commit()
	if err != nil {
		return 0, err
	}
	delete(m.unsavedKeys, key)
	return answer.Header.Revision, nil
}

// applyWrite makes a write visible to readers and watches. old is nil for a creation, and next is nil for a deletion.
func (m *HeartbeatMirror) applyWrite(key string, revision int64, old, next *mvccpb.KeyValue) {
	m.mu.Lock()
	defer m.mu.Unlock()

	event := &clientv3.Event{Type: mvccpb.Event_PUT, Kv: next, PrevKv: old}
	switch {
	case next == nil:
		event.Type = mvccpb.Event_DELETE
		event.Kv = &mvccpb.KeyValue{}
	case old == nil:
		next.CreateRevision = revision
		next.Version = 1
	default:
		next.CreateRevision = old.CreateRevision
		next.Version = old.Version + 1
	}

	event.Kv.Key = []byte(key)
	event.Kv.ModRevision = revision
	setOrDelete(m.values, key, next)
	m.revision = revision
	m.events = append(m.events, event)
	m.eventTimes = append(m.eventTimes, time.Now())
	m.eventBytes += eventSize(event)

	// Drop the oldest events beyond the limits.
	for len(m.events) > minMirrorEvents && (m.eventBytes > maxMirrorBytes ||
		time.Since(m.eventTimes[0]) > compactInterval) {
		m.oldestRevision = m.events[0].Kv.ModRevision
		m.eventBytes -= eventSize(m.events[0])
		m.events[0] = nil
		m.events = m.events[1:]
		m.eventTimes = m.eventTimes[1:]
	}

	m.wakeWatches()
}

func eventSize(e *clientv3.Event) int { return proto.Size(e.Kv) + proto.Size(e.PrevKv) }

func setOrDelete(values map[string]*mvccpb.KeyValue, key string, kv *mvccpb.KeyValue) {
	if kv == nil {
		delete(values, key)
	} else {
		values[key] = kv
	}
}

// inRange reports whether a key is in etcd's range from first to end. Without an end, the range is one key.
func inRange(key, first, end string) bool { return key == first || (key > first && key < end) }

// mirrorReader answers the reads of a HeartbeatMirror's client.
type mirrorReader struct {
	etcdserverpb.UnimplementedKVServer
	m *HeartbeatMirror
}

func (r *mirrorReader) Range(_ context.Context, q *etcdserverpb.RangeRequest) (*etcdserverpb.RangeResponse, error) {
	m := r.m
	m.mu.Lock()
	defer m.mu.Unlock()

	values := m.values
	switch {
	case q.Revision > m.revision:
		return nil, rpctypes.ErrGRPCFutureRev
	case q.Revision > 0 && q.Revision < m.oldestRevision:
		return nil, rpctypes.ErrGRPCCompacted
	case q.Revision > 0:
		// To read a past revision, undo the later events on a copy, newest first.
		values = maps.Clone(values)
		for _, e := range slices.Backward(m.eventsAfter(q.Revision)) {
			setOrDelete(values, string(e.Kv.Key), e.PrevKv)
		}
	}

	// Without a range end, the request is for a single key.
	first, end := string(q.Key), string(q.RangeEnd)
	var keys []string
	if end != "" {
		for key := range values {
			if inRange(key, first, end) {
				keys = append(keys, key)
			}
		}
		slices.Sort(keys)
	} else if values[first] != nil {
		keys = []string{first}
	}

	answer := &etcdserverpb.RangeResponse{
		Header: &etcdserverpb.ResponseHeader{Revision: m.revision},
		Count:  int64(len(keys)),
	}
	if q.CountOnly {
		return answer, nil
	}
	if q.Limit > 0 && answer.Count > q.Limit {
		keys = keys[:q.Limit]
		answer.More = true
	}

	for _, key := range keys {
		answer.Kvs = append(answer.Kvs, values[key])
	}
	return answer, nil
}

// mirrorWriter sends the puts and deletes of an etcd client to the HeartbeatMirror.
type mirrorWriter struct {
	kubernetes.Client
	m *HeartbeatMirror
}

func (w mirrorWriter) OptimisticPut(ctx context.Context, key string, value []byte, expected int64,
	_ kubernetes.PutOptions) (kubernetes.PutResponse, error) {
	return w.m.write(ctx, key, expected, &mvccpb.KeyValue{Value: slices.Clone(value)})
}

func (w mirrorWriter) OptimisticDelete(ctx context.Context, key string, expected int64,
	_ kubernetes.DeleteOptions) (kubernetes.DeleteResponse, error) {
	answer, err := w.m.write(ctx, key, expected, nil)
	return kubernetes.DeleteResponse(answer), err
}
