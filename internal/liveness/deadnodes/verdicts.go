package deadnodes

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"minato/internal/liveness/observer"
)

const (
	// probeTimeout is how long an agent that hears no other agent waits for the API, before it counts as cut off.
	probeTimeout = 2 * time.Second
	// probeInterval is the pause between two probes.
	probeInterval = time.Second
	// maxVerdictRetryDelay is short, because only the recorders and the accused nodes write.
	maxVerdictRetryDelay = 2 * time.Second
)

// storedVerdict is an element of VerdictsAnnotation.
type storedVerdict struct {
	observer.Verdict
	Time time.Time `json:"time"` // by the recorder's clock
}

// seenVerdict is a verdict that this process has read.
type seenVerdict struct {
	storedVerdict
	id      observer.ID
	seenAt  time.Time
	isValid bool // the verdict has a quorum, and was not left behind long ago
}

// readVerdicts returns the verdicts in a Lease, which may be nil. Those in previous keep their age. A malformed
// annotation has no verdicts.
func readVerdicts(lease *coordinationv1.Lease, previous []seenVerdict, now time.Time) (verdicts []seenVerdict) {
	if lease == nil {
		return nil
	}

	var stored []storedVerdict
	if err := json.Unmarshal([]byte(lease.Annotations[VerdictsAnnotation]), &stored); err != nil {
		return nil
	}

	for _, v := range stored {
		seen := seenVerdict{storedVerdict: v, id: observer.IDOf(v.Node), seenAt: now}
		isSame := func(p seenVerdict) bool { return p.id == seen.id && p.Time.Equal(v.Time) }
		if i := slices.IndexFunc(previous, isSame); i >= 0 {
			seen.seenAt = previous[i].seenAt
		}

		seen.isValid = v.HasQuorum() && seen.seenAt.Sub(v.Time) <= abandonedLeaseAge
		verdicts = append(verdicts, seen)
	}
	return verdicts
}

// getVerdicts returns the Lease and its verdicts, which the caller must not modify. isSynced is false until the Lease
// has been read.
func (r *leaseState) getVerdicts() (lease *coordinationv1.Lease, verdicts []seenVerdict, isSynced bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lease, r.verdicts, r.listedSince != nil
}

// VerdictStore reads and writes the verdicts for one agent. It implements heartbeat.VerdictStore, and sends no requests
// in a cluster that has never used observers.
type VerdictStore struct {
	cfg      Config
	nodeName string
	state    *leaseState

	needed     chan struct{} // closed by the first Read
	markNeeded func()

	decision       atomic.Pointer[observer.Decision] // nil after Clear
	probeWanted    chan struct{}
	apiUnreachable atomic.Bool
}

// NewVerdictStore returns the VerdictStore for a node.
func NewVerdictStore(cfg Config, node string) *VerdictStore {
	s := &VerdictStore{
		cfg:         cfg,
		nodeName:    node,
		state:       newLeaseState(),
		needed:      make(chan struct{}),
		probeWanted: make(chan struct{}),
	}
	s.markNeeded = sync.OnceFunc(func() { close(s.needed) })
	s.decision.Store(&observer.Decision{})
	return s
}

// Read returns the verdicts, and the result of the last probe of the API.
func (s *VerdictStore) Read() observer.Input {
	s.markNeeded()

	_, verdicts, _ := s.state.getVerdicts()
	in := observer.Input{Listing: observer.Listing{}, APIUnreachable: s.apiUnreachable.Load()}
	for _, v := range verdicts {
		in.Listing[v.id] = observer.Entry{Node: v.Node, InForce: v.isValid && time.Since(v.seenAt) < entryTTL}
	}
	return in
}

// Submit makes Run carry out a decision, in place of the previous one.
func (s *VerdictStore) Submit(d observer.Decision) {
	if previous := s.decision.Swap(&d); previous != nil {
		s.logChanges(*previous, d)
	}
	if len(d.Add)+len(d.Remove) > 0 {
		s.state.changed.Notify()
	}

	if !d.ProbeAPI {
		s.apiUnreachable.Store(false) // the result must not outlive this loss of contact
		return
	}
	select {
	case s.probeWanted <- struct{}{}:
	default: // a probe is running, or has just ended
	}
}

