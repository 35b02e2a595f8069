package deadnodes

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"minato/internal/liveness/observer"
)

// maxVerdictRetryDelay is short, because only the recorders and the accused nodes write.
const maxVerdictRetryDelay = 2 * time.Second

// storedVerdict is an element of VerdictsAnnotation.
type storedVerdict struct {
	observer.Verdict
	Time time.Time `json:"time"` // by the recorder's clock; it only tells two verdicts on a node apart
	// Expired is set by a recorder, because a process that starts later cannot know the verdict's age.
	Expired bool `json:"expired,omitempty"`
}

// seenVerdict is a verdict that this process has read.
type seenVerdict struct {
	storedVerdict
	id     observer.ID
	seenAt time.Time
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
		verdicts = append(verdicts, seen)
	}
	return verdicts
}

// getVerdicts returns the Lease, its verdicts and its Roster, which the caller must not modify. isSynced is false until
// the Lease has been read.
func (r *leaseState) getVerdicts() (_ *coordinationv1.Lease, _ []seenVerdict, _ *observer.Roster, isSynced bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lease, r.verdicts, r.roster, r.listedSince != nil
}

// VerdictStore reads and writes the verdicts for one agent. It implements heartbeat.VerdictStore, and sends no requests
// in a cluster that has never used observers.
type VerdictStore struct {
	cfg      Config
	nodeName string
	state    *leaseState

	needed     chan struct{} // closed by the first Read
	markNeeded func()

	decision atomic.Pointer[observer.Decision] // nil after Clear
}

// NewVerdictStore returns the VerdictStore for a node.
func NewVerdictStore(cfg Config, node string) *VerdictStore {
	s := &VerdictStore{
		cfg:      cfg,
		nodeName: node,
		state:    newLeaseState(),
		needed:   make(chan struct{}),
	}
	s.markNeeded = sync.OnceFunc(func() { close(s.needed) })
	s.decision.Store(&observer.Decision{})
	return s
}

// Read returns the verdicts and the Roster.
func (s *VerdictStore) Read() (in observer.Input, isSynced bool) {
	s.markNeeded()

	_, verdicts, roster, isSynced := s.state.getVerdicts()
	in = observer.Input{Listing: observer.Listing{}, Roster: roster}
	for _, v := range verdicts {
		isExpired := v.Expired || time.Since(v.seenAt) >= entryTTL
		in.Listing[v.id] = observer.Entry{Node: v.Node, InForce: v.HasQuorum(), Expired: isExpired}
	}
	return in, isSynced
}

// Submit makes Run carry out a decision, in place of the previous one.
func (s *VerdictStore) Submit(d observer.Decision) {
	if previous := s.decision.Swap(&d); previous != nil {
		s.logChanges(*previous, d)
	}
	if len(d.Add)+len(d.Remove)+len(d.Expire) > 0 || d.RosterUpdate.From != d.RosterUpdate.To {
		s.state.changed.Notify()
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
}

// Clear makes Run remove all verdicts and the Roster, until the next Submit.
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
	lease, current, roster, isSynced := s.state.getVerdicts()
	decision := s.decision.Load()

	annotations := map[string]string{}
	next, changed := applyDecision(current, decision, time.Now())
	if changed {
		encoded, _ := json.Marshal(next) // cannot fail for these types
		annotations[VerdictsAnnotation] = string(encoded)
	}

	update := observer.RosterUpdate{From: roster}
	if decision != nil {
		update = decision.RosterUpdate
	}
	if update.From == roster && update.To != roster {
		if encoded := encodeRoster(update.To); encoded != "" || roster != nil {
			annotations[RosterAnnotation] = encoded
		}
	}

	if !isSynced || len(annotations) == 0 {
		return false, nil
	}
	if err := s.cfg.writeAnnotations(ctx, lease, s.nodeName, annotations); err != nil {
		return true, err
	}

	if changed {
		var nodes []string
		for _, v := range next {
			nodes = append(nodes, v.Node)
		}
		s.cfg.Log.Info("published the verdicts on silent nodes", "nodes", nodes)
	}
	return true, nil
}

// applyDecision returns the verdicts that the Lease should have. A nil decision removes all.
func applyDecision(current []seenVerdict, d *observer.Decision, now time.Time) (next []storedVerdict, changed bool) {
	next = []storedVerdict{}
	if d == nil {
		return next, len(current) > 0
	}

	for _, v := range current {
		if !v.Expired && now.Sub(v.seenAt) >= entryTTL && slices.Contains(d.Expire, v.id) {
			v.Expired = true
			changed = true
		}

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
