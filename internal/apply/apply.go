// Package apply brings a node to the newest snapshot. It works in four phases, whose order guarantees that a name never
// resolves to an address that is not programmed:
//
//	withdraw   Publishers stop announcing addresses that are gone
//	program    Programmers set up new and changed Services, and delete nothing that may still be announced
//	publish    Publishers announce new addresses, except those of Services whose programming failed
//	reap       Programmers delete what is gone
//
// A Loop does this for one node. It applies a single change at once, waits briefly for the end of a burst, retries
// after errors, and regularly checks whether the kernel still has the programmed state. If a Programmer reports failed
// Services, these keep their previous records and all others continue. A panic in a phase is an error of its
// component, and the objects that cause it are set aside.
//
// The package knows no kernel, no DNS and no Kubernetes. It reports its results to a status.Board, and never reads
// them.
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

// Programmer makes addresses work. The dataplane is one.
type Programmer interface {
	Name() string
	// Program sets up everything in next. It may change and add, but must leave deletions to Reap. A Service in failed
	// keeps its earlier programming. If err is set, none of the Services can be relied on.
	Program(ctx context.Context, next *model.Snapshot) (failed map[model.ServiceName]error, err error)
	// Reap deletes everything that is not in next, but nothing that belongs to a failed Service. It is called only
	// after every Publisher has withdrawn the deleted addresses.
	Reap(ctx context.Context, next *model.Snapshot) error
}

// Publisher makes addresses known to clients: DNS, announcements, Ingress.
type Publisher interface {
	Name() string
	// Withdraw removes all addresses that next no longer has from the records. If a record's addresses have all been
	// replaced, it may keep the old ones until Publish, so that the name always resolves.
	Withdraw(ctx context.Context, next *model.Snapshot) error
	// Publish announces everything in next. A Service for which held returns true keeps the records that it has after
	// Withdraw. After an error, deleted Services are not reaped, unless the error wraps ErrWithdrawn.
	Publish(ctx context.Context, next *model.Snapshot, held func(model.ServiceName) bool) error
}

// ErrWithdrawn marks a Publish error after which reaping is safe: everything removed was withdrawn, only additions
// failed. The error is reported and Publish is retried.
var ErrWithdrawn = errors.New("not everything new is published")

// DriftDetector is a Programmer that can detect changes which another program made to the kernel's state. The next
// Program then repairs them. Observe is called often, so it must be cheap while nothing has changed.
type DriftDetector interface {
	DetectDrift(ctx context.Context) (differs bool, err error)
}

// Source provides the newest snapshot. source.Builder is one.
type Source interface {
	Current() *model.Snapshot
	Subscribe() (changed <-chan struct{}, cancel func())
}

// Config is the configuration of a Loop. Programmers and Publishers may be empty, Progress and the durations may be
// left out, and everything else must be set.
type Config struct {
	Source      Source
	Node        model.Node // Name and Netns; the other fields are used until the API provides them
	Programmers []Programmer
	Publishers  []Publisher
	Board       *status.Board
	Log         *slog.Logger
	Progress    *Progress // records whether the Loop keeps up; may be nil
	// Plan runs the plans of the components. After a panic, a Source that is an Isolator finds the cause with it. It may
	// be nil.
	Plan model.Planner
	// Paused reports whether changes that other programs make to the kernel are left alone for now. It may be nil.
	Paused func() bool

	// A change within Max of the last round waits until no further change has come for Idle, but no longer than Max.
	// The defaults are 1 ms and 10 ms.
	DebounceDelay, MaxDebounceDelay time.Duration
	MinRetryDelay, MaxRetryDelay    time.Duration // back-off after errors; by default it doubles from 100 ms to 30 s
	DriftCheckInterval              time.Duration // how often Observers are asked; by default every second
}

func (c *Config) setDefaults() {
	c.DebounceDelay = cmp.Or(c.DebounceDelay, time.Millisecond)
	c.MaxDebounceDelay = cmp.Or(c.MaxDebounceDelay, 10*time.Millisecond)
	c.MinRetryDelay = cmp.Or(c.MinRetryDelay, 100*time.Millisecond)
	c.MaxRetryDelay = cmp.Or(c.MaxRetryDelay, 30*time.Second)
	c.DriftCheckInterval = cmp.Or(c.DriftCheckInterval, time.Second)
	c.Progress = cmp.Or(c.Progress, new(Progress))
}

// heldError reports on the Board that a Publisher waits for a Programmer. It is the number of Services that wait.
type heldError int

func (n heldError) Error() string {
	return fmt.Sprintf("%d Services keep their previous records until they are programmed", int(n))
}

// serviceErrors holds the Services that a Programmer could not program, with their errors.
type serviceErrors map[model.ServiceName]error

func (f serviceErrors) Error() string {
	const shown = 3
	names := slices.SortedFunc(maps.Keys(f), model.ServiceName.Compare)
	var parts []string
	for _, n := range names[:min(shown, len(names))] {
		parts = append(parts, fmt.Sprintf("%s: %v", n, f[n]))
	}
	if more := len(names) - shown; more > 0 {
		parts = append(parts, fmt.Sprintf("and %d more Services", more))
	}
	return strings.Join(parts, "; ")
}
