//go:build linux

package kernel

import (
	"fmt"

	"minato/internal/dataplane/nftables"
	"minato/internal/dataplane/nftables/assign"
	"minato/internal/model"
	"minato/internal/sys/nfnl"
)

// SourceRangeError says that a Service could not be programmed while the kernel still admits clients that its source
// ranges now exclude. It also says whether new connections are dropped instead.
type SourceRangeError struct {
	Frontend      nftables.Key // one of the frontends concerned
	FailClosedErr error        // nil: new connections are dropped
	Cause         error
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

// closeExposedFrontends protects frontends of failed Services that still admit clients whom the new plan excludes: they drop all
// new connections. Apart from that, a failed Service keeps what it had.
func (a *Applier) closeExposedFrontends(next *model.Snapshot, failed serviceErrors) {
	a.failedClosed = serviceSet{}
	for n, cause := range failed {
		for _, t := range a.tables {
			c, exposed := assign.FailClosed(t.state, a.planService(next, n, false))
			if len(exposed) == 0 {
				continue
			}
			t.pending.Add(c)
			err := t.commitPending(nfnl.NewBatch())
			a.needsResync = a.needsResync || err != nil
			a.failedClosed[n] = err == nil
			failed[n] = &SourceRangeError{Frontend: exposed[0], FailClosedErr: err, Cause: cause}
		}
	}
}
