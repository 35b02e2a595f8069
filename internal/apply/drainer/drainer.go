// Package drainer closes the connections to removed or failed backends, at the times that drain.Timers schedules.
//
//	snapshots ─► Publish ─► drain.Timers ─► Run ─┬─► conntrack (dataplane/reset)
//	                                             └─► the sockets of the HTTP proxy
//
// A Drainer is an apply.Publisher that runs after the proxy, so the new backends are in use before any connection is
// closed. Run lists and closes connections concurrently with the apply.Loop, which never waits for it.
package drainer

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"minato/internal/apply/drain"
	"minato/internal/model"
	"minato/internal/sys/cputime"
	"minato/internal/sys/wake"
)

// ConnTable is a table of open connections, such as conntrack or the sockets of the HTTP proxy.
type ConnTable interface {
	// List calls yield for each connection through one of the Services.
	List(services map[model.ServiceName]*model.Service, node *model.Node, yield func(model.Connection)) error

	// CloseConnections closes conns. It returns an error if some are still open, and the caller must then retry.
	//
	// It reports each batch of closed connections to done, with a nil failure if the clients have noticed the close. done
	// may be called from any goroutine, even after CloseConnections has returned.
	CloseConnections(conns []model.Connection, done func(batch []model.Connection, failure error)) error
}

// InheritedConns stores the connections that a deleted Service left at a ClusterIP which a new Service now uses. The
// record survives a restart of the process.
type InheritedConns interface {
	Add([]model.Connection) error
	Has(model.Connection) bool
}

// Config holds the dependencies and settings of a Drainer.
type Config struct {
	Tables            []ConnTable
	InheritedConns    InheritedConns // nil without conntrack
	KeepDeadNodeConns bool           // do not close connections because of a node failure
	Paused            func() bool    // while it returns true, no connections are closed
	Log               *slog.Logger
}

// Drainer closes the connections of one node or proxy pod when they are due. It is safe for concurrent use.
type Drainer struct {
	cfg             Config
	deadlineChanged wake.Signal // wakes Run when the next deadline has moved
	closedTotal     *prometheus.CounterVec
	measureCPU      func(func()) time.Duration // cputime.Measure, except in tests

	mu                 sync.Mutex
	timers             *drain.Timers
	isUnprogrammed     func(model.ServiceName) bool // the held argument of the last Publish
	roundPublished     chan struct{}                // created by Withdraw, closed by Publish; otherwise nil
	budget             cpuBudget
	laneBusy           [laneCount]bool    // true while a sweep in that lane lists connections
	sweepingNamespaces map[string]bool    // the namespaces with an unfinished sweep
	history            []ClosedConnection // oldest first
}

// New returns a Drainer, which closes no connections until Run is called.
func New(cfg Config) *Drainer {
	return &Drainer{
		cfg:                cfg,
		deadlineChanged:    wake.New(),
		closedTotal:        newClosedCounter(),
		measureCPU:         cputime.Measure,
		timers:             drain.NewTimers(cfg.KeepDeadNodeConns),
		sweepingNamespaces: map[string]bool{},
		budget:             cpuBudget{namespaceDebtPaidAt: map[string]time.Time{}},
	}
}

// Name returns the name of the component on the status board.
func (d *Drainer) Name() string { return "drain" }

// Withdraw implements apply.Publisher. It makes sweeps wait with closing connections until the following Publish.
func (d *Drainer) Withdraw(context.Context, *model.Snapshot) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.roundPublished = make(chan struct{})
	return nil
}

// Publish implements apply.Publisher. It updates the timers from next, and wakes Run if the next deadline has changed.
func (d *Drainer) Publish(_ context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	// Wake the sweeps that are waiting in awaitRound.
	close(d.roundPublished)
	d.roundPublished = nil
	d.isUnprogrammed = held

	oldDeadline := d.timers.NextDeadline()
	d.timers.Update(next, time.Now())
	if !d.timers.NextDeadline().Equal(oldDeadline) {
		d.deadlineChanged.Notify()
	}
	return nil
}

// ScheduledClose returns when and why a connection will be closed if nothing changes.
func (d *Drainer) ScheduledClose(conn model.Connection) model.ScheduledClose {
	conn.PredatesService = d.cfg.InheritedConns != nil && d.cfg.InheritedConns.Has(conn)

	d.mu.Lock()
	defer d.mu.Unlock()
	return d.timers.ScheduledClose(conn)
}
