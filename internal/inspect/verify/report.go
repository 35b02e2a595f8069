package verify

import (
	"fmt"
	"slices"
)

// Report holds the results of one round of probes.
type Report struct {
	Nodes   []string `json:"nodes"`
	Results []Result `json:"results"`
}

// Result is the result of one probe. From and To identify the probe, and are stable between runs on the same nodes.
type Result struct {
	From    string  `json:"from"`           // "pod on NODE", "node NODE" or "outside"
	To      string  `json:"to"`             // such as "NodePort at n1, endpoint on n2, UDP, IPv4"
	Kind    string  `json:"kind,omitempty"` // such as "NodePort"; empty if all probes of a client are skipped
	Verdict Verdict `json:"verdict"`
	Outcome Outcome `json:"outcome,omitempty"`
	Source  Source  `json:"source,omitempty"`

	// The remaining fields are informational, and vary between runs.
	Address       string `json:"address,omitempty"`
	SourceAddress string `json:"sourceAddress,omitempty"`
	Attempts      int    `json:"attempts,omitempty"`
	Reason        string `json:"reason,omitempty"` // why the probe failed, was skipped or is inconclusive
}

// Verdict says whether a result matches the behavior of kube-proxy and CoreDNS.
type Verdict string

const (
	Passed       Verdict = "passed"
	Failed       Verdict = "failed"
	Inconclusive Verdict = "noted" // the probe ran, but the right result depends on the cluster's settings
	Skipped      Verdict = "skipped"
)

// Outcome is what happened to a connection or a query.
type Outcome string

const (
	Answered    Outcome = "answered"     // the expected backend, DNS records or HTTP status came back
	WrongAnswer Outcome = "wrong answer" // another backend, other records or another status came back
	Refused     Outcome = "refused"
	TimedOut    Outcome = "timed out"
	Unreachable Outcome = "unreachable" // there is no route
	Errored     Outcome = "error"       // any other failure, including a probe that could not be started
)

// Source classifies the source address that a backend saw.
type Source string

const (
	SourceClient        Source = "client"    // the client's own address
	SourceNode          Source = "node"      // an address in the status of a Node
	SourceNodeInterface Source = "node link" // another address of a node, such as that of its bridge or tunnel
	SourceOther         Source = "other"
)

// OutcomeText returns the outcome and the source in words.
func (r Result) OutcomeText() string {
	switch {
	case r.Verdict == Skipped:
		return string(Skipped)
	case r.Source == "":
		return string(r.Outcome)
	}
	return fmt.Sprintf("%s, source: %s", r.Outcome, r.Source)
}

func (r Result) String() string {
	text := fmt.Sprintf("from %s to %s: %s", r.From, r.To, r.OutcomeText())
	if r.Reason != "" {
		text += " (" + r.Reason + ")"
	}
	return text
}

// WithVerdict returns the results whose verdict is v.
func (r Report) WithVerdict(v Verdict) []Result {
	return slices.DeleteFunc(slices.Clone(r.Results), func(r Result) bool { return r.Verdict != v })
}

// OK reports whether no probe has failed.
func (r Report) OK() bool { return len(r.WithVerdict(Failed)) == 0 }

// Difference holds the results of one probe that changed between two reports.
type Difference struct{ Before, After Result }

func (d Difference) String() string {
	return fmt.Sprintf("%s; before: %s", d.After, d.Before.OutcomeText())
}

// IsRegression reports whether a probe that had not failed before now fails or is no longer answered.
func (d Difference) IsRegression() bool {
	return d.Before.Verdict != Failed &&
		(d.After.Verdict == Failed || (d.Before.Outcome == Answered && d.After.Outcome != Answered))
}

// Compare returns the probes whose outcome or source differs between two reports. It ignores probes that were skipped
// in the first report. A probe that is missing from the second report counts as skipped there.
func Compare(before, after Report) (differences []Difference) {
	afterByName := map[[2]string]Result{}
	for _, r := range after.Results {
		afterByName[[2]string{r.From, r.To}] = r
	}

	for _, earlier := range before.Results {
		current, ok := afterByName[[2]string{earlier.From, earlier.To}]
		if !ok {
			current = Result{From: earlier.From, To: earlier.To, Verdict: Skipped}
		}
		if earlier.Verdict != Skipped && current.OutcomeText() != earlier.OutcomeText() {
			differences = append(differences, Difference{Before: earlier, After: current})
		}
	}
	return differences
}
