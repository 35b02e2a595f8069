// Package statuswriter writes the results of minato's plans back to the Kubernetes API, as statuses and Events.
//
// The leader runs an AddressWriter, which writes the addresses that package ipam has allocated into the status of
// LoadBalancer Services. It uses its own field manager, so that snapshots can tell its addresses from those of other
// controllers. Each write carries the resource version that was read, so a concurrent change leads to a new decision. A
// failed write is retried with backoff and a slow one continues in the background, so neither delays other Services.
//
// The package neither allocates nor announces addresses.
package statuswriter

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"k8s.io/client-go/util/flowcontrol"
	"k8s.io/client-go/util/retry"

	"minato/internal/loadbalancer/ipam"
	"minato/internal/model"
	"minato/internal/statuswriter/events"
	"minato/internal/sys/wake"
)

// AddressComponent is the name under which an AddressWriter reports its health.
const AddressComponent = "addresses"

// AddressConfig configures an AddressWriter. Only API is required.
type AddressConfig struct {
	API
	// ProbeAddrs returns those of the given addresses that another host on the network already uses. It is called before
	// addresses are assigned, and its results appear in LoadBalancing.TakenAddrs of a later snapshot. It is nil if the
	// network has no other hosts.
	ProbeAddrs func(context.Context, []netip.Addr) ([]netip.Addr, error)

	MinRetryDelay, MaxRetryDelay time.Duration // per-Service backoff; by default it doubles from 200 ms to 1 min
	WriteVisibleTimeout          time.Duration // how long a write may take to show in a snapshot; default 10 s
}

// The rate limit for writes, which keeps thousands of new Services from overloading the API server.
const (
	writesPerSecond = 50
	writesBurst     = 100
)

// AddressWriter keeps the status of LoadBalancer Services in sync with the allocations of package ipam. Create one with
// NewAddressWriter.
type AddressWriter struct {
	cfg                       AddressConfig
	limiter                   flowcontrol.RateLimiter
	lastSnapshot              *model.Snapshot // last snapshot passed to detectChanges
	otherLoadBalancerSnapshot *model.Snapshot // last one passed to reportOtherLoadBalancer, or nil
	problems                  *events.Recorder
	allocator                 ipam.IncrementalAllocator
	// unfinishedServices holds the Services whose addresses are not written yet, or that have a warning.
	unfinishedServices ipam.ServiceSet
	// recentWrites holds the writes of this process that no snapshot shows yet.
	recentWrites map[model.ServiceName]recentWrite
	pending      pendingWrites
	backoff      map[model.ServiceName]backoff
	// sharingEdited holds the Services whose address-sharing settings were edited, until their status is up to date.
	sharingEdited map[model.ServiceName]bool
	writtenPools  map[model.ConfigObject]poolStatus
	latestConfig  observedConfig
	inSync        bool // all decisions of the last reconcile are written
}

// recentWrite is a successful status write that no snapshot shows yet.
type recentWrite struct {
	addrs     []netip.Addr
	writtenAt time.Time
}

// backoff is the retry state of a Service whose last status write failed.
type backoff struct {
	err     error
	delay   time.Duration
	retryAt time.Time
}

// NewAddressWriter returns an AddressWriter. Call Run to start it.
func NewAddressWriter(cfg AddressConfig) *AddressWriter {
	cfg.MinRetryDelay = cmp.Or(cfg.MinRetryDelay, 200*time.Millisecond)
	cfg.MaxRetryDelay = cmp.Or(cfg.MaxRetryDelay, time.Minute)
	cfg.WriteVisibleTimeout = cmp.Or(cfg.WriteVisibleTimeout, 10*time.Second)

	return &AddressWriter{
		cfg:           cfg,
		limiter:       flowcontrol.NewTokenBucketRateLimiter(writesPerSecond, writesBurst),
		recentWrites:  map[model.ServiceName]recentWrite{},
		backoff:       map[model.ServiceName]backoff{},
		sharingEdited: map[model.ServiceName]bool{},
		pending:       pendingWrites{byService: map[model.ServiceName]*pendingWrite{}, writeFinished: wake.New()},
		problems: cfg.newRecorder(func(o model.ConfigObject, p events.Warning) {
			if o.Kind != "Service" {
				cfg.logConfig(o, p.Reason, p.Text)
			}
		}),
	}
}

