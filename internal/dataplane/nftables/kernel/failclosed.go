//go:build linux

package kernel

import (
	"fmt"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/assign"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// SourceRangeError reports that a Service could not be programmed, and that its previous rules admit clients outside
// its new source ranges.
type SourceRangeError struct {
	Frontend      nftables.Key // one of the affected frontends
	FailClosedErr error        // why new connections could not be blocked; nil if they are now dropped
	Cause         error        // why the Service could not be programmed
}

func (e *SourceRangeError) Error() string {
	if e.FailClosedErr != nil {
		return fmt.Sprintf(
			"clients outside loadBalancerSourceRanges can still connect to %s, and it cannot be closed: %s: %s",
			e.Frontend, e.FailClosedErr, e.Cause)
	}
	return fmt.Sprintf("new connections to %s are dropped, because loadBalancerSourceRanges cannot be applied: %s",
		e.Frontend, e.Cause)
}

func (e *SourceRangeError) Unwrap() error { return e.Cause }

// closeExposedFrontends handles the Services in failed, which normally keep their previous rules. If those rules admit
// clients outside a Service's new source ranges, it makes the affected frontends drop all new connections. It then
// replaces the Service's entry in failed with a SourceRangeError.
func (a *Applier) closeExposedFrontends(next *model.Snapshot, failed serviceErrors) {
	a.failedClosedServices = serviceSet{}
	for name, cause := range failed {
		var result *SourceRangeError
		for _, t := range a.tables {
			change, exposed := assign.FailClosed(t.state, a.planService(next, name, keepRemoved))
			if len(exposed) == 0 {
				continue
			}

			t.pendingChanges.Add(change)
			err := t.commitPending(nfnl.NewBatch())
			if err != nil {
				a.needsResync = true
			}

			// Only one IP family is reported. Prefer one that could not be closed.
			if result == nil || result.FailClosedErr == nil {
				result = &SourceRangeError{Frontend: exposed[0], FailClosedErr: err, Cause: cause}
			}
		}

		if result != nil {
			a.failedClosedServices[name] = result.FailClosedErr == nil
			failed[name] = result
		}
	}
}
