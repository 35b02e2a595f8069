//go:build linux

package kernel

import (
	"context"
	"math"
	"slices"

	"minato/internal/dataplane/nftables/assign"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// maxBatchOperations is the number of operations after which a group of Services is committed. It bounds how long other
// processes wait for the kernel's lock.
const maxBatchOperations = 20000

type serviceSet map[model.ServiceName]bool

// serviceErrors maps each Service that could not be programmed to its error.
type serviceErrors map[model.ServiceName]error

// syncRound syncs a list of Services to their plans. It commits them in groups, and finds out which of them fail.
type syncRound struct {
	tables      []*table
	metrics     *metrics
	planService func(model.ServiceName) assign.Plan
	batch       *nfnl.Batch // buffer that all commits reuse

	failedServices serviceErrors
	awaitingReap   serviceSet // Services whose removed frontends are still in the kernel
	commitFailed   bool       // a commit failed, and may have left orphaned elements
}

// run syncs the named Services, and replaces outdated tables even if there are no Services.
func (r *syncRound) run(ctx context.Context, names []model.ServiceName) error {
	limit := maxBatchOperations
	if anyOutdated(r.tables) {
		limit = math.MaxInt // a single transaction replaces the table
	}

	for len(names) > 0 || anyOutdated(r.tables) {
		n := r.queueChanges(names, limit)
		if err := r.commitGroup(ctx, names[:n]); err != nil {
			return err
		}
		names = names[n:]
	}
	return nil
}

func anyOutdated(tables []*table) bool {
	return slices.ContainsFunc(tables, func(t *table) bool { return t.isOutdated })
}

// queueChanges computes and queues the changes for the Services in names, in order. It stops once limit operations are
// queued, and returns how many Services it has processed.
func (r *syncRound) queueChanges(names []model.ServiceName, limit int) int {
	var n, operations int
	for n < len(names) && operations < limit {
		plan := r.planService(names[n])
		n++

		// Recount the queued operations of all tables, including those of the earlier Services.
		operations = 0
		for _, t := range r.tables {
			change, err := assign.Assign(t.state, plan)
			if err != nil {
				r.failedServices[plan.Name] = err
				continue
			}

			t.pendingChanges.Add(change)
			operations += t.pendingChanges.Len()
			if change.NeedsReap {
				r.awaitingReap[plan.Name] = true
			}
		}
	}
	return n
}

// commitGroup commits the pending changes of a group of Services. If that fails, it isolates the Services at fault.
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

// bisectFailure finds the Services that made the commit of a group fail with err, by retrying each half of the group
// recursively. It returns err if that cannot be blamed on single Services.
func (r *syncRound) bisectFailure(ctx context.Context, group []model.ServiceName, err error) error {
	r.commitFailed = true
	// Discard the uncommitted changes. The retries compute them again.
	for _, t := range r.tables {
		t.pendingChanges.Rollback()
		t.pendingChanges = t.state.NewBatch()
	}

	// Retrying in halves is only safe if the kernel rejected the whole transaction. It is also impossible for an outdated
	// table, which must be replaced in one transaction.
	if !isKernelRejection(err) || anyOutdated(r.tables) {
		return err
	}
	if len(group) == 1 {
		r.failedServices[group[0]] = err
		return nil
	}

	middle := len(group) / 2
	for _, half := range [][]model.ServiceName{group[:middle], group[middle:]} {
		r.queueChanges(half, math.MaxInt)
		if err := r.commitGroup(ctx, half); err != nil {
			return err
		}
	}
	return nil
}

func (r *syncRound) failedNames() serviceSet {
	names := serviceSet{}
	for name := range r.failedServices {
		names[name] = true
	}
	return names
}
