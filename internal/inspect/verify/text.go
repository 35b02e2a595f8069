package verify

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"minato/internal/text/plural"
)

// The forms of Result.From. The first two are followed by a node name.
const (
	fromPod     = "pod on "
	fromNode    = "node "
	fromOutside = "outside"
)

// WriteText prints a table of how many probes of each kind passed, followed by the failed and skipped probes. If all is
// true, the table has one row per probe instead.
func (r Report) WriteText(out io.Writer, all bool) error {
	var b strings.Builder
	table := tabwriter.NewWriter(&b, 0, 0, 3, ' ', 0)
	if all {
		fmt.Fprintln(table, "FROM\tTO\tRESULT\tVERDICT")
		for _, p := range r.Results {
			fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", p.From, p.To, p.OutcomeText(), p.Verdict)
		}
	} else {
		fmt.Fprintln(table, "TO\tFROM A POD\tFROM A NODE\tFROM OUTSIDE")
		kinds := []string{
			kindBaseline, kindClusterIP, kindNodePort, kindLoadBalancer, kindExternalIP, kindHealthCheck, kindDNS, kindIngress,
		}
		for _, kind := range kinds {
			if slices.ContainsFunc(r.Results, func(p Result) bool { return p.Kind == kind }) {
				fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", kind,
					r.formatCell(kind, fromPod), r.formatCell(kind, fromNode), r.formatCell(kind, fromOutside))
			}
		}
	}

	table.Flush()
	r.writeFailures(&b)
	r.writeSkipped(&b)
	fmt.Fprintf(&b, "\n%s on %s: %d passed, %d failed, %d noted, %d skipped\n", plural.Count(len(r.Results), "probe"),
		strings.Join(r.Nodes, ", "), len(r.WithVerdict(Passed)), len(r.WithVerdict(Failed)),
		len(r.WithVerdict(Inconclusive)), len(r.WithVerdict(Skipped)))

	_, err := io.WriteString(out, b.String())
	return err
}

// formatCell summarizes the probes of one kind from one type of client, for a cell of the table.
func (r Report) formatCell(kind, from string) string {
	count := map[Verdict]int{}
	for _, p := range r.Results {
		if (p.Kind == kind || p.Kind == "") && strings.HasPrefix(p.From, from) {
			count[p.Verdict]++
		}
	}

	switch {
	case count[Failed] > 0:
		return fmt.Sprintf("%d of %d FAILED", count[Failed], count[Failed]+count[Passed])
	case count[Passed] > 0:
		return fmt.Sprintf("%d passed", count[Passed])
	case count[Inconclusive] > 0:
		return fmt.Sprintf("%d noted", count[Inconclusive])
	case count[Skipped] > 0:
		return string(Skipped)
	}
	return "-"
}

func (r Report) writeFailures(b *strings.Builder) {
	for i, p := range r.WithVerdict(Failed) {
		if i == 0 {
			b.WriteString("\nFailed:\n")
		}
		at := ""
		if p.Address != "" {
			at = " (" + p.Address + ")"
		}
		fmt.Fprintf(b, "  from %s to %s%s: %s; %s\n", p.From, p.To, at, p.Outcome, p.Reason)
	}
}

// writeSkipped prints each skip reason once, with the first probe that was skipped for it.
func (r Report) writeSkipped(b *strings.Builder) {
	skipped := r.WithVerdict(Skipped)
	if len(skipped) > 0 {
		b.WriteString("\nSkipped:\n")
	}

	for len(skipped) > 0 {
		first := skipped[0]
		before := len(skipped)
		more := ""
		// Remove all results with this reason, and count those besides the first.
		skipped = slices.DeleteFunc(skipped, func(p Result) bool { return p.Reason == first.Reason })
		if n := before - len(skipped) - 1; n > 0 {
			more = fmt.Sprintf(", and %d more", n)
		}
		fmt.Fprintf(b, "  from %s to %s%s:\n    %s\n", first.From, first.To, more, first.Reason)
	}
}
