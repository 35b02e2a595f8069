package status

import (
	"maps"
	"slices"
)

// Observation is something that a part has observed, for parts that apply no revisions: the host, certificates, the
// store.
type Observation struct {
	Part   string
	Text   string // the cause, and then the cure
	Broken bool   // false for a warning, with which the cluster still counts as healthy
}

// SetFindings replaces the findings of an observer; none means that all is well. The observer's name is only a key.
func (b *Board) SetFindings(observer string, findings ...Observation) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.findingsByObserver == nil {
		b.findingsByObserver = map[string][]Observation{}
	}
	b.findingsByObserver[observer] = slices.Clone(findings)
}

// Findings returns the current findings, sorted by observer.
func (b *Board) Findings() (findings []Observation) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, observer := range slices.Sorted(maps.Keys(b.findingsByObserver)) {
		findings = append(findings, b.findingsByObserver[observer]...)
	}
	return findings
}
