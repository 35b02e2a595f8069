// Package report has the state that a running minato tells `status`, `diff` and `doctor`. `minato up` prints it itself.
// The pods of a cluster send it as JSON to a client that may be of another release, so fields are only ever added.
package report

import (
	"fmt"
	"io"
	"time"

	"minato/internal/apply/status"
	"minato/internal/model"
	"minato/internal/sys/controlsocket"
)

// lagGracePeriod is for how long a component may be behind and still be healthy: every change has it behind for a moment.
const lagGracePeriod = 10 * time.Second

// ComponentStatus is what a component has reached of the newest revision.
type ComponentStatus struct {
	status.Entry
	RevisionsBehind uint64 `json:"behind"` // revisions
	Frozen          bool   `json:"frozen,omitempty"`
}

// ComponentStatuses lists what the components of a board have reached of a snapshot.
func ComponentStatuses(b *status.Board, s *model.Snapshot) []ComponentStatus {
	statuses := []ComponentStatus{}
	for _, e := range b.Entries() {
		statuses = append(statuses, ComponentStatus{Entry: e, RevisionsBehind: s.Revision - min(e.Applied, s.Revision)})
	}
	return statuses
}

// Lag is for how long the component has been behind.
func (c ComponentStatus) Lag(now time.Time) time.Duration {
	if c.RevisionsBehind == 0 || c.BehindSince.IsZero() {
		return 0
	}
	return now.Sub(c.BehindSince)
}

// Fault says why the component is not healthy; it is empty if it is.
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

// ComponentError is one of a part that has no revisions.
type ComponentError struct {
	Node  string `json:"node"`
	Part  string `json:"part"`
	Error string `json:"error"`
}

// Findings lists the objects that are set aside, and the findings of a board. Warnings leave a cluster healthy.
func Findings(b *status.Board, s *model.Snapshot) (problems, warnings []ComponentError) {
	for _, a := range s.Quarantined {
		problems = append(problems, ComponentError{Part: "set aside", Error: a.String()})
	}
	for _, f := range b.Findings() {
		p := (ComponentError{Part: f.Part, Error: f.Text})
		if f.Broken {
			problems = append(problems, p)
		} else {
			warnings = append(warnings, p)
		}
	}
	return problems, append(warnings, conflictWarnings(s)...)
}

// conflictWarnings names the first Services that have lost an address. That is no fault of the cluster, so these are warnings.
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

// WriteDifferences prints the rows in a format of controlsocket.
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
