package fleet

import (
	"context"
	"fmt"
	"time"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/sys/wake"
)

// inFlightDelay is how long a packet may take to arrive that was sent before the last node withdrew an endpoint.
const inFlightDelay = 10 * time.Millisecond

// AwaitPodWithdrawn returns when no node that can be reached sends new connections to a pod. It returns at once for a
// pod that belongs to no Service.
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

// podBackendState reports whether some Service has the pod as a backend, and whether one still sends it new connections, even if it
// has others.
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

// awaitSnapshot waits for a snapshot for which done returns true. waiting says in the error what it has waited for.
func (f *Fleet) awaitSnapshot(ctx context.Context, description string, done func(*model.Snapshot) bool) (*model.Snapshot, error) {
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

// awaitRevision waits until every node that can be reached has applied a snapshot.
func (f *Fleet) awaitRevision(ctx context.Context, s *model.Snapshot) error {
	err := f.cfg.Board.Wait(ctx, f.allComponents(func(e status.Entry) bool { return e.Applied >= s.Revision }))
	if err != nil {
		return fmt.Errorf("not every node has applied revision %d: %w", s.Revision, context.Cause(ctx))
	}
	return nil
}

// AwaitApplied returns when every component of every node that can be reached has applied something, or reported that
// it cannot.
func (f *Fleet) AwaitApplied(ctx context.Context) error {
	return f.cfg.Board.Wait(ctx, f.allComponents(func(e status.Entry) bool { return e.Applied > 0 || e.Error != "" }))
}

// allComponents is a condition for status.Board.Wait: all nodes that can be reached have reported, and ok returns true for each
// of their components. Components that belong to no node, such as the allocation of addresses, do not count.
func (f *Fleet) allComponents(ok func(status.Entry) bool) func([]status.Entry) bool {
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
