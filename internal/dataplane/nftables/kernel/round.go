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

// batchLimit is the number of operations after which a group of Services is committed. It bounds how long other
// processes wait for the kernel's lock.
const batchLimit = 20000

// services is a set of Services. failures has the errors of those that could not be programmed.
type (
	services map[model.ServiceName]bool
	failures map[model.ServiceName]error
)

// round brings Services to their plans. It commits them in groups, and finds out which of them fail.
type round struct {
	tables  []*table
	metrics *metrics
	plan    func(model.ServiceName) assign.Plan
	batch   *nfnl.Batch // memory that all commits share
	failed  failures
	left    services // some of their elements wait for Reap
	refused bool     // a commit failed, so the first steps of a change may be left over
}

func (r *round) run(ctx context.Context, names []model.ServiceName) error {
	limit := batchLimit
	if outdated(r.tables) {
		limit = math.MaxInt // one transaction replaces the table
	}
	for len(names) > 0 || outdated(r.tables) {
		n := r.assign(names, limit)
		if err := r.commit(ctx, names[:n]); err != nil {
			return err
		}
		names = names[n:]
	}
	return nil
}

func outdated(tables []*table) bool {
	return slices.ContainsFunc(tables, func(t *table) bool { return t.outdated })
}

// assign assigns Services from the head of names until there are enough operations for one commit. It returns their
// number.
func (r *round) assign(names []model.ServiceName, limit int) (n int) {
	for operations := 0; n < len(names) && operations < limit; n++ {
		plan := r.plan(names[n])
		operations = 0
		for _, t := range r.tables {
			c, err := assign.Assign(t.state, plan)
			if err != nil {
				r.failed[plan.Name] = err
				continue
			}
			t.changes.Add(c)
			operations += t.changes.Len()
			if c.NeedsReap {
				r.left[plan.Name] = true
			}
		}
	}
	return n
}

// commit commits the changes of a group of Services.
func (r *round) commit(ctx context.Context, group []model.ServiceName) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	for _, t := range r.tables {
		if err := t.commit(r.batch); err != nil {
			r.metrics.failures.WithLabelValues(t.ID.MetricLabel()).Inc()
			return r.divide(ctx, group, err)
		}
	}
	return nil
}

// divide finds the Services that cause the error of a group: it tries each half of the group, and so on.
func (r *round) divide(ctx context.Context, group []model.ServiceName, err error) error {
	r.refused = true
	for _, t := range r.tables {
		t.changes.Rollback()
		t.changes = t.state.NewBatch()
	}

	var refusal *nfnl.Error
	switch {
	case !errors.As(err, &refusal) || outdated(r.tables):
		return err
	case len(group) == 1:
		r.failed[group[0]] = err
		return nil
	}

	half := len(group) / 2
	for _, g := range [][]model.ServiceName{group[:half], group[half:]} {
		r.assign(g, math.MaxInt)
		if err := r.commit(ctx, g); err != nil {
			return err
		}
	}
	return nil
}

// failedNames returns the names of the Services that failed.
func (r *round) failedNames() services {
	names := services{}
	for n := range r.failed {
		names[n] = true
	}
	return names
}
