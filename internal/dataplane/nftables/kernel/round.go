//go:build linux

package kernel

import (
	"context"
	"errors"
	"math"
	"slices"

	"minato/internal/dataplane/nftables/assign"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// maxBatchOperations is the number of operations after which a group of Services is committed. It bounds how long other
// processes wait for the kernel's lock.
const maxBatchOperations = 20000

// serviceSet is a set of Services. failures has the errors of those that could not be programmed.
type (
	serviceSet    map[model.ServiceName]bool
	serviceErrors map[model.ServiceName]error
)

// syncRound brings Services to their plans. It commits them in groups, and finds out which of them fail.
type syncRound struct {
	tables       []*table
	metrics      *metrics
	planService  func(model.ServiceName) assign.Plan
	batch        *nfnl.Batch // memory that all commits share
	failed       serviceErrors
	needsReap    serviceSet // some of their elements wait for Reap
	commitFailed bool       // a commit failed, so the first steps of a change may be left over
}

func (r *syncRound) run(ctx context.Context, names []model.ServiceName) error {
	limit := maxBatchOperations
	if anyOutdated(r.tables) {
		limit = math.MaxInt // one transaction replaces the table
	}
	for len(names) > 0 || anyOutdated(r.tables) {
		n := r.assignGroup(names, limit)
		if err := r.commitGroup(ctx, names[:n]); err != nil {
			return err
		}
		names = names[n:]
	}
	return nil
}

func anyOutdated(tables []*table) bool {
	return slices.ContainsFunc(tables, func(t *table) bool { return t.outdated })
}

// assignGroup assigns Services from the head of names until there are enough operations for one commit. It returns their
// number.
func (r *syncRound) assignGroup(names []model.ServiceName, limit int) (n int) {
	for operations := 0; n < len(names) && operations < limit; n++ {
		plan := r.planService(names[n])
		operations = 0
		for _, t := range r.tables {
			c, err := assign.Assign(t.state, plan)
			if err != nil {
				r.failed[plan.Name] = err
				continue
			}
			t.pending.Add(c)
			operations += t.pending.Len()
			if c.NeedsReap {
				r.needsReap[plan.Name] = true
			}
		}
	}
	return n
}

// commitGroup commits the changes of a group of Services.
func (r *syncRound) commitGroup(ctx context.Context, group []model.ServiceName) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	for _, t := range r.tables {
		if err := t.commitPending(r.batch); err != nil {
			r.metrics.syncFailures.WithLabelValues(t.ID.MetricLabel()).Inc()
			return r.bisectFailure(ctx, group, err)
		}
	}
	return nil
}

// bisectFailure finds the Services that cause the error of a group: it tries each half of the group, and so on.
func (r *syncRound) bisectFailure(ctx context.Context, group []model.ServiceName, err error) error {
	r.commitFailed = true
	for _, t := range r.tables {
		t.pending.Rollback()
		t.pending = t.state.NewBatch()
	}

	var refusal *nfnl.Error
	switch {
	case !errors.As(err, &refusal) || anyOutdated(r.tables):
		return err
	case len(group) == 1:
		r.failed[group[0]] = err
		return nil
	}

	half := len(group) / 2
	for _, g := range [][]model.ServiceName{group[:half], group[half:]} {
		r.assignGroup(g, math.MaxInt)
		if err := r.commitGroup(ctx, g); err != nil {
			return err
		}
	}
	return nil
}

// failedNames returns the names of the Services that failed.
func (r *syncRound) failedNames() serviceSet {
	names := serviceSet{}
	for n := range r.failed {
		names[n] = true
	}
	return names
}
