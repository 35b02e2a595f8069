package apply

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"minato/internal/model"
)

// round is one attempt to apply a snapshot to the node.
type round struct {
	*Loop
	snapshot           *model.Snapshot
	errs               map[string]error // by component name
	failedServices     serviceErrors    // the Services that any Programmer could not program
	programFailed      bool             // a Programmer returned an error that is not limited to some Services
	mayAnnounceDeleted bool             // a Publisher failed, and may still announce deleted addresses
}

// runRound applies next in four phases, and reports the results to the status.Board. It returns true if there were no
// errors.
func (l *Loop) runRound(ctx context.Context, next *model.Snapshot) bool {
	r := round{Loop: l, snapshot: next, errs: map[string]error{}, failedServices: serviceErrors{}}
	r.withdrawAddresses(ctx)
	r.programServices(ctx)
	r.publishAddresses(ctx)
	r.reapDeleted(ctx)
	if ctx.Err() != nil {
		return false
	}

	// A failed Service or Publisher does not mean that the Loop is stuck, because everything else was applied.
	if !r.programFailed {
		l.cfg.Progress.markApplied()
	}
	r.reportResults()
	return len(r.errs) == 0
}

// recordError adds err to the errors of a component in this round.
func (r *round) recordError(component string, err error) {
	if previous := r.errs[component]; previous != nil {
		err = fmt.Errorf("%w; %w", previous, err)
	}
	r.errs[component] = err
}

func (r *round) withdrawAddresses(ctx context.Context) {
	for _, publisher := range r.cfg.Publishers {
		err := r.callPhase(publisher, func() error { return publisher.Withdraw(ctx, r.snapshot) })
		if err != nil {
			r.mayAnnounceDeleted = true
			r.recordError(publisher.Name(), fmt.Errorf("withdraw addresses: %w", err))
		}
	}
}

// programServices calls Program on every Programmer, and records the errors in r.
func (r *round) programServices(ctx context.Context) {
	for _, programmer := range r.cfg.Programmers {
		var failed map[model.ServiceName]error
		err := r.callPhase(programmer, func() (err error) {
			failed, err = programmer.Program(ctx, r.snapshot)
			return err
		})
		if err != nil {
			r.programFailed = true
			r.recordError(programmer.Name(), fmt.Errorf("program Services: %w", err))
		}

		if len(failed) > 0 {
			r.recordError(programmer.Name(), serviceErrors(failed))
		}
		maps.Copy(r.failedServices, failed)
	}
}

// isUnprogrammed reports whether programming a Service failed in this round, so that Publishers must not update its
// records. A general error of a Programmer affects all Services that the dataplane handles.
func (r *round) isUnprogrammed(name model.ServiceName) bool {
	if _, failed := r.failedServices[name]; failed {
		return true
	}
	if !r.programFailed {
		return false
	}
	svc := r.snapshot.Service(name)
	return svc != nil && svc.Proxied
}

// publishAddresses runs every Publisher, and records its errors in r.
func (r *round) publishAddresses(ctx context.Context) {
	for _, publisher := range r.cfg.Publishers {
		err := r.callPhase(publisher, func() error { return publisher.Publish(ctx, r.snapshot, r.isUnprogrammed) })
		if err != nil {
			// After an error, clients may still be sent to deleted addresses. Only ErrWithdrawn rules that out.
			if !errors.Is(err, ErrWithdrawn) {
				r.mayAnnounceDeleted = true
			}
			r.recordError(publisher.Name(), fmt.Errorf("publish addresses: %w", err))
		}

		// The Publisher skipped the Services whose programming failed, so report it as not up to date.
		if count := r.countUnprogrammed(); count > 0 {
			r.recordError(publisher.Name(), unprogrammedServicesError(count))
		}
	}
}

// countUnprogrammed returns the number of Services for which isUnprogrammed is true.
func (r *round) countUnprogrammed() int {
	if !r.programFailed {
		return len(r.failedServices)
	}

	var count int
	for svc := range r.snapshot.Services() {
		if r.isUnprogrammed(svc.Name) {
			count++
		}
	}
	return count
}

// reapDeleted lets the Programmers remove the state of deleted addresses. It removes nothing if programming failed, or
// if a Publisher may still announce those addresses.
func (r *round) reapDeleted(ctx context.Context) {
	if r.programFailed {
		return
	}

	for _, programmer := range r.cfg.Programmers {
		if r.mayAnnounceDeleted {
			r.recordError(programmer.Name(), errors.New("what is gone stays programmed until it is withdrawn everywhere"))
			continue
		}

		err := r.callPhase(programmer, func() error { return programmer.Reap(ctx, r.snapshot) })
		if err != nil {
			r.recordError(programmer.Name(), fmt.Errorf("delete what is gone: %w", err))
		}
	}
}

// reportResults reports the result of every component to the status.Board, and logs the errors.
func (r *round) reportResults() {
	for _, programmer := range r.cfg.Programmers {
		r.reportComponent(programmer.Name())
	}
	for _, publisher := range r.cfg.Publishers {
		r.reportComponent(publisher.Name())
	}
}

func (r *round) reportComponent(component string) {
	node := r.cfg.Node.Name
	err := r.errs[component]
	r.cfg.Board.Report(node, component, r.snapshot.Revision, err)
	if err != nil {
		r.cfg.Log.Warn("not all of a revision was applied",
			"node", node, "component", component, "revision", r.snapshot.Revision, "error", err)
	}
}
