// Package drainer ends the connections to backends that are gone, when model.Drains says so.
//
//	snapshots ─► Publish ─► model.Drains ─► Run ─┬─► conntrack (dataplane/reset)
//	                                             └─► the sockets of the HTTP proxy
//
// A Drainer is an apply.Publisher after the proxy, so the new backends are in use before a connection ends. Run
// lists and ends connections beside the apply.Loop, which never waits for it.
package drainer

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

// Table has open connections.
type Table interface {
	// List calls yield for each connection through one of the Services.
	List(services map[model.ServiceName]*model.Service, node *model.Node, yield func(model.Connection)) error
	End([]model.Connection) error
}

// Config is what a Drainer works with.
type Config struct {
	Tables   []Table
	KeepDead bool        // see model.NewDrains
	Paused   func() bool // reports whether the node's snapshots are held back, so that its timers may be wrong
	Log      *slog.Logger
}

// Drainer ends the connections of one node or pod. Its methods may be called from any goroutine.
type Drainer struct {
	cfg     Config
	changed wake.Signal // the next timer is another one
	ended   *prometheus.CounterVec

	mu      sync.Mutex
	drains  *model.Drains
	held    func(model.ServiceName) bool
	round   chan struct{} // closed when the Loop's round has reached Publish; nil between rounds
	history []Ended       // the oldest first
}

// New returns a Drainer, which ends nothing before Run.
func New(cfg Config) *Drainer {
	return &Drainer{cfg: cfg, changed: wake.New(), ended: newCounter(), drains: model.NewDrains(cfg.KeepDead)}
}

// Name names the component in the status.
func (d *Drainer) Name() string { return "drain" }

// Withdraw records that a round has begun.
func (d *Drainer) Withdraw(context.Context, *model.Snapshot) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.round = make(chan struct{})
	return nil
}

// Publish starts and stops the timers.
func (d *Drainer) Publish(_ context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	close(d.round)
	d.round, d.held = nil, held
	before := d.drains.Next()
	d.drains.Update(next, time.Now())
	if !d.drains.Next().Equal(before) {
		d.changed.Notify()
	}
	return nil
}

const (
	// gather joins the changes of one event, such as an endpoint that moves to another EndpointSlice.
	gather = 100 * time.Millisecond
	retry  = time.Second
	// Lists take one part in share of the time. After a quiet time, they may take burst without a pause.
	share = 25
	burst = time.Second
)

// Run ends connections until ctx ends, and then returns nil.
func (d *Drainer) Run(ctx context.Context) error {
	paidUntil := time.Now()
	for d.awaitTimer(ctx) && wake.Sleep(ctx, max(gather, time.Until(paidUntil)-share*burst)) == nil {
		start := time.Now()
		if paidUntil.Before(start) {
			paidUntil = start
		}
		if d.cfg.Paused() {
			_ = wake.Sleep(ctx, retry) // the loop sees whether ctx has ended
			continue
		}
		listing, err := d.sweep(ctx, start)
		paidUntil = paidUntil.Add(share * listing)
		if err != nil && ctx.Err() == nil {
			d.cfg.Log.Warn("cannot end the connections to backends that are gone; trying again", "error", err)
			_ = wake.Sleep(ctx, retry)
		}
	}
	return nil
}

// awaitTimer returns false if ctx ends first.
func (d *Drainer) awaitTimer(ctx context.Context) bool {
	for {
		d.mu.Lock()
		next := d.drains.Next()
		d.mu.Unlock()
		var expired <-chan time.Time
		if !next.IsZero() {
			expired = time.After(time.Until(next))
		}
		select {
		case <-ctx.Done():
			return false
		case <-expired:
			return true
		case <-d.changed:
		}
	}
}

// sweep lists each Table once for all Services that are due, and returns how long the lists took.
func (d *Drainer) sweep(ctx context.Context, now time.Time) (listing time.Duration, err error) {
	d.mu.Lock()
	due, node := d.drains.Due(now, d.held), d.drains.Snapshot().Node
	d.mu.Unlock()
	for i := 0; i < len(d.cfg.Tables) && len(due) > 0; i++ {
		t, start := d.cfg.Tables[i], time.Now()
		var found []model.Connection
		err = errors.Join(err, t.List(due, node, func(c model.Connection) {
			if d.Ending(c).Due(now) {
				found = append(found, c)
			}
		}))
		listing += time.Since(start)
		if len(found) > 0 && d.awaitRound(ctx) {
			err = errors.Join(err, d.end(t, found, due, now))
		}
	}
	if err == nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.drains.Swept(due, now)
	}
	return listing, err
}

// awaitRound waits for Publish if a round is under way. That round may have programmed a new backend, which would look
// like one that is long gone. It returns false if ctx ends first.
func (d *Drainer) awaitRound(ctx context.Context) bool {
	d.mu.Lock()
	round := d.round
	d.mu.Unlock()
	if round != nil {
		select {
		case <-round:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// end ends the connections that are still due. It removes the Services that are held by now from due.
func (d *Drainer) end(t Table, found []model.Connection, due map[model.ServiceName]*model.Service,
	now time.Time) error {
	d.mu.Lock()
	held := d.held
	d.mu.Unlock()
	maps.DeleteFunc(due, func(name model.ServiceName, _ *model.Service) bool { return held(name) })
	var ended []Ended
	confirmed := found[:0]
	for _, c := range found {
		if e := d.Ending(c); e.Due(now) && due[c.Service] != nil {
			e.At = now
			confirmed, ended = append(confirmed, c), append(ended, Ended{c, e})
		}
	}
	if err := t.End(confirmed); err != nil {
		return err
	}
	d.record(ended)
	return nil
}

// Ending returns when a connection ends, if nothing changes.
func (d *Drainer) Ending(c model.Connection) model.Ending {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.drains.Ending(c)
}
