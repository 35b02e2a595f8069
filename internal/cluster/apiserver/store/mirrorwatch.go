package store

import (
	"context"
	"sort"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// mirrorWatcher implements clientv3.Watcher for a HeartbeatMirror. A watch must name its start revision, and its events
// always include the previous value.
type mirrorWatcher struct{ m *HeartbeatMirror }

func (w mirrorWatcher) Close() error { return nil }

// RequestProgress makes every watch report its revision once it has sent all events.
func (w mirrorWatcher) RequestProgress(context.Context) error {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	w.m.progressRequests++
	w.m.wakeWatches()
	return nil
}

func (w mirrorWatcher) Watch(ctx context.Context, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	op := clientv3.OpGet(key, options...)
	answers := make(chan clientv3.WatchResponse)
	// The watch starts at op.Rev(), so everything up to the revision before it counts as sent.
	position := &mirrorWatch{startKey: key, endKey: string(op.RangeBytes()), revision: op.Rev() - 1}
	go func() { // ends with ctx
		defer close(answers)

		for {
			// Either send the response, or wait for a change. Only one of send and wait is non-nil, so only that case can fire.
			answer, wait := w.m.nextResponse(position)
			send := answers
			if wait != nil {
				send = nil
			}

			select {
			case send <- answer:
				if answer.Canceled {
					return
				}
			case <-wait:
			case <-ctx.Done():
				return
			}
		}
	}()
	return answers
}

// mirrorWatch holds the key range of one watch, and how far the watch has got.
type mirrorWatch struct {
	startKey, endKey string
	revision         int64 // the watch has received all events up to this revision
	progressAnswered int   // the value of HeartbeatMirror.progressRequests at the last progress response
}

// nextResponse returns the next response of a watch, and advances its position. If there is nothing to send, wait is
// non-nil, and is closed when the caller should try again.
func (m *HeartbeatMirror) nextResponse(w *mirrorWatch) (answer clientv3.WatchResponse, wait <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()

	answer.Header = &etcdserverpb.ResponseHeader{Revision: m.revision}
	// Events that the watch needs were already dropped, so cancel it as etcd does after a compaction.
	if w.revision < m.oldestRevision {
		answer.Canceled = true
		answer.CompactRevision = m.oldestRevision
		return answer, nil
	}

	for _, e := range m.eventsAfter(w.revision) {
		if inRange(string(e.Kv.Key), w.startKey, w.endKey) {
			answer.Events = append(answer.Events, e)
		}
	}

	w.revision = max(w.revision, m.revision)
	if len(answer.Events) > 0 {
		return answer, nil
	}
	if w.progressAnswered < m.progressRequests && w.revision == m.revision {
		// A response without events answers a progress request.
		w.progressAnswered = m.progressRequests
		return answer, nil
	}
	return answer, m.changed
}

func (m *HeartbeatMirror) eventsAfter(revision int64) []*clientv3.Event {
	return m.events[sort.Search(len(m.events), func(i int) bool { return m.events[i].Kv.ModRevision > revision }):]
}

func (m *HeartbeatMirror) wakeWatches() {
	close(m.changed)
	m.changed = make(chan struct{})
}
