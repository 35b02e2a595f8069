// Package status records which revision each component of each node has applied.
//
// Components report to a Board, which `minato status` and the dashboard read. No plan may read it, because a plan
// depends only on a snapshot. The package makes no decisions, and keeps only the last error of each component.
package status

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"
)

// Entry is the state of one component on one node.
type Entry struct {
	Node              string    `json:"node"`
	Component         string    `json:"component"`
	AppliedRevision   uint64    `json:"applied"`         // latest revision that was applied completely
	AttemptedRevision uint64    `json:"seen"`            // latest revision that was attempted
	Error             string    `json:"error,omitempty"` // error of the last attempt; empty if it succeeded
	Since             time.Time `json:"since"`           // when the component began to fail, or else last advanced
	Failures          int       `json:"failures,omitempty"`
	// Note warns about a requested feature that the component cannot provide. The component still counts as healthy.
	Note string `json:"note,omitempty"`
	// BehindSince is when AppliedRevision fell behind the published revision. It is zero if the component is up to date.
	BehindSince time.Time `json:"behindSince,omitzero"`
}

// Board collects the status of all components. The zero value is ready to use, and it is safe for concurrent use.
type Board struct {
	mu             sync.Mutex
	entries        map[entryKey]*Entry
	latestRevision uint64        // from the last call to SetLatestRevision
	changed        chan struct{} // created by Wait; closed and cleared when an entry is updated

	findingsByObserver map[string][]Observation
	bgpSessionSources  map[string]func() []BGPSession // by node name
}

type entryKey struct{ node, component string }

// Report records an attempt to apply a revision. A nil err means that it succeeded.
func (b *Board) Report(node, component string, revision uint64, err error) {
	b.updateEntry(node, component, func(e *Entry) {
		e.AttemptedRevision = revision
		if err != nil {
			e.recordFailure(err)
		} else {
			e.recordSuccess(revision)
		}
		e.updateBehindSince(b.latestRevision)
	})
}

// recordSuccess marks revision as applied. Applying the same revision again does not reset Since.
func (e *Entry) recordSuccess(revision uint64) {
	if e.AppliedRevision == revision && e.Error == "" && !e.Since.IsZero() {
		return
	}

	e.AppliedRevision = revision
	e.Error = ""
	e.Failures = 0
	e.Since = time.Now()
}

// recordFailure stores err. Since stays at the time of the first failure in a row.
func (e *Entry) recordFailure(err error) {
	if e.Error == "" {
		e.Since = time.Now()
	}
	e.Error = err.Error()
	e.Failures++
}

// SetLatestRevision records that there is a new revision to apply. Callers of Wait are not woken up.
func (b *Board) SetLatestRevision(revision uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.latestRevision = revision
	for _, entry := range b.entries {
		entry.updateBehindSince(revision)
	}
}

// updateBehindSince sets BehindSince when the entry falls behind latestRevision, and clears it once the entry catches
// up.
func (e *Entry) updateBehindSince(latestRevision uint64) {
	switch {
	case e.AppliedRevision >= latestRevision:
		e.BehindSince = time.Time{}
	case e.BehindSince.IsZero():
		e.BehindSince = time.Now()
	}
}

// SetNote sets the Note of a component's Entry. An empty text removes it.
func (b *Board) SetNote(node, component, text string) {
	b.updateEntry(node, component, func(e *Entry) { e.Note = text })
}

// updateEntry calls update on a component's Entry, which it creates if necessary, and then wakes all callers of Wait.
func (b *Board) updateEntry(node, component string, update func(*Entry)) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.entries == nil {
		b.entries = map[entryKey]*Entry{}
	}

	key := entryKey{node: node, component: component}
	entry := b.entries[key]
	if entry == nil {
		entry = &Entry{Node: node, Component: component}
		b.entries[key] = entry
	}
	update(entry)

	if b.changed != nil {
		close(b.changed)
		b.changed = nil
	}
}

// Entries returns a copy of all entries, sorted by node and component.
func (b *Board) Entries() []Entry {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.sortedEntriesLocked()
}

// sortedEntriesLocked returns a sorted copy of the entries. The caller must hold b.mu.
func (b *Board) sortedEntriesLocked() []Entry {
	entries := make([]Entry, 0, len(b.entries))
	for _, entry := range b.entries {
		entries = append(entries, *entry)
	}

	slices.SortFunc(entries, func(x, y Entry) int {
		return cmp.Or(cmp.Compare(x.Node, y.Node), cmp.Compare(x.Component, y.Component))
	})
	return entries
}

// Wait blocks until done returns true for the entries, or until ctx is canceled. It calls done again after every
// report.
func (b *Board) Wait(ctx context.Context, done func([]Entry) bool) error {
	for {
		// Get the entries and the change notification under the same lock, so that no update between the two is missed.
		b.mu.Lock()
		entries := b.sortedEntriesLocked()
		if b.changed == nil {
			b.changed = make(chan struct{})
		}
		changed := b.changed
		b.mu.Unlock()

		if done(entries) {
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// ReachedRevision returns a condition for Wait that is true once there is at least one component, and every component
// has applied the revision or a later one.
func ReachedRevision(revision uint64) func([]Entry) bool {
	return func(entries []Entry) bool {
		behind := func(e Entry) bool { return e.AppliedRevision < revision }
		return len(entries) > 0 && !slices.ContainsFunc(entries, behind)
	}
}

// NodeAttempted returns a condition for Wait that is true once a component of the node has tried to apply a revision,
// with or without success. An entry that only SetNote has created does not count.
func NodeAttempted(node string) func([]Entry) bool {
	return func(entries []Entry) bool {
		return slices.ContainsFunc(entries, func(e Entry) bool { return e.Node == node && e.AttemptedRevision > 0 })
	}
}
