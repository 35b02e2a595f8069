package fleet

import (
	"context"
	"fmt"
	"time"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

// inFlightDelay is how long to wait for packets still on their way to a pod after all nodes have stopped using it.
const inFlightDelay = 10 * time.Millisecond

// AwaitPodWithdrawn blocks until no reachable node sends new connections to a pod. It returns immediately if the pod
// backs no Service.
func (f *Fleet) AwaitPodWithdrawn(ctx context.Context, namespace, name string) error {
	var selected, inUse bool
	s, err := f.awaitSnapshot(ctx, "its endpoints do not say yet that it terminates", func(s *model.Snapshot) bool {
		selected, inUse = podBackendState(s, namespace, namespace+"/"+name)
		return !inUse
	})
	if err != nil || !selected {
		return err
	}

	if err := f.awaitRevision(ctx, s); err != nil {
		return err
	}
	_ = wake.Sleep(ctx, inFlightDelay)
	return nil
}

// podBackendState reports whether the pod is a backend of any Service (selected), and whether it is still a ready,
// non-terminating backend of one (inUse).
func podBackendState(s *model.Snapshot, namespace, pod string) (selected, inUse bool) {
	for svc := range s.ServicesInNamespace(namespace) {
		for b := range svc.AllBackends() {
			if b.Pod == pod {
				selected = true
				inUse = inUse || (b.Ready && !b.Terminating)
			}
		}
	}
	return selected, inUse
}

// awaitSnapshot waits for a snapshot for which done returns true. If ctx is done first, the error starts with
// description.
func (f *Fleet) awaitSnapshot(
	ctx context.Context, description string, done func(*model.Snapshot) bool,
) (*model.Snapshot, error) {
	changed, cancel := f.source.Subscribe()
	defer cancel()
	for {
		if s := f.source.Current(); done(s) {
			return s, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%s: %w", description, context.Cause(ctx))
		case <-changed:
		}
	}
}

// awaitRevision waits until every reachable node has applied the revision of s.
func (f *Fleet) awaitRevision(ctx context.Context, s *model.Snapshot) error {
	err := f.cfg.Board.Wait(ctx,
		f.allComponentsSatisfy(func(e status.Entry) bool { return e.AppliedRevision >= s.Revision }))
	if err != nil {
		return fmt.Errorf("not every node has applied revision %d: %w", s.Revision, context.Cause(ctx))
	}
	return nil
}

// AwaitApplied blocks until every component on every reachable node has applied a revision or reported an error.
func (f *Fleet) AwaitApplied(ctx context.Context) error {
	return f.cfg.Board.Wait(ctx,
		f.allComponentsSatisfy(func(e status.Entry) bool { return e.AppliedRevision > 0 || e.Error != "" }))
}

// allComponentsSatisfy returns a predicate for status.Board.Wait. The predicate is true once every reachable node has
// reported and all its components pass ok. It ignores cluster-wide components, such as address allocation.
func (f *Fleet) allComponentsSatisfy(ok func(status.Entry) bool) func([]status.Entry) bool {
	return func(entries []status.Entry) bool {
		reported := map[string]bool{}
		for _, e := range entries {
			reported[e.Node] = true
			if e.Node != "" && !f.IsFrozen(e.Node) && !ok(e) {
				return false
			}
		}
		for _, n := range f.Nodes {
			if !reported[n.Name] && !n.View.IsFrozen() {
				return false
			}
		}
		return true
	}
}
