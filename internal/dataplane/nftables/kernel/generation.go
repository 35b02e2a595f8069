//go:build linux

package kernel

import (
	"errors"
	"time"

	"minato/internal/sys/nfnl"
)

const (
	// compareEvery is how often the tables are compared even if no other process has changed anything.
	compareEvery = 30 * time.Minute
	// restFactor limits comparisons to a twentieth of the time, however often other processes change their own tables.
	restFactor = 20
)

// watched remembers the generation of the ruleset at which kernel and State were equal. A different generation shows
// that another process has committed something since, to any table.
type watched struct {
	Kernel
	known      bool
	generation uint32
	at         time.Time     // of the last comparison
	took       time.Duration // duration of the last comparison
}

// Commit commits on the condition that no other process has committed in the meantime. If one has, Commit remembers
// that and commits the batch all the same.
func (w *watched) Commit(b *nfnl.Batch) error {
	if b.Len() == 0 {
		return nil
	}

	b.ExpectGeneration(0)
	if w.known {
		b.ExpectGeneration(w.generation)
	}

	err := w.Kernel.Commit(b)
	if w.known && errors.Is(err, nfnl.ErrGenerationMismatch) {
		w.known = false
		b.ExpectGeneration(0)
		err = w.Kernel.Commit(b)
	}

	var refusal *nfnl.Error
	switch {
	case err == nil:
		return w.follow()
	case !errors.As(err, &refusal):
		w.known = false
	}
	return err
}

// follow records the generation after a commit of our own. A commit that changed nothing leaves it as it was.
func (w *watched) follow() error {
	if !w.known {
		return nil
	}
	g, err := w.Generation()
	w.known = err == nil && (g == w.generation || g == w.generation+1)
	w.generation = g
	return nil // the commit itself succeeded
}

// compare calls read, which compares the kernel with State or reads it into State. From then on, the generation shows
// whether another process has committed something, even if that happened during the call.
func (w *watched) compare(read func() error) error {
	start := time.Now()
	g, err := w.Generation()
	w.known = err == nil
	w.generation = g
	if err == nil {
		err = read()
	}
	if err != nil {
		w.known = false
		return err
	}

	w.at = time.Now()
	w.took = time.Since(start)
	w.known, err = w.alone()
	return err
}

// alone reports whether no other process has changed anything.
func (w *watched) alone() (bool, error) {
	if !w.known {
		return false, nil
	}
	g, err := w.Generation()
	return err == nil && g == w.generation, err
}

// due reports whether the tables have to be compared: because another process has changed something, or because the
// last comparison is long ago.
func (w *watched) due() (bool, error) {
	since := time.Since(w.at)
	if since < restFactor*w.took {
		return false, nil
	}
	alone, err := w.alone()
	return err == nil && (!alone || since > compareEvery), err
}
