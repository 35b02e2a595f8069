// Package drainer ends the connections to backends that are gone, when drain.Timers says so.
//
//	snapshots ─► Publish ─► drain.Timers ─► Run ─┬─► conntrack (dataplane/reset)
//	                                             └─► the sockets of the HTTP proxy
//
// A Drainer is an apply.Publisher after the proxy, so the new backends are in use before a connection ends. Run
// lists and ends connections beside the apply.Loop, which never waits for it.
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

// ConnTable has open connections.
type ConnTable interface {
	// List calls yield for each connection through one of the Services.
	List(services map[model.ServiceName]*model.Service, node *model.Node, yield func(model.Connection)) error
	// CloseConnections ends connections, and passes them to done once their outcome is known: failure is nil if the
	// clients have noticed. It may call done several times, from any goroutine, and after it has returned. An error means
	// that some connections are unchanged, so that another attempt is needed.
	CloseConnections(all []model.Connection, done func(some []model.Connection, failure error)) error
}

// InheritedConns remembers the connections that predate their Service, also after a restart of the process.
type InheritedConns interface {
	Add([]model.Connection) error
	Has(model.Connection) bool
}

// Config is what a Drainer works with.
type Config struct {
	Tables            []ConnTable
	Inherited         InheritedConns // nil without conntrack
	KeepDeadNodeConns bool           // see drain.NewTimers
	Paused            func() bool    // reports whether the node's snapshots are held back, so that its timers may be wrong
	Log               *slog.Logger
}

// Drainer ends the connections of one node or pod. Its methods may be called from any goroutine.
type Drainer struct {
	cfg             Config
	deadlineChanged wake.Signal // the next timer is another one
	closedTotal     *prometheus.CounterVec
	measureCPU      func(func()) time.Duration // cputime.Measure; tests have their own clock

	mu                 sync.Mutex
	timers             *drain.Timers
	isHeld             func(model.ServiceName) bool
	roundPublished     chan struct{} // closed when the Loop's round has reached Publish; nil between rounds
	budget             cpuBudget
	laneBusy           [laneCount]bool
	sweepingNamespaces map[string]bool    // the namespaces whose sweep has not finished
	history            []ClosedConnection // the oldest first
}

// New returns a Drainer, which ends nothing before Run.
func New(cfg Config) *Drainer {
	return &Drainer{
		cfg:                cfg,
		deadlineChanged:    wake.New(),
		closedTotal:        newClosedCounter(),
		measureCPU:         cputime.Measure,
		timers:             drain.NewTimers(cfg.KeepDeadNodeConns),
		sweepingNamespaces: map[string]bool{},
		budget:             cpuBudget{paidAtByNamespace: map[string]time.Time{}},
	}
}

// Name names the component in the status.
func (d *Drainer) Name() string { return "drain" }

// Withdraw records that a round has begun.
func (d *Drainer) Withdraw(context.Context, *model.Snapshot) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.roundPublished = make(chan struct{})
	return nil
}

// Publish starts and stops the timers.
func (d *Drainer) Publish(_ context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	close(d.roundPublished)
	d.roundPublished = nil
	d.isHeld = held
	before := d.timers.NextDeadline()
	d.timers.Update(next, time.Now())
	if !d.timers.NextDeadline().Equal(before) {
		d.deadlineChanged.Notify()
	}
	return nil
}

// ScheduledClose returns when a connection ends, if nothing changes.
func (d *Drainer) ScheduledClose(c model.Connection) model.ScheduledClose {
	c.Inherited = d.cfg.Inherited != nil && d.cfg.Inherited.Has(c)

	d.mu.Lock()
	defer d.mu.Unlock()
	return d.timers.ScheduledClose(c)
}
