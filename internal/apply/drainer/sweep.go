package drainer

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"minato/internal/model"
	"minato/internal/sys/wake"
)

const (
	// batchDelay joins the changes of one event, such as an endpoint that moves to another EndpointSlice.
	batchDelay = 100 * time.Millisecond
	retryDelay = time.Second
)

// sweep is one search for the connections of all Services that are due, and whose namespaces need not wait.
type sweep struct {
	lane       lane
	cutoff     time.Time // connections end if they were due then
	services   map[model.ServiceName]*model.Service
	namespaces map[string]bool // those that have caused the sweep
	node       *model.Node

	dueByTable [][]model.Connection // for each Table
	inherited  []model.Connection
	err        error
}

// Run ends connections until ctx ends, and then returns nil. Sweeps run in the background, so that a namespace with
// many connections delays no other.
func (d *Drainer) Run(ctx context.Context) error {
	var sweeps sync.WaitGroup
	defer sweeps.Wait()

	for d.awaitDeadline(ctx) && wake.Sleep(ctx, batchDelay) == nil {
		if d.cfg.Paused() {
			_ = wake.Sleep(ctx, retryDelay) // the loop sees whether ctx has ended
			continue
		}
		for l := range laneCount {
			if s := d.beginSweep(l); s != nil {
				sweeps.Go(func() { d.runSweep(ctx, s) })
			}
		}
	}
	return nil
}

func (d *Drainer) runSweep(ctx context.Context, s *sweep) {
	cost := d.measureCPU(func() { d.listConnections(s) })

	d.mu.Lock()
	d.budget.chargeListing(s.namespaces, cost, time.Now())
	d.laneBusy[s.lane] = false
	d.mu.Unlock()

	d.finishSweep(ctx, s)
}

// awaitDeadline returns false if ctx ends first.
func (d *Drainer) awaitDeadline(ctx context.Context) bool {
	for {
		d.mu.Lock()
		next := d.timers.NextDeadline()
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
		case <-d.deadlineChanged:
		}
	}
}

// beginSweep chooses the Services of a lane's next sweep. It returns nil if there are none, or the lane is busy.
func (d *Drainer) beginSweep(l lane) *sweep {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.laneBusy[l] {
		return nil
	}

	now := time.Now()
	s := &sweep{lane: l, cutoff: now.Add(-batchDelay), namespaces: map[string]bool{}, node: d.timers.Snapshot().Node}
	postponed := false
	s.services = d.timers.DueServices(s.cutoff, d.isHeld, func(namespace string) bool {
		if d.sweepingNamespaces[namespace] || d.budget.laneOf(namespace, now) != l || !d.budget.allowsListing(namespace, now) {
			postponed = true
			return false
		}
		s.namespaces[namespace] = true
		return true
	})

	if len(s.services) > 0 {
		d.laneBusy[l] = true
		maps.Copy(d.sweepingNamespaces, s.namespaces)
		return s
	}

	if !postponed {
		d.timers.MarkSwept(nil, s.cutoff) // the timer was stopped; this finds the next one
	}
	return nil
}

// listConnections lists each Table once.
func (d *Drainer) listConnections(s *sweep) {
	for _, t := range d.cfg.Tables {
		var found []model.Connection
		err := t.List(s.services, s.node, func(c model.Connection) {
			if d.ScheduledClose(c).IsDue(s.cutoff) {
				found = append(found, c)
			} else if d.predatesService(c) {
				s.inherited = append(s.inherited, c)
			}
		})
		s.dueByTable = append(s.dueByTable, found)
		s.err = errors.Join(s.err, err)
	}
}

func (d *Drainer) predatesService(c model.Connection) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.cfg.Inherited != nil && d.timers.PredatesService(c)
}

// finishSweep acts on the lists of a sweep. Afterwards, its namespaces may cause the next one.
func (d *Drainer) finishSweep(ctx context.Context, s *sweep) {
	if !d.awaitRound(ctx) {
		return
	}

	d.mu.Lock()
	held := d.isHeld
	d.mu.Unlock()
	maps.DeleteFunc(s.services, func(name model.ServiceName, _ *model.Service) bool { return held(name) })

	err := s.err
	for i, t := range d.cfg.Tables {
		err = errors.Join(err, d.closeDue(t, s.dueByTable[i], s))
	}

	d.recordInherited(s)
	if err != nil {
		d.cfg.Log.Warn("cannot end the connections to backends that are gone; trying again", "error", err)
		_ = wake.Sleep(ctx, retryDelay)
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	if err == nil {
		d.timers.MarkSwept(s.services, s.cutoff)
	}

	for namespace := range s.namespaces {
		delete(d.sweepingNamespaces, namespace)
	}
}

// awaitRound waits for Publish if a round is under way. That round may have programmed a new backend, which would look
// like one that is long gone. It returns false if ctx ends first.
func (d *Drainer) awaitRound(ctx context.Context) bool {
	d.mu.Lock()
	round := d.roundPublished
	d.mu.Unlock()
	if round != nil {
		select {
		case <-round:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// closeDue ends the connections that are still due.
func (d *Drainer) closeDue(t ConnTable, found []model.Connection, s *sweep) error {
	var due []model.Connection
	endings := map[model.Connection]model.ScheduledClose{}
	for _, c := range found {
		if e := d.ScheduledClose(c); e.IsDue(s.cutoff) && s.services[c.Service] != nil {
			due = append(due, c)
			endings[c] = e
		}
	}

	if len(due) == 0 {
		return nil
	}

	return t.CloseConnections(due, func(some []model.Connection, failure error) {
		if failure != nil {
			d.logFailure(some, failure)
			return
		}
		d.recordClosed(some, endings)
	})
}

// recordInherited saves the connections that predate their Service, for the next process.
func (d *Drainer) recordInherited(s *sweep) {
	inherited := slices.DeleteFunc(s.inherited, func(c model.Connection) bool {
		return s.services[c.Service] == nil || !d.predatesService(c)
	})
	if len(inherited) == 0 {
		return
	}
	if err := d.cfg.Inherited.Add(inherited); err != nil {
		d.cfg.Log.Warn("cannot record the connections of a deleted Service; a restart will reset them", "error", err)
	}
}
