// Package apply reconciles a node with the latest snapshot. Each round has four phases, whose order guarantees that a
// name never resolves to an address that is not programmed:
//
//	withdraw   Publishers stop announcing deleted addresses
//	program    Programmers set up new and changed Services, but delete nothing that may still be announced
//	publish    Publishers announce new addresses, except those of Services whose programming failed
//	reap       Programmers remove the state of deleted addresses
//
// A Loop runs these rounds for one node. It applies a single change at once, debounces bursts of changes, retries after
// errors, and regularly checks the kernel's state for drift. If a Programmer fails for some Services, those keep their
// previous records while all others are updated. A panic in a phase becomes an error of that component, and the objects
// that caused it are quarantined.
//
// The package knows nothing about the kernel, DNS or Kubernetes. It reports its results to a status.Board, and never
// reads them back.
package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"minato/internal/apply/status"
	"minato/internal/model"
)

// Programmer is a component that makes addresses reachable, such as the dataplane.
type Programmer interface {
	Name() string
	// Program adds and updates the state for the Services in next, but leaves deletions to Reap. failed lists the Services
	// that could not be updated and keep their previous state. If err is not nil, any Service may be broken.
	Program(ctx context.Context, next *model.Snapshot) (failed map[model.ServiceName]error, err error)
	// Reap deletes everything that is not in next, but nothing that belongs to a failed Service. It is called only
	// after every Publisher has withdrawn the deleted addresses.
	Reap(ctx context.Context, next *model.Snapshot) error
}

// Publisher is a component that makes addresses known to clients, such as DNS, announcements or Ingress.
type Publisher interface {
	Name() string
	// Withdraw stops announcing the addresses that are no longer in next. If that would leave a DNS name without any
	// address although it has new ones, the old addresses may stay until Publish.
	Withdraw(ctx context.Context, next *model.Snapshot) error
	// Publish announces the addresses in next. held returns true for a Service whose programming failed, and Publish must
	// leave that Service's records as they are. An error prevents Reap, unless it wraps ErrWithdrawn.
	Publish(ctx context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error
}

// ErrWithdrawn is wrapped by a Publish error if only adding new addresses failed. All deleted addresses were withdrawn,
// so Reap may still run. The error is reported and Publish is retried.
var ErrWithdrawn = errors.New("not everything new is published")

// DriftDetector is a Programmer or Publisher that can detect when another process has changed its state in the kernel.
// It repairs that state in the next round. DetectDrift is called often, so it must be cheap while nothing has changed.
type DriftDetector interface {
	DetectDrift(ctx context.Context) (differs bool, err error)
}

// Source provides the latest snapshot, and signals when it changes. source.Builder implements it.
type Source interface {
	Current() *model.Snapshot
	Subscribe() (changed <-chan struct{}, cancel func())
}

// Config configures a Loop. Source, Node, Board and Log are required, and the other fields are optional.
type Config struct {
	Source Source
	// Node identifies the node by Name and Netns. Its other fields are used until the API provides them.
	Node        model.Node
	Programmers []Programmer
	Publishers  []Publisher
	Board       *status.Board
	Log         *slog.Logger
	Progress    *Progress // records whether the Loop keeps up with changes
	// Plan computes what the components would do with a snapshot, without doing it. After a panic, the Source uses Plan to
	// find the objects that caused the panic; see Isolator.
	Plan model.Planner
	// Paused returns true while the Loop must not repair changes that other processes make in the kernel.
	Paused func() bool

	// DebounceDelay and MaxDebounceDelay batch a burst of changes into one round. The round starts when no change has
	// arrived for DebounceDelay (default 1 ms), or after MaxDebounceDelay (default 10 ms). A change is applied at once if
	// the last round ended at least MaxDebounceDelay ago.
	DebounceDelay, MaxDebounceDelay time.Duration
	MinRetryDelay, MaxRetryDelay    time.Duration // backoff after errors; by default it doubles from 100 ms to 30 s
	DriftCheckInterval              time.Duration // how often DriftDetectors run; the default is one second
}

func (c *Config) setDefaults() {
	c.DebounceDelay = cmp.Or(c.DebounceDelay, time.Millisecond)
	c.MaxDebounceDelay = cmp.Or(c.MaxDebounceDelay, 10*time.Millisecond)
	c.MinRetryDelay = cmp.Or(c.MinRetryDelay, 100*time.Millisecond)
	c.MaxRetryDelay = cmp.Or(c.MaxRetryDelay, 30*time.Second)
	c.DriftCheckInterval = cmp.Or(c.DriftCheckInterval, time.Second)
	c.Progress = cmp.Or(c.Progress, new(Progress))
}

// unprogrammedServicesError is the number of Services that a Publisher skipped because their programming failed. It is
// an error so that it appears on the status.Board.
type unprogrammedServicesError int

func (n unprogrammedServicesError) Error() string {
	return fmt.Sprintf("%d Services keep their previous records until they are programmed", int(n))
}

// serviceErrors maps each Service that a Programmer could not program to its error.
type serviceErrors map[model.ServiceName]error

func (e serviceErrors) Error() string {
	const maxShown = 3
	names := slices.SortedFunc(maps.Keys(e), model.ServiceName.Compare)

	var parts []string
	for _, name := range names[:min(maxShown, len(names))] {
		parts = append(parts, fmt.Sprintf("%s: %v", name, e[name]))
	}
	if omitted := len(names) - maxShown; omitted > 0 {
		parts = append(parts, fmt.Sprintf("and %d more Services", omitted))
	}
	return strings.Join(parts, "; ")
}
