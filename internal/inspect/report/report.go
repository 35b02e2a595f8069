// Package report defines the state that a running minato reports to `status`, `diff` and `doctor`. `minato up` prints
// it directly. Pods send it as JSON to a client that may be of another release, so fields may only be added.
package report

import (
	"fmt"
	"io"
	"time"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/sys/controlsocket"
)

// lagGracePeriod is how long a component may lag behind and still be healthy. Every change causes a short lag.
const lagGracePeriod = 10 * time.Second

// ComponentStatus says whether a component has applied the newest snapshot, and how far it lags behind.
type ComponentStatus struct {
	status.Entry
	RevisionsBehind uint64 `json:"behind"`
	Frozen          bool   `json:"frozen,omitempty"`
}

// ComponentStatuses returns the status of each component in b, and how many revisions it lags behind snapshot s.
func ComponentStatuses(b *status.Board, s *model.Snapshot) []ComponentStatus {
	statuses := []ComponentStatus{}
	for _, e := range b.Entries() {
		statuses = append(statuses, ComponentStatus{
			Entry:           e,
			RevisionsBehind: s.Revision - min(e.AppliedRevision, s.Revision),
		})
	}
	return statuses
}

// Lag returns how long the component has been behind the newest revision.
func (c ComponentStatus) Lag(now time.Time) time.Duration {
	if c.RevisionsBehind == 0 || c.BehindSince.IsZero() {
		return 0
	}
	return now.Sub(c.BehindSince)
}

// Fault returns why the component is unhealthy, or "" if it is healthy.
func (c ComponentStatus) Fault(now time.Time) string {
	switch {
	case c.Error != "":
		return c.Error
	case c.Frozen:
		return "frozen"
	case c.Lag(now) > lagGracePeriod:
		return "behind"
	}
	return ""
}

// ComponentError is a problem or a warning reported by one part of minato on a node.
type ComponentError struct {
	Node  string `json:"node"`
	Part  string `json:"part"`
	Error string `json:"error"`
}

// Findings lists what is wrong: the quarantined objects, the findings that components have posted to b, and address
// conflicts. Only problems make a cluster unhealthy.
func Findings(b *status.Board, s *model.Snapshot) (problems, warnings []ComponentError) {
	for _, a := range s.Quarantined {
		problems = append(problems, ComponentError{Part: "set aside", Error: a.String()})
	}
	for _, f := range b.Findings() {
		p := ComponentError{Part: f.Subsystem, Error: f.Text}
		if f.Broken {
			problems = append(problems, p)
		} else {
			warnings = append(warnings, p)
		}
	}
	return problems, append(warnings, conflictWarnings(s)...)
}

// conflictWarnings lists the first few Services that lost an address conflict. These are only warnings, because the
// cluster itself works correctly.
func conflictWarnings(s *model.Snapshot) (warnings []ComponentError) {
	const maxListed = 5

	addrConflicts := s.Conflicts()
	for _, c := range addrConflicts[:min(len(addrConflicts), maxListed)] {
		warnings = append(warnings, ComponentError{Part: "Service " + c.Loser.String(), Error: c.String()})
	}
	if len(addrConflicts) > maxListed {
		warnings = append(warnings, ComponentError{
			Part:  "addresses",
			Error: fmt.Sprintf("%d more are taken; `minato explain --all` lists them", len(addrConflicts)-maxListed),
		})
	}
	return warnings
}

// Difference is a row of `minato diff`.
type Difference struct {
	Node string `json:"node"`
	Text string `json:"difference"`
}

// WriteDifferences prints the rows in one of the output formats of package controlsocket.
func WriteDifferences(w io.Writer, output string, rows []Difference) error {
	if output != controlsocket.OutputText {
		return controlsocket.Encode(w, output, rows)
	}
	for _, d := range rows {
		if _, err := fmt.Fprintf(w, "%s: %s\n", d.Node, d.Text); err != nil {
			return err
		}
	}
	return nil
}
