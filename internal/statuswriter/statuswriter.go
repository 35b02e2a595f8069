// Package statuswriter writes the addresses that package ipam has decided into the status of Services of type
// LoadBalancer, and records Events about them. It is the only way back from minato's plans to the API.
//
// One process of the cluster runs a Writer. It writes with a field manager of its own, by which snapshots tell its
// addresses from those of other programs. It sends the resource version that it has read, so a change in between makes
// it decide again. A failed write is tried again with back-off, and a slow one is left running, while other
// Services go on.
//
// It decides nothing about addresses, and announces none.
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

// AddressComponent is the name under which a Writer reports; it belongs to no node.
const AddressComponent = "addresses"

// AddressConfig is what a Writer works with. All but API may be left out.
type AddressConfig struct {
	API
	// ProbeAddrs asks the network, before addresses are given, which of them another machine has. These will be in the
	// LoadBalancing.TakenAddrs of a later snapshot. nil: there is no other machine.
	ProbeAddrs func(context.Context, []netip.Addr) ([]netip.Addr, error)

	MinRetryDelay, MaxRetryDelay time.Duration // back-off of one Service: 200 ms doubling to 1 min
	ObserveTimeout               time.Duration // time until a write must be in a snapshot: 10 s
}

// writesPerSecond keeps thousands of new Services from overloading the API.
const (
	writesPerSecond = 50
	writesBurst     = 100
)

// AddressWriter keeps the status of all Services at what package ipam decides. New makes one; Run runs it.
type AddressWriter struct {
	cfg             AddressConfig
	limiter         flowcontrol.RateLimiter
	lastSnapshot    *model.Snapshot // that concerned has seen
	standbySnapshot *model.Snapshot // the last one that yield has seen; nil while minato gives the addresses
	problems        *events.Recorder
	allocator       ipam.IncrementalAllocator
	// unfinished has the Services whose last decisions were not carried out, or led to a warning.
	unfinished ipam.ServiceSet
	// recentWrites has the writes of this process that are in no snapshot yet.
	recentWrites  map[model.ServiceName]recentWrite
	pending       pendingWrites
	backoff       map[model.ServiceName]backoff
	sharingEdited map[model.ServiceName]bool        // see ipam.IncrementalAllocator; until the status has followed the edit
	writtenPools  map[model.ConfigObject]poolStatus // as last written
	latestConfig  observedConfig
	inSync        bool // everything that the last round decided is written
}

type recentWrite struct {
	addrs     []netip.Addr
	writtenAt time.Time
}

type backoff struct {
	err     error
	delay   time.Duration
	retryAt time.Time
}