// Run reconciles Services until ctx is canceled. It always returns nil.
func (w *AddressWriter) Run(ctx context.Context) error {
	defer w.problems.Start(ctx)()
	defer w.pending.running.Wait() // the next leader must not start while writes are in flight

	return w.cfg.WatchSnapshots(ctx, w.pending.writeFinished, func(s *model.Snapshot, due bool) time.Duration {
		finished := w.pending.takeFinished()
		for _, write := range finished {
			w.recordWriteResult(write)
		}

		if w.detectChanges(s) || due || len(finished) > 0 {
			return w.reconcile(ctx, s)
		}

		if w.inSync { // nothing relevant has changed, so this snapshot counts as applied
			w.cfg.Board.Report("", AddressComponent, s.Revision, nil)
		}
		return 0
	})
}

// detectChanges compares s with the previous snapshot, and reports whether anything that affects address allocation has
// changed. It also records the Services whose sharing settings were edited.
func (w *AddressWriter) detectChanges(s *model.Snapshot) bool {
	changes := model.Diff(w.lastSnapshot, s)
	first := w.lastSnapshot == nil
	w.lastSnapshot = s
	for _, c := range changes.Services {
		if ipam.SharingChanged(c.Old, c.New) {
			w.sharingEdited[c.Name] = true
		}
	}

	affectsAllocation := func(c model.ServiceChange) bool { return !ipam.SameAllocationInputs(c.Old, c.New) }
	return first || ipam.NodeChangesAffectPlan(s.LoadBalancing, changes.NodeChanges) || changes.LoadBalancingChanged ||
		slices.ContainsFunc(changes.Services, affectsAllocation)
}

// reconcile allocates addresses for a snapshot, writes the statuses that differ, and reports the outcome. It returns
// the delay until the next reconcile, or 0 to wait for a change.
func (w *AddressWriter) reconcile(ctx context.Context, s *model.Snapshot) (requeueAfter time.Duration) {
	w.pruneServiceState(s)
	plan := w.allocator.Next(s, w.recentAssignments(), w.sharingEdited, w.unfinishedServices)
	if plan == nil {
		// Load balancing is off, or another load balancer assigns the addresses. In the second case, later snapshots are
		// reported as applied although nothing is written.
		w.inSync = s.LoadBalancing != nil
		w.reportFindings(nil, nil)
		w.reportOtherLoadBalancer(s)
		return 0
	}

	w.otherLoadBalancerSnapshot = nil
	withholdReleasedAddrs(plan.Decisions, w.pending.releasedAddrs())

	// Skip the Services that are backing off or have a write in flight. Mark all Services as unfinished for now; each is
	// unmarked below once its addresses are written without a problem.
	now := time.Now()
	var toApply []*ipam.Decision
	w.unfinishedServices = ipam.ServiceSet{}
	for i := range plan.Decisions {
		d := &plan.Decisions[i]
		w.unfinishedServices[d.Service] = true
		if !d.Changed() && w.pending.byService[d.Service] == nil { // the status is final only without a pending write
			delete(w.sharingEdited, d.Service)
		}
		if b, failed := w.backoff[d.Service]; failed && b.retryAt.After(now) {
			requeueAfter = shorterWait(requeueAfter, b.retryAt.Sub(now))
		} else if w.pending.byService[d.Service] == nil {
			toApply = append(toApply, d)
		}
	}

	inUse, err := w.anyNewAddrInUse(ctx, toApply)
	switch {
	case err != nil && ctx.Err() == nil:
		w.inSync = false
		w.cfg.Log.Warn("no address is given, because the network could not be asked whether it is free; trying again",
			"in", probeRetryDelay, "error", err)
		w.cfg.Board.Report("", AddressComponent, s.Revision,
			fmt.Errorf("ask the network whether addresses are free: %w", err))
		return probeRetryDelay
	case err != nil, inUse:
		w.inSync = false
		return 0 // the next snapshot marks those addresses as taken, and triggers a new allocation
	}

	problems := w.cfg.addressProblems(s.LoadBalancing, plan.Decisions)
	for _, d := range toApply {
		finished := w.applyDecision(ctx, s, d)
		if ctx.Err() != nil {
			return 0
		}
		if b, failed := w.backoff[d.Service]; failed && w.pending.byService[d.Service] == nil {
			requeueAfter = shorterWait(requeueAfter, b.delay)
		} else if finished && problems[events.ServiceObject(d.Service)] == nil {
			delete(w.unfinishedServices, d.Service)
		}
	}

	if len(w.recentWrites) > 0 {
		// If no snapshot shows a write within WriteVisibleTimeout, somebody has reverted it. Reconcile again then.
		requeueAfter = shorterWait(requeueAfter, w.cfg.WriteVisibleTimeout)
	}

	w.problems.Replace(AddressComponent, 0, problems)
	w.reportFindings(s.LoadBalancing, plan.Decisions)
	requeueAfter = shorterWait(requeueAfter, w.recordConfigEvents(s.LoadBalancing, plan.Warnings))
	requeueAfter = shorterWait(requeueAfter, w.writePools(ctx, s.LoadBalancing, plan))

	err = w.collectErrors(s, plan)
	w.inSync = err == nil && len(w.pending.byService) == 0
	w.cfg.Board.SetNote("", AddressComponent, describeUnmetRequests(plan))
	// Report a failure at once, but report success only when no write is in flight.
	if w.inSync || err != nil {
		w.cfg.Board.Report("", AddressComponent, s.Revision, err)
	}
	return requeueAfter
}

