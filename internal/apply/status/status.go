// Package status records what was applied: the revision that each component of each node has reached.
//
// Components report to a Board; `minato status` and the dashboard read it. No plan may read it, since a plan is a
// function of a snapshot alone. The package makes no decisions, and keeps only the last error.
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
	Node      string    `json:"node"`
	Component string    `json:"component"`
	Applied   uint64    `json:"applied"`         // newest revision that was applied completely
	Seen      uint64    `json:"seen"`            // newest revision that was attempted
	Error     string    `json:"error,omitempty"` // of the last attempt; empty if it succeeded
	Since     time.Time `json:"since"`           // start of the present state: of the first error in a row, or of Applied
	Failures  int       `json:"failures,omitempty"`
	// Note describes requests that the component cannot fulfil although it works. The component still counts as
	// healthy.
	Note string `json:"note,omitempty"`
	// BehindSince is the time since when Applied has been older than the published revision; zero if it is up to date.
	BehindSince time.Time `json:"behindSince,omitzero"`
}

// Board holds the Entries. The zero value is ready. It is safe for concurrent use.
type Board struct {
	mu             sync.Mutex
	entries        map[entryKey]*Entry
	latestRevision uint64        // newest published revision
	changed        chan struct{} // closed and replaced by every report; nil while no Wait is running

	findingsByObserver map[string][]Observation       // by observer
	sessionSources     map[string]func() []BGPSession // by node
}

type entryKey struct{ node, component string }

// Report records an attempt to apply a revision. A nil err means that it succeeded.
func (b *Board) Report(node, component string, revision uint64, err error) {
	b.updateEntry(node, component, func(e *Entry) {
		e.Seen = revision
		switch {
		case err == nil && (e.Applied != revision || e.Error != "" || e.Since.IsZero()):
			e.Applied = revision
			e.Error = ""
			e.Failures = 0
			e.Since = time.Now()
		case err != nil:
			if e.Error == "" {
				e.Since = time.Now()
			}
			e.Error = err.Error()
			e.Failures++
		}
		e.updateBehindSince(b.latestRevision)
	})
}

// Publish records that there is a new revision to apply. It does not wake Wait.
func (b *Board) Publish(revision uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.latestRevision = revision
	for _, e := range b.entries {
		e.updateBehindSince(revision)
	}
}

func (e *Entry) updateBehindSince(newest uint64) {
	switch {
	case e.Applied >= newest:
		e.BehindSince = time.Time{}
	case e.BehindSince.IsZero():
		e.BehindSince = time.Now()
	}
}

// SetNote sets the Note of a component's Entry; an empty text removes it.
func (b *Board) SetNote(node, component, text string) {
	b.updateEntry(node, component, func(e *Entry) { e.Note = text })
}

func (b *Board) updateEntry(node, component string, f func(*Entry)) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.entries == nil {
		b.entries = map[entryKey]*Entry{}
	}

	k := entryKey{node, component}
	e := b.entries[k]
	if e == nil {
		e = &Entry{Node: node, Component: component}
		b.entries[k] = e
	}

	f(e)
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

func (b *Board) sortedEntriesLocked() []Entry {
	out := make([]Entry, 0, len(b.entries))
	for _, e := range b.entries {
		out = append(out, *e)
	}
	slices.SortFunc(out, func(a, b Entry) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Component, b.Component))
	})
	return out
}

// Wait blocks until done returns true for the entries, or ctx ends. It calls done again after every report.
func (b *Board) Wait(ctx context.Context, done func([]Entry) bool) error {
	for {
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

// ReachedRevision returns a condition for Wait: there are components, and each has applied the revision or a newer one.
func ReachedRevision(revision uint64) func([]Entry) bool {
	return func(entries []Entry) bool {
		behind := func(e Entry) bool { return e.Applied < revision }
		return len(entries) > 0 && !slices.ContainsFunc(entries, behind)
	}
}

// NodeAttempted returns a condition for Wait: the node has been through all phases with some revision, with or without
// errors. A Note does not count, because a component may set it in the middle of the phases.
func NodeAttempted(node string) func([]Entry) bool {
	return func(entries []Entry) bool {
		return slices.ContainsFunc(entries, func(e Entry) bool { return e.Node == node && e.Seen > 0 })
	}
}
