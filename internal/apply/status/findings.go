package status

import (
	"maps"
	"slices"
)

// Observation is a problem in a subsystem that does not apply revisions, such as the host, the certificates or the
// store.
type Observation struct {
	Subsystem string
	Text      string // the cause, followed by the fix
	Broken    bool   // false for a warning, which leaves the cluster healthy
}

// SetFindings replaces the problems that one check has reported. observer is any unique name for that check. Passing no
// findings clears its problems.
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
