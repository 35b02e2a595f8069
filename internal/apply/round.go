package apply

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"minato/internal/model"
)

// round is one attempt to bring the node to the snapshot next.
type round struct {
	*Loop
	next               *model.Snapshot
	errs               map[string]error // by component
	failedServices     serviceErrors    // of all Programmers together
	programFailed      bool             // a Programmer failed as a whole
	mayAnnounceDeleted bool             // a Publisher failed, and may still announce deleted addresses
}

// runRound runs all phases and reports the result. It returns true if everything was applied.
func (l *Loop) runRound(ctx context.Context, next *model.Snapshot) bool {
	r := round{Loop: l, next: next, errs: map[string]error{}, failedServices: serviceErrors{}}
	r.withdrawAddresses(ctx)
	r.programServices(ctx)
	r.publishAddresses(ctx)
	r.reapDeleted(ctx)
	if ctx.Err() != nil {
		return false
	}
	if !r.programFailed {
		l.cfg.Progress.markApplied()
	}
	return r.reportResults()
}

func (r *round) recordError(component string, err error) {
	if before := r.errs[component]; before != nil {
		err = fmt.Errorf("%w; %w", before, err)
	}
	r.errs[component] = err
}

func (r *round) withdrawAddresses(ctx context.Context) {
	for _, p := range r.cfg.Publishers {
		if err := r.callPhase(p, func() error { return p.Withdraw(ctx, r.next) }); err != nil {
			r.mayAnnounceDeleted = true
			r.recordError(p.Name(), fmt.Errorf("withdraw addresses: %w", err))
		}
	}
}

func (r *round) programServices(ctx context.Context) {
	for _, p := range r.cfg.Programmers {
		var failed map[model.ServiceName]error
		err := r.callPhase(p, func() (err error) { failed, err = p.Program(ctx, r.next); return err })
		if err != nil {
			r.programFailed = true
			r.recordError(p.Name(), fmt.Errorf("program Services: %w", err))
		}
		if len(failed) > 0 {
			r.recordError(p.Name(), serviceErrors(failed))
		}
		maps.Copy(r.failedServices, failed)
	}
}

// isHeld reports whether a Service must keep its previous records. Services that need no programming (headless,
// ExternalName) never wait.
func (r *round) isHeld(n model.ServiceName) bool {
	if _, failed := r.failedServices[n]; failed {
		return true
	}
	if !r.programFailed {
		return false
	}
	svc := r.next.Service(n)
	return svc != nil && svc.Proxied
}

func (r *round) publishAddresses(ctx context.Context) {
	for _, p := range r.cfg.Publishers {
		if err := r.callPhase(p, func() error { return p.Publish(ctx, r.next, r.isHeld) }); err != nil {
			r.mayAnnounceDeleted = r.mayAnnounceDeleted || !errors.Is(err, ErrWithdrawn)
			r.recordError(p.Name(), fmt.Errorf("publish addresses: %w", err))
		}
		if n := r.countHeld(); n > 0 {
			r.recordError(p.Name(), heldError(n))
		}
	}
}

func (r *round) countHeld() int {
	if !r.programFailed {
		return len(r.failedServices)
	}
	n := 0
	for svc := range r.next.Services() {
		if r.isHeld(svc.Name) {
			n++
		}
	}
	return n
}

func (r *round) reapDeleted(ctx context.Context) {
	if r.programFailed {
		return
	}
	for _, p := range r.cfg.Programmers {
		if r.mayAnnounceDeleted {
			r.recordError(p.Name(), errors.New("what is gone stays programmed until it is withdrawn everywhere"))
		} else if err := r.callPhase(p, func() error { return p.Reap(ctx, r.next) }); err != nil {
			r.recordError(p.Name(), fmt.Errorf("delete what is gone: %w", err))
		}
	}
}

func (r *round) reportResults() bool {
	node := r.cfg.Node.Name
	each := func(component string) {
		err := r.errs[component]
		r.cfg.Board.Report(node, component, r.next.Revision, err)
		if err != nil {
			r.cfg.Log.Warn("not all of a revision was applied", "node", node, "component", component,
				"revision", r.next.Revision, "error", err)
		}
	}

	for _, p := range r.cfg.Programmers {
		each(p.Name())
	}

	for _, p := range r.cfg.Publishers {
		each(p.Name())
	}
	return len(r.errs) == 0
}