// NewAddressWriter makes a Writer. It does nothing before Run.
func NewAddressWriter(cfg AddressConfig) *AddressWriter {
	cfg.MinRetryDelay = cmp.Or(cfg.MinRetryDelay, 200*time.Millisecond)
	cfg.MaxRetryDelay = cmp.Or(cfg.MaxRetryDelay, time.Minute)
	cfg.ObserveTimeout = cmp.Or(cfg.ObserveTimeout, 10*time.Second)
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

// Run writes until ctx ends, and then returns nil.
func (w *AddressWriter) Run(ctx context.Context) error {
	defer w.problems.Start(ctx)()
	defer w.pending.running.Wait() // the next leader must not begin before they have ended

	return w.cfg.WatchSnapshots(ctx, w.pending.writeFinished, func(s *model.Snapshot, due bool) time.Duration {
		finished := w.pending.takeFinished()
		for _, write := range finished {
			w.recordWriteResult(write)
		}
		if w.detectChanges(s) || due || len(finished) > 0 {
			return w.reconcile(ctx, s)
		}
		if w.inSync { // the decisions also hold for this revision
			w.cfg.Board.Report("", AddressComponent, s.Revision, nil)
		}
		return 0
	})
}

// detectChanges reports whether anything that matters to addresses has changed since the last snapshot.
func (w *AddressWriter) detectChanges(s *model.Snapshot) bool {
	changes := model.Diff(w.lastSnapshot, s)
	first := w.lastSnapshot == nil
	w.lastSnapshot = s
	for _, c := range changes.Services {
		if ipam.SharingChanged(c.Old, c.New) {
			w.sharingEdited[c.Name] = true
		}
	}
	return first || ipam.NodeChangesAffectPlan(s.LoadBalancing, changes.NodeChanges) || changes.LoadBalancing ||
		slices.ContainsFunc(changes.Services, func(c model.ServiceChange) bool {
			return !ipam.SameAllocationInputs(c.Old, c.New)
		})
}

// reconcile writes what differs, and returns after which time to look again; 0 means when something changes.
func (w *AddressWriter) reconcile(ctx context.Context, s *model.Snapshot) (requeueAfter time.Duration) {
	w.pruneRecords(s)
	plan := w.allocator.Next(s, w.recentAssignments(), w.sharingEdited, w.unfinished)
	if plan == nil {
		w.inSync = s.LoadBalancing != nil // another load balancer serves, so nothing is left to do
		w.reportFindings(nil, nil)
		w.reportStandby(s)
		return 0
	}

	w.standbySnapshot = nil
	withholdReleasedAddrs(plan.Decisions, w.pending.releasedAddrs())
	now := time.Now()
	var due []*ipam.Decision
	w.unfinished = ipam.ServiceSet{}
	for i := range plan.Decisions {
		d := &plan.Decisions[i]
		w.unfinished[d.Service] = true
		if !d.Changed() && w.pending.byService[d.Service] == nil { // that write can still fail
			delete(w.sharingEdited, d.Service)
		}
		if b, failed := w.backoff[d.Service]; failed && b.retryAt.After(now) {
			requeueAfter = shorterWait(requeueAfter, b.retryAt.Sub(now))
		} else if w.pending.byService[d.Service] == nil {
			due = append(due, d)
		}
	}

	switch claimed, err := w.probeNewAddrs(ctx, due); {
	case err != nil && ctx.Err() == nil:
		w.inSync = false
		w.cfg.Log.Warn("no address is given, because the network could not be asked whether it is free; trying again", "in",
			probeRetryDelay, "error", err)
		w.cfg.Board.Report("", AddressComponent, s.Revision,
			fmt.Errorf("ask the network whether addresses are free: %w", err))
		return probeRetryDelay
	case err != nil, claimed:
		w.inSync = false
		return 0 // the next snapshot has the claimed addresses
	}

	problems := w.cfg.addressProblems(s.LoadBalancing, plan.Decisions)
	for _, d := range due {
		finished := w.applyDecision(ctx, s, d)
		if ctx.Err() != nil {
			return 0
		}
		if b, failed := w.backoff[d.Service]; failed && w.pending.byService[d.Service] == nil {
			requeueAfter = shorterWait(requeueAfter, b.delay)
		} else if finished && problems[events.ServiceObject(d.Service)] == nil {
			delete(w.unfinished, d.Service)
		}
	}

	if len(w.recentWrites) > 0 {
		requeueAfter = shorterWait(requeueAfter, w.cfg.ObserveTimeout) // a write that is not in a snapshot by then was undone
	}

	w.problems.Replace(AddressComponent, 0, problems)
	w.reportFindings(s.LoadBalancing, plan.Decisions)
	requeueAfter = shorterWait(requeueAfter, w.recordConfigEvents(s.LoadBalancing, plan.Warnings))
	requeueAfter = shorterWait(requeueAfter, w.writePools(ctx, s.LoadBalancing, plan))
	err := w.collectErrors(s, plan)
	w.inSync = err == nil && len(w.pending.byService) == 0
	w.cfg.Board.SetNote("", AddressComponent, describeUnmetRequests(plan))
	if w.inSync || err != nil {
		w.cfg.Board.Report("", AddressComponent, s.Revision, err)
	}
	return requeueAfter
}

// probeRetryDelay is how soon a network that could not be asked is asked again.
const probeRetryDelay = 2 * time.Second

// probeNewAddrs reports whether another machine has one of the addresses that are about to be given.
func (w *AddressWriter) probeNewAddrs(ctx context.Context, decisions []*ipam.Decision) (bool, error) {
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

// applyDecision writes a decision if it differs from the status. It reports false if the write is still under way.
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

// recordWriteResult records how a write has ended.
func (w *AddressWriter) recordWriteResult(write *pendingWrite) {
	name := write.Service
	if write.applied {
		w.recentWrites[name] = recentWrite{write.Addrs, time.Now()}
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

// pruneRecords drops the records of Services that are gone, and of writes that the snapshot has.
func (w *AddressWriter) pruneRecords(s *model.Snapshot) {
	for n, last := range w.recentWrites {
		if svc := s.Service(n); svc == nil || slices.Equal(svc.LoadBalancerAddrs, last.addrs) ||
			time.Since(last.writtenAt) >= w.cfg.ObserveTimeout {
			delete(w.recentWrites, n)
		}
	}
	gone := func(n model.ServiceName) bool { return !s.LoadBalancing.Serves(s.Service(n)) }
	maps.DeleteFunc(w.sharingEdited, func(n model.ServiceName, _ bool) bool { return gone(n) })
	maps.DeleteFunc(w.backoff, func(n model.ServiceName, _ backoff) bool { return gone(n) })
}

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
