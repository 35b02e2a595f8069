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
	// comparePauseFactor makes the pause after a comparison this many times as long as the comparison. That bounds the
	// CPU time when other processes change their own tables constantly.
	comparePauseFactor = 20
)

// generationTracker wraps a Kernel and remembers the ruleset generation at which the kernel last matched the recorded
// state. A different generation shows that another process has committed something since, to any table.
type generationTracker struct {
	Kernel
	inSync              bool // the kernel matched the recorded state at generation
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

	// Ask the kernel to reject the batch if the generation has changed. If it has, note that and commit unconditionally.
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

// isKernelRejection reports whether err is the kernel's rejection of a request. A rejected transaction has changed nothing.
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

// runComparison calls read, which must compare the kernel with the recorded state or load that state from the kernel.
// It checks the generation before and after. The tracker is in sync only if no other process has committed in between.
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
