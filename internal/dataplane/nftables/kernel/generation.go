//go:build linux

package kernel

import (
	"errors"
	"time"

	"minato/internal/sys/nfnl"
)

const (
	// compareInterval is how often the tables are compared even if no other process has committed anything.
	compareInterval = 30 * time.Minute
	// comparePauseFactor limits the CPU time spent on comparing the tables when other processes change nftables
	// constantly. A comparison that takes 1 s is followed by a pause of at least 20 s.
	comparePauseFactor = 20
)

// generationTracker detects nftables changes by other processes. The kernel increments a generation number with each
// commit to any table. The tracker remembers the generation at which our tables were last known to be correct.
type generationTracker struct {
	Kernel
	inSync              bool // our tables were correct as of the generation below
	generation          uint32
	lastComparedAt      time.Time
	lastCompareDuration time.Duration
}

// Commit commits a batch, and notices whether another process has committed since the last known generation. The batch
// is committed in either case.
func (t *generationTracker) Commit(b *nfnl.Batch) error {
	if b.Len() == 0 {
		return nil
	}

	// To detect commits by other processes, make the batch conditional on the last known generation. If the kernel reports
	// a mismatch, clear inSync and commit again without the condition.
	const anyGeneration = 0
	b.ExpectGeneration(anyGeneration)
	if t.inSync {
		b.ExpectGeneration(t.generation)
	}

	err := t.Kernel.Commit(b)
	if t.inSync && errors.Is(err, nfnl.ErrGenerationMismatch) {
		t.inSync = false
		b.ExpectGeneration(anyGeneration)
		err = t.Kernel.Commit(b)
	}
	if err != nil {
		// A rejected batch has changed nothing. After any other error, the state of the kernel is unknown.
		if !isKernelRejection(err) {
			t.inSync = false
		}
		return err
	}

	t.recordOwnCommit()
	return nil
}

// isKernelRejection reports whether err is the kernel's rejection of a request. A rejected transaction has changed
// nothing.
func isKernelRejection(err error) bool {
	var rejection *nfnl.Error
	return errors.As(err, &rejection)
}

// recordOwnCommit reads the generation after a successful commit. Our commit has advanced it by one, or by zero if it
// changed nothing. Any other value, or a failure to read it, leaves the tracker out of sync.
func (t *generationTracker) recordOwnCommit() {
	if !t.inSync {
		return
	}

	generation, err := t.Generation()
	t.inSync = err == nil && (generation == t.generation || generation == t.generation+1)
	t.generation = generation
}

// runComparison calls read, which must compare our tables with the kernel or reload them from it. The tracker is in
// sync afterwards only if no other process has committed while read was running.
func (t *generationTracker) runComparison(read func() error) error {
	start := time.Now()
	generation, err := t.Generation()
	t.inSync = err == nil
	t.generation = generation
	if err != nil {
		return err
	}

	if err := read(); err != nil {
		t.inSync = false
		return err
	}

	t.lastComparedAt = time.Now()
	t.lastCompareDuration = time.Since(start)
	t.inSync, err = t.isUnchanged()
	return err
}

// isUnchanged reports whether the generation proves that no other process has committed anything.
func (t *generationTracker) isUnchanged() (bool, error) {
	if !t.inSync {
		return false, nil
	}

	generation, err := t.Generation()
	return err == nil && generation == t.generation, err
}

// isComparisonDue reports whether the tables should be compared now, either because another process has committed
// something or because compareInterval has passed.
func (t *generationTracker) isComparisonDue() (bool, error) {
	elapsed := time.Since(t.lastComparedAt)
	if elapsed < comparePauseFactor*t.lastCompareDuration {
		return false, nil
	}

	unchanged, err := t.isUnchanged()
	if err != nil {
		return false, err
	}
	return !unchanged || elapsed > compareInterval, nil
}
