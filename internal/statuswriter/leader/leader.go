// Package leader elects the process that works for the whole cluster, with a Lease and client-go's leader election.
package leader

import (
	"context"
	"fmt"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"minato/internal/model"
	"minato/internal/source/kube"
	"minato/internal/sys/wake"
)

// These timings determine how fast a new leader takes over. With jitter, a candidate reads the Lease at least every 4.4
// s. A failover takes one such read after a clean exit, and just under 20 s after a node failure.
//
// The timings are multiplied by 2 for more than candidatesPerStep candidates, by 3 for more than twice as many, and so
// on. This keeps the load on the API server constant.
const (
	candidatesPerStep = 100
	leaseDuration     = 11 * time.Second
	renewDeadline     = 7 * time.Second // a leader that cannot renew the Lease stops after this plus retryPeriod
	retryPeriod       = 2 * time.Second

	candidacyPollInterval = 250 * time.Millisecond // how often a non-candidate checks whether it has become one
)

// Election selects one process in the cluster to do a task. All fields are required.
type Election struct {
	Client   kubernetes.Interface
	Lease    model.ObjectName // the Lease that records the leader
	Identity string           // identifies this process in the Lease, such as by its node name
	// CandidateCount returns the number of candidates, or 0 if this process is not one. It is called often. Larger counts
	// lengthen the lease; see resignIfLeaseTooLong for when the count drops.
	CandidateCount func() int
}

// Run takes part in elections until ctx is canceled, and then returns nil. Each time this process becomes the leader,
// Run calls lead, which must return when its context is canceled.
func (e Election) Run(ctx context.Context, lead func(context.Context)) error {
	for ctx.Err() == nil {
		if scale := e.timeScale(); scale > 0 {
			if err := e.runElection(ctx, scale, lead); err != nil {
				return err
			}
			continue
		}
		_ = wake.Sleep(ctx, candidacyPollInterval) // the loop condition checks ctx
	}
	return nil
}

// timeScale returns the factor by which all election durations are multiplied, or 0 if this process is not a candidate.
func (e Election) timeScale() time.Duration {
	return time.Duration((e.CandidateCount() + candidatesPerStep - 1) / candidatesPerStep)
}

// runElection waits until this process is the leader, and then runs lead until the lease is lost or ctx is canceled.
// All timings are multiplied by scale. If the scale changes while it waits, it returns so that the caller can start
// over.
func (e Election) runElection(ctx context.Context, scale time.Duration, lead func(context.Context)) error {
	lock := &resourcelock.LeaseLock{
		Client:     NewLeaseClient(e.Client),
		LeaseMeta:  metav1.ObjectMeta{Namespace: e.Lease.Namespace, Name: e.Lease.Name},
		LockConfig: resourcelock.ResourceLockConfig{Identity: kube.NewHolderIdentity(e.Identity)},
	}

	leading := make(chan context.Context, 1)
	elector, err := leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
		Lock:          lock,
		LeaseDuration: scale * leaseDuration,
		RenewDeadline: scale * renewDeadline,
		RetryPeriod:   scale * retryPeriod,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(ctx context.Context) { leading <- ctx },
			OnStoppedLeading: func() {},
		},
	})
	if err != nil {
		return fmt.Errorf("prepare the leader election: %w", err)
	}

	// Keep renewing the lease until lead has returned, so that two processes never do the work at once.
	renewCtx, stopRenewing := context.WithCancel(context.WithoutCancel(ctx))
	electorDone := make(chan struct{})
	go func() { // runs until stopRenewing is called below
		defer close(electorDone)
		elector.Run(renewCtx)
	}()

	if leaseCtx := e.awaitLeadership(ctx, scale, leading); leaseCtx != nil {
		// The work stops when ctx is canceled, the lease is lost, or the leader resigns.
		workCtx, stop := context.WithCancel(ctx)
		context.AfterFunc(leaseCtx, stop)
		var watching sync.WaitGroup
		watching.Go(func() { e.resignIfLeaseTooLong(workCtx, scale, stop) })
		lead(workCtx)
		stop()
		watching.Wait()
	}

	stopRenewing()
	<-electorDone
	releaseLease(lock)
	return nil
}

// awaitLeadership waits until this process wins the election, and returns a context that is canceled when it loses the
// lease. It returns nil if ctx is canceled or the time scale changes.
func (e Election) awaitLeadership(
	ctx context.Context, scale time.Duration, leading <-chan context.Context,
) context.Context {
	for {
		select {
		case <-ctx.Done():
			return nil
		case lease := <-leading:
			return lease
		case <-time.After(retryPeriod):
			if e.timeScale() != scale {
				return nil
			}
		}
	}
}

// resignIfLeaseTooLong calls resign once so few candidates are left that a shorter lease would do. The leader cannot
// shorten its lease, and a long one delays the failover if the leader's node fails.
func (e Election) resignIfLeaseTooLong(ctx context.Context, scale time.Duration, resign func()) {
	for scale > 1 && wake.Sleep(ctx, retryPeriod) == nil {
		if e.timeScale() < scale {
			resign()
			return
		}
	}
}

// releaseLease gives up the lease if this process holds it, so that another one can take over at once. If that fails,
// the lease expires.
//
// client-go's ReleaseOnCancel is not safe here: while the API is unreachable, it lets the work continue until the
// release has failed, and by then another process may hold the lease.
func releaseLease(lock resourcelock.Interface) {
	ctx, cancel := context.WithTimeout(context.Background(), retryPeriod)
	defer cancel()

	record, _, err := lock.Get(ctx)
	if err != nil || record.HolderIdentity != lock.Identity() {
		return
	}

	// A record without a holder marks the lease as free.
	now := metav1.Now()
	_ = lock.Update(ctx, resourcelock.LeaderElectionRecord{
		LeaderTransitions:    record.LeaderTransitions,
		LeaseDurationSeconds: 1,
		RenewTime:            now,
		AcquireTime:          now,
	})
}