func (s *VerdictStore) logChanges(previous, next observer.Decision) {
	switch {
	case next.Hold == previous.Hold:
	case next.Hold == "":
		s.cfg.Log.Info("this agent no longer holds back verdicts on silent nodes")
	default:
		s.cfg.Log.Info("this agent holds back verdicts on silent nodes", "reason", next.Hold)
	}

	if next.Self != previous.Self {
		s.cfg.Log.Info("the heartbeat state of this node has changed", "withdrawsAddresses", next.Self != 0,
			"cutOff", next.ProbeAPI)
	}
}

// Clear makes Run remove all verdicts, until the next Submit.
func (s *VerdictStore) Clear() {
	s.decision.Store(nil)
	s.state.changed.Notify()
}

// Run watches and updates the Lease until ctx is canceled, and then returns nil.
func (s *VerdictStore) Run(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-s.needed:
	}

	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { s.state.watch(ctx, s.cfg) })
	running.Go(func() { s.probeOnRequest(ctx) })

	var retryDelay time.Duration
	warned := false
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.state.changed:
		}

		attempted, err := s.write(ctx)
		if apierrors.IsForbidden(err) && !warned {
			s.cfg.warnForbidden("write", err)
			warned = true
		}
		if err == nil {
			retryDelay = 0
		}
		if !attempted {
			continue
		}

		// Pause even after a success, because the watch may not have delivered the new Lease yet.
		retryDelay = min(max(2*retryDelay, minRetryDelay), maxVerdictRetryDelay)
		select {
		case <-ctx.Done():
		case <-time.After(retryDelay):
		}
		s.state.changed.Notify()
	}
}

// write applies the latest decision to the Lease, if that changes anything.
func (s *VerdictStore) write(ctx context.Context) (attempted bool, err error) {
	lease, current, isSynced := s.state.getVerdicts()
	next, changed := applyDecision(current, s.decision.Load(), time.Now())
	if !isSynced || !changed {
		return false, nil
	}

	encoded, _ := json.Marshal(next) // cannot fail for these types
	if err := s.cfg.writeAnnotation(ctx, lease, s.nodeName, VerdictsAnnotation, string(encoded)); err != nil {
		return true, err
	}

	var nodes []string
	for _, v := range next {
		nodes = append(nodes, v.Node)
	}
	s.cfg.Log.Info("published the verdicts on silent nodes", "nodes", nodes)
	return true, nil
}

// applyDecision returns the verdicts that the Lease should have. A nil decision removes all.
func applyDecision(current []seenVerdict, d *observer.Decision, now time.Time) (next []storedVerdict, changed bool) {
	next = []storedVerdict{}
	if d == nil {
		return next, len(current) > 0
	}

	for _, v := range current {
		if slices.Contains(d.Remove, v.id) {
			changed = true
		} else {
			next = append(next, v.storedVerdict)
		}
	}

	for _, v := range d.Add {
		if !slices.ContainsFunc(next, func(stored storedVerdict) bool { return stored.Node == v.Node }) {
			next = append(next, storedVerdict{Verdict: v, Time: now.UTC().Truncate(time.Second)})
			changed = true
		}
	}
	return next, changed
}

// probeOnRequest finds out whether the API answers, whenever Submit asks for it. A refusal is an answer too.
func (s *VerdictStore) probeOnRequest(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.probeWanted:
		}

		probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
		_, err := s.cfg.Client.CoordinationV1().Leases(s.cfg.Namespace).Get(probeCtx, LeaseName, metav1.GetOptions{})
		cancel()

		var answer *apierrors.StatusError
		s.apiUnreachable.Store(err != nil && !errors.As(err, &answer))

		select {
		case <-ctx.Done():
		case <-time.After(probeInterval):
		}
	}
}
