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
	// batchDelay postpones a sweep so that it sees all changes from one event, such as an endpoint that moves to another
	// EndpointSlice.
	batchDelay = 100 * time.Millisecond

	// retryDelay is the wait after a failed sweep, and between checks while the Drainer is paused.
	retryDelay = time.Second
)

// sweep is one pass over the connection tables. It finds and closes the connections whose timers have expired.
type sweep struct {
	lane       lane
	cutoff     time.Time // connections that were due before this time are closed
	services   map[model.ServiceName]*model.Service
	namespaces map[string]bool // the namespaces that are charged for the sweep's CPU time
	node       *model.Node

	dueByTable     [][]model.Connection // indexed like Config.Tables
	inheritedConns []model.Connection   // left behind by a deleted Service with the same ClusterIP
	listErr        error
}

// Run closes connections as they become due. It returns nil once ctx is canceled. Sweeps run in the background, so that
// a namespace with many connections does not delay the others.
func (d *Drainer) Run(ctx context.Context) error {
	var sweeps sync.WaitGroup
	defer sweeps.Wait()

	for d.awaitDeadline(ctx) {
		if err := wake.Sleep(ctx, batchDelay); err != nil {
			break
		}

		// While updates are paused, the timers may be outdated, so close nothing.
		if d.cfg.Paused() {
			_ = wake.Sleep(ctx, retryDelay) // the next iteration handles cancellation
			continue
		}

		for sweepLane := range laneCount {
			if s := d.beginSweep(sweepLane); s != nil {
				sweeps.Go(func() { d.runSweep(ctx, s) })
			}
		}
	}
	return nil
}

// runSweep lists the connections, and then closes those that are due. The lane's next sweep may start as soon as the
// listing is done.
func (d *Drainer) runSweep(ctx context.Context, s *sweep) {
	cost := d.measureCPU(func() { d.listConnections(s) })

	d.mu.Lock()
	d.budget.chargeListing(s.namespaces, cost, time.Now())
	d.laneBusy[s.lane] = false
	d.mu.Unlock()

	d.finishSweep(ctx, s)
}

// awaitDeadline blocks until the next timer expires. It returns false if ctx is canceled first.
func (d *Drainer) awaitDeadline(ctx context.Context) bool {
	for {
		d.mu.Lock()
		deadline := d.timers.NextDeadline()
		d.mu.Unlock()

		// Without a deadline, the channel stays nil and never fires.
		var expired <-chan time.Time
		if !deadline.IsZero() {
			expired = time.After(time.Until(deadline))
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

// beginSweep chooses the Services whose connections the next sweep in lane l will check. It returns nil if there are
// none, or if another sweep is still listing connections in that lane.
func (d *Drainer) beginSweep(l lane) *sweep {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.laneBusy[l] {
		return nil
	}

	now := time.Now()
	s := &sweep{
		lane:       l,
		cutoff:     now.Add(-batchDelay),
		namespaces: map[string]bool{},
		node:       d.timers.Snapshot().Node,
	}

	// admit decides whether a namespace's Services join this sweep or wait for a later one.
	postponed := false
	admit := func(namespace string) bool {
		inThisLane := d.budget.laneOf(namespace, now) == l
		if d.sweepingNamespaces[namespace] || !inThisLane || !d.budget.allowsListing(namespace, now) {
			postponed = true
			return false
		}
		s.namespaces[namespace] = true
		return true
	}
	s.services = d.timers.DueServices(s.cutoff, d.isUnprogrammed, admit)

	if len(s.services) == 0 {
		if !postponed {
			// No timer has expired, so the deadline that woke Run was too early. MarkSwept recomputes it.
			d.timers.MarkSwept(nil, s.cutoff)
		}
		return nil
	}

	d.laneBusy[l] = true
	maps.Copy(d.sweepingNamespaces, s.namespaces)
	return s
}

// listConnections reads each connection table. It stores in s the connections to close, and those that a deleted
// Service left behind.
func (d *Drainer) listConnections(s *sweep) {
	for _, table := range d.cfg.Tables {
		var due []model.Connection
		err := table.List(s.services, s.node, func(conn model.Connection) {
			if d.ScheduledClose(conn).IsDue(s.cutoff) {
				due = append(due, conn)
			} else if d.predatesService(conn) {
				s.inheritedConns = append(s.inheritedConns, conn)
			}
		})
		s.dueByTable = append(s.dueByTable, due)
		s.listErr = errors.Join(s.listErr, err)
	}
}

// predatesService reports whether conn is older than the Service that now has its ClusterIP. It always returns false if
// Config.InheritedConns is nil.
func (d *Drainer) predatesService(conn model.Connection) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.cfg.InheritedConns != nil && d.timers.PredatesService(conn)
}

// finishSweep closes the connections that listConnections found to be due. It then allows new sweeps for the same
// namespaces.
func (d *Drainer) finishSweep(ctx context.Context, s *sweep) {
	if !d.awaitRound(ctx) {
		return
	}

	// Skip the Services whose programming has failed since the sweep began.
	d.mu.Lock()
	isUnprogrammed := d.isUnprogrammed
	d.mu.Unlock()
	maps.DeleteFunc(s.services, func(name model.ServiceName, _ *model.Service) bool { return isUnprogrammed(name) })

	err := s.listErr
	for i, table := range d.cfg.Tables {
		closeErr := d.closeDue(table, s.dueByTable[i], s)
		err = errors.Join(err, closeErr)
	}
	d.recordInherited(s)

	// Run will retry a failed sweep. Sleeping here delays that retry, because a namespace has only one sweep at a time.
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

// awaitRound waits until the apply.Loop has called Publish, if the Loop is applying a snapshot right now. A new backend
// may get connections before Publish adds it to the timers, and would be mistaken for a removed backend. awaitRound
// returns false if ctx is canceled.
func (d *Drainer) awaitRound(ctx context.Context) bool {
	d.mu.Lock()
	published := d.roundPublished
	d.mu.Unlock()

	if published != nil {
		select {
		case <-published:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// closeDue closes the listed connections of one table that are still due. The timers may have changed since the
// listing.
func (d *Drainer) closeDue(table ConnTable, listed []model.Connection, s *sweep) error {
	var due []model.Connection
	schedule := map[model.Connection]model.ScheduledClose{}
	for _, conn := range listed {
		scheduled := d.ScheduledClose(conn)
		// Skip Services that finishSweep has dropped from the sweep because their programming failed.
		if scheduled.IsDue(s.cutoff) && s.services[conn.Service] != nil {
			due = append(due, conn)
			schedule[conn] = scheduled
		}
	}
	if len(due) == 0 {
		return nil
	}

	return table.CloseConnections(due, func(batch []model.Connection, failure error) {
		if failure != nil {
			d.logFailure(batch, failure)
			return
		}
		d.recordClosed(batch, schedule)
	})
}

// recordInherited saves the connections that a deleted Service left at a reused ClusterIP. Without that record, a
// restarted process would apply the new Service's drain timeout to them.
func (d *Drainer) recordInherited(s *sweep) {
	// The Services may have changed since the listing, so check each connection again.
	inherited := slices.DeleteFunc(s.inheritedConns, func(conn model.Connection) bool {
		return s.services[conn.Service] == nil || !d.predatesService(conn)
	})
	if len(inherited) == 0 {
		return
	}

	if err := d.cfg.InheritedConns.Add(inherited); err != nil {
		d.cfg.Log.Warn("cannot record the connections of a deleted Service; a restart will reset them", "error", err)
	}
}