// probeRetryDelay is how long to wait after probing the network for address conflicts has failed.
const probeRetryDelay = 2 * time.Second

// anyNewAddrInUse reports whether another host on the network uses any address that the decisions newly assign.
func (w *AddressWriter) anyNewAddrInUse(ctx context.Context, decisions []*ipam.Decision) (bool, error) {
	if w.cfg.ProbeAddrs == nil {
		return false, nil
	}

	var newAddrs []netip.Addr
	for _, d := range decisions {
		for _, a := range d.Addrs {
			if !slices.Contains(d.PreviousAddrs, a) {
				newAddrs = append(newAddrs, a)
			}
		}
	}
	if len(newAddrs) == 0 {
		return false, nil
	}

	inUse, err := w.cfg.ProbeAddrs(ctx, newAddrs)
	return len(inUse) > 0, err
}

// applyDecision writes a decision to the Service's status if it changes the addresses. It returns false if the write
// has not finished yet.
func (w *AddressWriter) applyDecision(ctx context.Context, s *model.Snapshot, d *ipam.Decision) (finished bool) {
	if !d.Changed() {
		delete(w.backoff, d.Service)
		return true
	}
	if w.limiter.Wait(ctx) != nil {
		return false
	}

	write := w.pending.startWrite(ctx, *d, func(d *ipam.Decision) (done bool, err error) {
		// Conflicts are normal with a new Service, because other controllers write to it too.
		err = retry.RetryOnConflict(retry.DefaultRetry, func() (err error) {
			done, err = w.writeDecision(ctx, s, d)
			return err
		})
		return done, err
	})
	if write != nil && ctx.Err() == nil {
		w.recordWriteResult(write)
	}
	return write != nil
}

// recordWriteResult remembers a finished write until a snapshot shows it. If the write failed, it doubles the Service's
// backoff.
func (w *AddressWriter) recordWriteResult(write *pendingWrite) {
	name := write.Service
	if write.applied {
		w.recentWrites[name] = recentWrite{addrs: write.Addrs, writtenAt: time.Now()}
	}
	if write.err == nil {
		delete(w.backoff, name)
		return
	}

	b := w.backoff[name]
	b.err = write.err
	b.delay = min(max(2*b.delay, w.cfg.MinRetryDelay), w.cfg.MaxRetryDelay)
	b.retryAt = time.Now().Add(b.delay)
	w.backoff[name] = b
	w.cfg.Log.Warn("the addresses of a Service were not written; trying again", "service", name, "in", b.delay,
		"error", write.err)
}

// pruneServiceState forgets the Services that are gone or no longer served. It also drops each entry of recentWrites
// once the snapshot shows it or WriteVisibleTimeout has passed.
func (w *AddressWriter) pruneServiceState(s *model.Snapshot) {
	for n, last := range w.recentWrites {
		svc := s.Service(n)
		observed := svc == nil || slices.Equal(svc.LoadBalancerAddrs, last.addrs)
		if observed || time.Since(last.writtenAt) >= w.cfg.WriteVisibleTimeout {
			delete(w.recentWrites, n)
		}
	}

	gone := func(n model.ServiceName) bool { return !s.LoadBalancing.Serves(s.Service(n)) }
	maps.DeleteFunc(w.sharingEdited, func(n model.ServiceName, _ bool) bool { return gone(n) })
	maps.DeleteFunc(w.backoff, func(n model.ServiceName, _ backoff) bool { return gone(n) })
}

// recentAssignments returns the addresses that were or are being written, but that no snapshot shows yet.
func (w *AddressWriter) recentAssignments() ipam.RecentAssignments {
	assignments := ipam.RecentAssignments{}
	for n, last := range w.recentWrites {
		assignments[n] = last.addrs
	}
	for n, write := range w.pending.byService {
		assignments[n] = write.Addrs
	}
	return assignments
}
