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
	cfg       AddressConfig
	limit     flowcontrol.RateLimiter
	last      *model.Snapshot // that concerned has seen
	yielded   *model.Snapshot // the last one that yield has seen; nil while minato gives the addresses
	problems  *events.Recorder
	addresses ipam.IncrementalAllocator
	// unfinished has the Services whose last decisions were not carried out, or led to a warning.
	unfinished ipam.ServiceSet
	// written has the writes of this process that are in no snapshot yet.
	written map[model.ServiceName]written
	pending pendingWrites
	backoff map[model.ServiceName]backoff
	edited  map[model.ServiceName]bool        // see ipam.IncrementalAllocator; until the status has followed the edit
	pools   map[model.ConfigObject]poolStatus // as last written
	newest  seenConfig
	settled bool // everything that the last round decided is written
}

type written struct {
	addrs []netip.Addr
	at    time.Time
}

type backoff struct {
	err   error
	delay time.Duration
	until time.Time
}

// NewAddressWriter makes a Writer. It does nothing before Run.
func NewAddressWriter(cfg AddressConfig) *AddressWriter {
	cfg.MinRetryDelay = cmp.Or(cfg.MinRetryDelay, 200*time.Millisecond)
	cfg.MaxRetryDelay = cmp.Or(cfg.MaxRetryDelay, time.Minute)
	cfg.ObserveTimeout = cmp.Or(cfg.ObserveTimeout, 10*time.Second)
	return &AddressWriter{
		cfg:     cfg,
		limit:   flowcontrol.NewTokenBucketRateLimiter(writesPerSecond, writesBurst),
		written: map[model.ServiceName]written{},
		backoff: map[model.ServiceName]backoff{},
		edited:  map[model.ServiceName]bool{},
		pending: pendingWrites{all: map[model.ServiceName]*pendingWrite{}, ended: wake.New()},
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

	return w.cfg.WatchSnapshots(ctx, w.pending.ended, func(s *model.Snapshot, due bool) time.Duration {
		finished := w.pending.finished()
		for _, write := range finished {
			w.conclude(write)
		}
		if w.concerned(s) || due || len(finished) > 0 {
			return w.round(ctx, s)
		}
		if w.settled { // the decisions also hold for this revision
			w.cfg.Board.Report("", AddressComponent, s.Revision, nil)
		}
		return 0
	})
}

// concerned reports whether anything that matters to addresses has changed since the last snapshot.
func (w *AddressWriter) concerned(s *model.Snapshot) bool {
	changes := model.Diff(w.last, s)
	first := w.last == nil
	w.last = s
	for _, c := range changes.Services {
		if ipam.SharingChanged(c.Old, c.New) {
			w.edited[c.Name] = true
		}
	}
	return first || ipam.NodeChangesAffectPlan(s.LoadBalancing, changes.NodeChanges) || changes.LoadBalancing ||
		slices.ContainsFunc(changes.Services, func(c model.ServiceChange) bool {
			return !ipam.SameAllocationInputs(c.Old, c.New)
		})
}

// round writes what differs, and returns after which time to look again; 0 means when something changes.
func (w *AddressWriter) round(ctx context.Context, s *model.Snapshot) (again time.Duration) {
	w.forget(s)
	plan := w.addresses.Next(s, w.given(), w.edited, w.unfinished)
	if plan == nil {
		w.settled = s.LoadBalancing != nil // another load balancer serves, so nothing is left to do
		w.observe(nil, nil)
		w.yield(s)
		return 0
	}

	w.yielded = nil
	holdBack(plan.Decisions, w.pending.leaving())
	now := time.Now()
	var due []*ipam.Decision
	w.unfinished = ipam.ServiceSet{}
	for i := range plan.Decisions {
		d := &plan.Decisions[i]
		w.unfinished[d.Service] = true
		if !d.Changed() && w.pending.all[d.Service] == nil { // that write can still fail
			delete(w.edited, d.Service)
		}
		if b, failed := w.backoff[d.Service]; failed && b.until.After(now) {
			again = earlier(again, b.until.Sub(now))
		} else if w.pending.all[d.Service] == nil {
			due = append(due, d)
		}
	}

	switch claimed, err := w.claimed(ctx, due); {
	case err != nil && ctx.Err() == nil:
		w.settled = false
		w.cfg.Log.Warn("no address is given, because the network could not be asked whether it is free; trying again", "in",
			askAgain, "error", err)
		w.cfg.Board.Report("", AddressComponent, s.Revision,
			fmt.Errorf("ask the network whether addresses are free: %w", err))
		return askAgain
	case err != nil, claimed:
		w.settled = false
		return 0 // the next snapshot has the claimed addresses
	}

	problems := w.cfg.addressProblems(s.LoadBalancing, plan.Decisions)
	for _, d := range due {
		finished := w.carryOut(ctx, s, d)
		if ctx.Err() != nil {
			return 0
		}
		if b, failed := w.backoff[d.Service]; failed && w.pending.all[d.Service] == nil {
			again = earlier(again, b.delay)
		} else if finished && problems[events.ServiceObject(d.Service)] == nil {
			delete(w.unfinished, d.Service)
		}
	}

	if len(w.written) > 0 {
		again = earlier(again, w.cfg.ObserveTimeout) // a write that is not in a snapshot by then was undone
	}

	w.problems.Replace(AddressComponent, 0, problems)
	w.observe(s.LoadBalancing, plan.Decisions)
	again = earlier(again, w.tellConfig(s.LoadBalancing, plan.Warnings))
	again = earlier(again, w.writePools(ctx, s.LoadBalancing, plan))
	err := w.failure(s, plan)
	w.settled = err == nil && len(w.pending.all) == 0
	w.cfg.Board.SetNote("", AddressComponent, unmet(plan))
	if w.settled || err != nil {
		w.cfg.Board.Report("", AddressComponent, s.Revision, err)
	}
	return again
}

// askAgain is how soon a network that could not be asked is asked again.
const askAgain = 2 * time.Second

// claimed reports whether another machine has one of the addresses that are about to be given.
func (w *AddressWriter) claimed(ctx context.Context, decisions []*ipam.Decision) (bool, error) {
	if w.cfg.ProbeAddrs == nil {
		return false, nil
	}

	var asked []netip.Addr
	for _, d := range decisions {
		for _, a := range d.Addrs {
			if !slices.Contains(d.PreviousAddrs, a) {
				asked = append(asked, a)
			}
		}
	}

	if len(asked) == 0 {
		return false, nil
	}

	claimed, err := w.cfg.ProbeAddrs(ctx, asked)
	return len(claimed) > 0, err
}

// carryOut writes a decision if it differs from the status. It reports false if the write is still under way.
func (w *AddressWriter) carryOut(ctx context.Context, s *model.Snapshot, d *ipam.Decision) (finished bool) {
	if !d.Changed() {
		delete(w.backoff, d.Service)
		return true
	}
	if w.limit.Wait(ctx) != nil {
		return false
	}

	write := w.pending.start(ctx, *d, func(d *ipam.Decision) (done bool, err error) {
		// Conflicts are normal with a new Service, because other controllers write to it too.
		err = retry.RetryOnConflict(retry.DefaultRetry, func() (err error) {
			done, err = w.write(ctx, s, d)
			return err
		})
		return done, err
	})
	if write != nil && ctx.Err() == nil {
		w.conclude(write)
	}
	return write != nil
}

// conclude records how a write has ended.
func (w *AddressWriter) conclude(write *pendingWrite) {
	n := write.Service
	if write.done {
		w.written[n] = written{write.Addrs, time.Now()}
	}
	if write.err == nil {
		delete(w.backoff, n)
		return
	}

	b := w.backoff[n]
	b.err = write.err
	b.delay = min(max(2*b.delay, w.cfg.MinRetryDelay), w.cfg.MaxRetryDelay)
	b.until = time.Now().Add(b.delay)
	w.backoff[n] = b
	w.cfg.Log.Warn("the addresses of a Service were not written; trying again", "service", n, "in", b.delay,
		"error", write.err)
}

// forget drops the records of Services that are gone, and of writes that the snapshot has.
func (w *AddressWriter) forget(s *model.Snapshot) {
	for n, last := range w.written {
		if svc := s.Service(n); svc == nil || slices.Equal(svc.LoadBalancerAddrs, last.addrs) ||
			time.Since(last.at) >= w.cfg.ObserveTimeout {
			delete(w.written, n)
		}
	}
	gone := func(n model.ServiceName) bool { return !s.LoadBalancing.Serves(s.Service(n)) }
	maps.DeleteFunc(w.edited, func(n model.ServiceName, _ bool) bool { return gone(n) })
	maps.DeleteFunc(w.backoff, func(n model.ServiceName, _ backoff) bool { return gone(n) })
}

func (w *AddressWriter) given() ipam.RecentAssignments {
	g := ipam.RecentAssignments{}
	for n, last := range w.written {
		g[n] = last.addrs
	}
	for n, write := range w.pending.all {
		g[n] = write.Addrs
	}
	return g
}
