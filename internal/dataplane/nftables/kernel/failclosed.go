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
	FailClosedErr error        // error from blocking new connections; nil if blocking succeeded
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

// closeExposedFrontends enforces the source ranges of Services that could not be programmed. Such a Service keeps its
// old rules, which may admit clients that it now excludes. Those frontends are made to drop all new connections, and
// the Service's error in failed becomes a SourceRangeError.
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

			// If both IP families are affected, report only one. Prefer the family whose frontends are still open.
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
