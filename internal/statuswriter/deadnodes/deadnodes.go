// Package deadnodes tells pods that hear no heartbeats which nodes have just died, through one Lease.
//
//	agents ── Publisher ──► Lease minato-nodes ── Follow ──► DNS and Ingress pods
//
// Every agent with heartbeats has a Publisher, so the leader's node may die too. The Lease is written only when a node
// falls silent or is heard again. A wrong entry keeps working pods from their clients, so each rule errs on the side of
// removing it:
//
//   - Only an agent that hears most of the others adds a node, and only once for each silence. So agents that disagree
//     do not write in turns.
//   - Any agent that still hears the node a second later removes it, and so does the node's own agent.
//   - After 90 s, the conditions of the Node say whether it is dead. Readers then ignore the entry, even if no agent is
//     left to remove it.
package deadnodes

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	"k8s.io/client-go/kubernetes"

	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/wake"
)

// The Lease in the agents' namespace, and its annotation with the names of the nodes, separated by commas.
const (
	LeaseName  = "minato-nodes"
	Annotation = "minato.io/silent-nodes"
)

const (
	entryTTL = 90 * time.Second // of an entry, from when a process first sees it
	// A process that starts cannot know how long it has missed the entries. It compares clocks only then, generously.
	abandonedLeaseAge = 5 * time.Minute
)

// Config says where the Lease is.
type Config struct {
	Client    kubernetes.Interface
	Namespace string
	Log       *slog.Logger
}

// leaseState is the Lease as one process knows it. It is safe for concurrent use.
type leaseState struct {
	changed wake.Signal

	mu          sync.Mutex
	lease       *coordinationv1.Lease // nil if there is none
	listedSince map[string]time.Time  // when each listed node was first seen there; nil until the Lease has been read
}

func newLeaseState() *leaseState { return &leaseState{changed: wake.New()} }

// watch keeps the record up to date until ctx ends.
func (r *leaseState) watch(ctx context.Context, cfg Config) {
	name := model.ObjectName{Namespace: cfg.Namespace, Name: LeaseName}
	kube.WatchLease(ctx, cfg.Client, name, r.set, func(err error) { cfg.warnForbidden("list and watch", err) })
}

func (c Config) warnForbidden(verbs string, err error) {
	c.Log.Warn("the account may not "+verbs+" the Lease of the silent nodes, so DNS and Ingress pods leave out a dead "+
		"node only when it becomes NotReady", "lease", c.Namespace+"/"+LeaseName, "error", err)
}

func (r *leaseState) set(lease *coordinationv1.Lease) {
	r.mu.Lock()
	defer r.mu.Unlock()

	since := map[string]time.Time{}
	firstSeenAt := time.Now()
	if lease != nil {
		if at := lease.Spec.RenewTime; r.listedSince == nil && at != nil && time.Since(at.Time) > abandonedLeaseAge {
			firstSeenAt = firstSeenAt.Add(-entryTTL)
		}
		for _, node := range strings.Fields(strings.ReplaceAll(lease.Annotations[Annotation], ",", " ")) {
			since[node] = r.listedSince[node]
			if since[node].IsZero() {
				since[node] = firstSeenAt
			}
		}
	}

	r.lease = lease
	r.listedSince = since
	r.changed.Notify()
}

// get returns the fields of the record. The caller must not change them.
func (r *leaseState) get() (*coordinationv1.Lease, map[string]time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lease, r.listedSince
}

// nextAgeTimer returns a channel that fires when the next entry reaches one of the ages; nil if none will.
func nextAgeTimer(since map[string]time.Time, now time.Time, ages ...time.Duration) <-chan time.Time {
	var waits []time.Duration
	for _, at := range since {
		for _, age := range ages {
			if wait := age - now.Sub(at); wait > 0 {
				waits = append(waits, wait)
			}
		}
	}
	if len(waits) == 0 {
		return nil
	}
	return time.After(slices.Min(waits))
}

// Watch calls changed with the silent nodes whenever they change, until ctx ends. Without the Lease, or without the
// right to read it, no node is silent.
func Watch(ctx context.Context, cfg Config, changed func([]model.Peer)) {
	r := newLeaseState()
	var watching sync.WaitGroup
	defer watching.Wait()

	watching.Go(func() { r.watch(ctx, cfg) })
	var last []model.Peer
	for {
		_, since := r.get()
		now := time.Now()
		var peers []model.Peer
		var nodes []string
		for _, node := range slices.Sorted(maps.Keys(since)) {
			if now.Sub(since[node]) < entryTTL {
				peers = append(peers, model.Peer{NodeName: node, State: model.PeerDead})
				nodes = append(nodes, node)
			}
		}

		if !slices.Equal(peers, last) {
			last = peers
			changed(peers)
			cfg.Log.Info("the silent nodes have changed", "nodes", nodes)
		}

		select {
		case <-ctx.Done():
			return
		case <-r.changed:
		case <-nextAgeTimer(since, now, entryTTL):
		}
	}
}
