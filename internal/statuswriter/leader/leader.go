// Package leader elects the process that works for the whole cluster, with a Lease and client-go's leader election.
package leader

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/google/uuid"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

// A candidate reads the Lease after pauses of up to 2.2 times retryPeriod. If the leader ends, another process follows
// after one pause. If its node fails, this takes leaseDuration and two pauses, which is just under 20 s. These times
// hold for up to crowd candidates. They grow with more candidates, so that the API gets no more requests.
const (
	candidatesPerStep = 100
	leaseDuration     = 11 * time.Second
	renewDeadline     = 7 * time.Second // a leader without the API stops after this and retryPeriod
	retryPeriod       = 2 * time.Second

	candidacyPollInterval = 250 * time.Millisecond // whether a process that does not stand has become a candidate
)

// Election is one job for the whole cluster. All fields must be set.
type Election struct {
	Client   kubernetes.Interface
	Lease    model.ObjectName // names the leader
	Identity string           // of this process in the Lease, such as its node
	// CandidateCount returns how many processes stand for election, or 0 if this one does not. It is called often. A
	// leader stays in office, unless it was elected with a longer lease than is needed now.
	CandidateCount func() int
}

// Run takes part in elections until ctx ends, and then returns nil. While this process is the leader, lead works, until
// its context ends.
func (e Election) Run(ctx context.Context, lead func(context.Context)) error {
	for ctx.Err() == nil {
		if scale := e.timeScale(); scale > 0 {
			if err := e.runElection(ctx, scale, lead); err != nil {
				return err
			}
			continue
		}
		_ = wake.Sleep(ctx, candidacyPollInterval) // the loop sees whether ctx has ended
	}
	return nil
}

// timeScale is the factor for all times; 0 if this process does not stand.
func (e Election) timeScale() time.Duration {
	return time.Duration((e.CandidateCount() + candidatesPerStep - 1) / candidatesPerStep)
}

// runElection waits until this process is the leader, and then leads until it loses the lease or ctx ends. It stops waiting
// when the factor slower changes.
func (e Election) runElection(ctx context.Context, scale time.Duration, lead func(context.Context)) error {
	lock := &resourcelock.LeaseLock{
		Client:     NewLeaseClient(e.Client),
		LeaseMeta:  metav1.ObjectMeta{Namespace: e.Lease.Namespace, Name: e.Lease.Name},
		LockConfig: resourcelock.ResourceLockConfig{Identity: e.Identity + "/" + uuid.NewString()},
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

	// The lease is renewed until the work has ended, so that no two agents do it.
	renewCtx, stopRenewing := context.WithCancel(context.WithoutCancel(ctx))
	electorDone := make(chan struct{})
	go func() { // ended by end, waited for below
		defer close(electorDone)
		elector.Run(renewCtx)
	}()

	if leaseCtx := e.awaitLeadership(ctx, scale, leading); leaseCtx != nil {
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

// awaitLeadership returns the context of the lease once this process has won it, or nil if it stops waiting.
func (e Election) awaitLeadership(ctx context.Context, scale time.Duration, leading <-chan context.Context) context.Context {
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

// resignIfLeaseTooLong calls resign when fewer processes stand than at the election. If this leader's node failed, they would
// have to wait for its long lease to expire.
func (e Election) resignIfLeaseTooLong(ctx context.Context, scale time.Duration, resign func()) {
	for scale > 1 && wake.Sleep(ctx, retryPeriod) == nil {
		if e.timeScale() < scale {
			resign()
			return
		}
	}
}

// releaseLease gives up the lease if this agent has it, so that another one follows at once. If that fails, the lease
// expires. The elector could do the same (ReleaseOnCancel). But while the API does not answer, it would let the work go
// on until the release has failed, and another agent would have the lease by then.
func releaseLease(lock resourcelock.Interface) {
	ctx, cancel := context.WithTimeout(context.Background(), retryPeriod)
	defer cancel()
	record, _, err := lock.Get(ctx)
	if err != nil || record.HolderIdentity != lock.Identity() {
		return
	}
	now := metav1.Now()
	_ = lock.Update(ctx, resourcelock.LeaderElectionRecord{
		LeaderTransitions:    record.LeaderTransitions,
		LeaseDurationSeconds: 1,
		RenewTime:            now,
		AcquireTime:          now,
	})
}
