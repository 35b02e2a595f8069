// Package deadnodes uses one Lease to tell DNS and Ingress pods, which receive no heartbeats, which nodes have just
// failed.
//
//	agents ── Publisher ──► Lease minato-nodes ── Watch ──► DNS and Ingress pods
//
// Every agent with heartbeats runs a Publisher, so this also works when the leader's node fails. The Lease is written
// only when a node's heartbeats stop or resume. A wrong entry takes traffic away from healthy pods, so each rule errs
// on the side of removing it:
//
//   - Only an agent that receives heartbeats from most of the others adds a node, and only once per outage. So agents
//     that disagree do not keep overwriting each other.
//   - Any agent that still receives the node's heartbeats a second later removes it, and so does the node's own agent.
//   - After 90 s, the Node's conditions show whether it is dead. Readers then ignore the entry, even if no agent is
//     left to remove it.
//
// In a cluster that uses observers, the agents read the Lease too. Its entries are then verdicts, in an annotation of
// their own; see VerdictStore.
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

	"minato/internal/liveness/observer"
	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/wake"
)

// The dead nodes are listed, separated by commas, in an annotation of this Lease in the agents' namespace.
const (
	LeaseName           = "minato-nodes"
	DeadNodesAnnotation = "minato.io/silent-nodes"
	// VerdictsAnnotation holds the verdicts of observers, as JSON.
	VerdictsAnnotation = "minato.io/verdicts"
	// RosterAnnotation holds the observers' Roster, as JSON.
	RosterAnnotation = "minato.io/agents"
)

// entryTTL is how long a node listed in the Lease counts as dead, from when this process first sees it there. The times
// in the Lease come from other machines' clocks, so they are not used.
const entryTTL = observer.VerdictTTL

// Config says where the Lease is.
type Config struct {
	Client    kubernetes.Interface
	Namespace string
	Log       *slog.Logger
}

// leaseState is this process's view of the Lease. It is safe for concurrent use.
type leaseState struct {
	changed wake.Signal

	mu          sync.Mutex
	lease       *coordinationv1.Lease // nil if there is none
	listedSince map[string]time.Time  // when each node was first seen in the Lease; nil until the first read
	verdicts    []seenVerdict
	roster      *observer.Roster // keeps its pointer while it is unchanged
	rosterText  string
}

func newLeaseState() *leaseState { return &leaseState{changed: wake.New()} }

func (r *leaseState) watch(ctx context.Context, cfg Config) {
	name := model.ObjectName{Namespace: cfg.Namespace, Name: LeaseName}
	kube.WatchLease(ctx, cfg.Client, name, r.set, func(err error) { cfg.warnForbidden("list and watch", err) })
}

func (c Config) warnForbidden(verbs string, err error) {
	c.Log.Warn("the account may not "+verbs+" the Lease of the silent nodes, so DNS and Ingress pods leave out a dead "+
		"node only when it becomes NotReady", "lease", c.Namespace+"/"+LeaseName, "error", err)
}

// set stores a new version of the Lease, which is nil if it does not exist.
func (r *leaseState) set(lease *coordinationv1.Lease) {
	r.mu.Lock()
	defer r.mu.Unlock()

	since := map[string]time.Time{}
	firstSeenAt := time.Now()
	if lease != nil {
		for _, node := range strings.Fields(strings.ReplaceAll(lease.Annotations[DeadNodesAnnotation], ",", " ")) {
			since[node] = r.listedSince[node]
			if since[node].IsZero() {
				since[node] = firstSeenAt
			}
		}
	}

	r.verdicts = readVerdicts(lease, r.verdicts, time.Now())
	var rosterText string
	if lease != nil {
		rosterText = lease.Annotations[RosterAnnotation]
	}
	if rosterText != r.rosterText {
		r.rosterText = rosterText
		r.roster = decodeRoster(rosterText)
	}

	r.lease = lease
	r.listedSince = since
	r.changed.Notify()
}

// get returns the Lease and the time at which each node was first seen in it. The caller must not modify them.
func (r *leaseState) get() (*coordinationv1.Lease, map[string]time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lease, r.listedSince
}

// deadSince returns when each node was last added to the Lease, by a single agent or by a verdict with a quorum.
func (r *leaseState) deadSince() map[string]time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()

	since := map[string]time.Time{}
	maps.Copy(since, r.listedSince)
	for _, v := range r.verdicts {
		if v.HasQuorum() && !v.Expired && v.seenAt.After(since[v.Node]) {
			since[v.Node] = v.seenAt
		}
	}
	return since
}

// timerForNextAge returns a channel that fires as soon as any time in since becomes as old as one of ages. It returns
// nil if all times are older than that already.
func timerForNextAge(since map[string]time.Time, now time.Time, ages ...time.Duration) <-chan time.Time {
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

// Watch calls changed with the dead nodes whenever they change, until ctx is canceled. If the Lease is missing or RBAC
// denies reading it, no node counts as dead.
func Watch(ctx context.Context, cfg Config, changed func(model.Liveness)) {
	r := newLeaseState()
	var watching sync.WaitGroup
	defer watching.Wait()

	watching.Go(func() { r.watch(ctx, cfg) })
	var last model.Liveness
	for {
		since := r.deadSince()
		now := time.Now()
		var record model.Liveness
		for _, node := range slices.Sorted(maps.Keys(since)) {
			if now.Sub(since[node]) < entryTTL {
				record.Peers = append(record.Peers, model.Peer{NodeName: node, State: model.PeerDead})
			}
		}

		record = record.After(last, now)
		if !record.Equal(last) {
			last = record
			changed(record)
			cfg.Log.Info("the silent nodes have changed", "nodes", record.DeadNodes())
		}

		select {
		case <-ctx.Done():
			return
		case <-r.changed:
		case <-timerForNextAge(since, now, entryTTL):
		}
	}
}
