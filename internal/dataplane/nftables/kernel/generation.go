//go:build linux

package kernel

import (
	"errors"
	"time"

	"minato/internal/sys/nfnl"
)

const (
	// compareInterval is how often the tables are compared even if no other process has changed anything.
	compareInterval = 30 * time.Minute
	// comparePauseFactor limits comparisons to a twentieth of the time, however often other processes change their own tables.
	comparePauseFactor = 20
)

// generationTracker remembers the generation of the ruleset at which kernel and State were equal. A different generation shows
// that another process has committed something since, to any table.
type generationTracker struct {
	Kernel
	inSync              bool
	generation          uint32
	lastComparedAt      time.Time     // of the last comparison
	lastCompareDuration time.Duration // duration of the last comparison
}

// Commit commits on the condition that no other process has committed in the meantime. If one has, Commit remembers
// that and commits the batch all the same.
func (t *generationTracker) Commit(b *nfnl.Batch) error {
	if b.Len() == 0 {
		return nil
	}

	b.ExpectGeneration(0)
	if t.inSync {
		b.ExpectGeneration(t.generation)
	}

	err := t.Kernel.Commit(b)
	if t.inSync && errors.Is(err, nfnl.ErrGenerationMismatch) {
		t.inSync = false
		b.ExpectGeneration(0)
		err = t.Kernel.Commit(b)
	}

	var refusal *nfnl.Error
	switch {
	case err == nil:
		return t.recordOwnCommit()
	case !errors.As(err, &refusal):
		t.inSync = false
	}
	return err
}

// recordOwnCommit records the generation after a commit of our own. A commit that changed nothing leaves it as it was.
func (t *generationTracker) recordOwnCommit() error {
	if !t.inSync {
		return nil
	}
	g, err := t.Generation()
	t.inSync = err == nil && (g == t.generation || g == t.generation+1)
	t.generation = g
	return nil // the commit itself succeeded
}

// runComparison calls read, which compares the kernel with State or reads it into State. From then on, the generation shows
// whether another process has committed something, even if that happened during the call.
func (t *generationTracker) runComparison(read func() error) error {
	start := time.Now()
	g, err := t.Generation()
	t.inSync = err == nil
	t.generation = g
	if err == nil {
		err = read()
	}
	if err != nil {
		t.inSync = false
		return err
	}

	t.lastComparedAt = time.Now()
	t.lastCompareDuration = time.Since(start)
	t.inSync, err = t.isUnchanged()
	return err
}

// isUnchanged reports whether no other process has changed anything.
func (t *generationTracker) isUnchanged() (bool, error) {
	if !t.inSync {
		return false, nil
	}
	g, err := t.Generation()
	return err == nil && g == t.generation, err
}

// isComparisonDue reports whether the tables have to be compared: because another process has changed something, or because the
// last comparison is long ago.
func (t *generationTracker) isComparisonDue() (bool, error) {
	since := time.Since(t.lastComparedAt)
	if since < comparePauseFactor*t.lastCompareDuration {
		return false, nil
	}
	alone, err := t.isUnchanged()
	return err == nil && (!alone || since > compareInterval), err
}
