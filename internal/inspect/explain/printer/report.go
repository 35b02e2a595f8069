package printer

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"minato/internal/inspect/explain/check"
	"minato/internal/model"
	"minato/internal/text/layout"
	"minato/internal/text/plural"
)

// WriteReport prints the result of `minato explain --all`.
func WriteReport(w io.Writer, r check.Report, l layout.Layout) error {
	p := newPrinter(l)
	p.addLines("checked", summaryLines(r))

	var failures []string
	for _, f := range r.AllErrors() {
		failures = append(failures, formatEntry(f))
	}

	remarks := r.NotChecked
	if !l.Verbose {
		failures = plural.CollapseSimilar(failures)
		remarks = summarizeUnchecked(remarks, verboseHint)
	}

	p.addLines("error", failures)
	for _, f := range slices.Concat(r.Findings, r.Notes) {
		p.Add(SeverityLabel(f.Severity), formatEntry(f))
		if len(f.Roots) > 0 {
			p.Add("  in", plural.List(f.Roots, 3))
		}
		p.addLines("  try", f.Advice)
	}

	if l.Verbose {
		for _, f := range r.Ignored {
			p.Add("ignored", formatEntry(f))
		}
	}

	if len(r.UnusedIgnoreRules) > 0 {
		p.Add("note", formatUnusedExceptions(r))
	}

	p.addLines("not checked", remarks)
	for i, c := range r.Calls {
		p.Add(labelIfFirst(i, "calls"), formatCall(c))
	}
	return p.Flush(w)
}

// SeverityLabel returns the word for a severity in text for people.
func SeverityLabel(s check.Severity) string {
	if s == check.Doubtful {
		return "warning"
	}
	return string(s)
}

const verboseHint = "; -v lists them"

// summarizeUnchecked reduces the things that were not checked to one line, so that they do not bury the findings.
func summarizeUnchecked(remarks []string, hint string) []string {
	if len(remarks) <= 1 {
		return remarks
	}
	return []string{plural.Count(len(remarks), "thing") + hint}
}

func formatComparison(c *check.Comparison) string {
	text := fmt.Sprintf("compared with %s: %s, %d fixed", c.Path, plural.Count(c.NumOld, "old finding"), c.NumFixed)
	if c.NumOldErrors > 0 {
		text += ", " + plural.Count(c.NumOldErrors, "old error")
	}
	if c.NumOldUnchecked > 0 {
		text += fmt.Sprintf(", %d not checked in either", c.NumOldUnchecked)
	}
	if c.IsEmpty {
		text += "; it has none of these manifests"
	}
	return text
}

func formatCall(c *check.Call) string {
	verdict := string(c.Verdict)
	if !c.Certain {
		verdict = "unknown"
	}
	return fmt.Sprintf("%s -> %s (%s%s): %s%s", c.Workload(), c.To, c.Setting,
		model.PrefixIfNotEmpty(", ", c.Position), verdict, model.PrefixIfNotEmpty(": ", c.Cause))
}

func formatEntry(f check.Entry) string {
	if f.Code == "" {
		return f.String()
	}
	return fmt.Sprintf("%s [%s]", f, f.Code)
}

func formatUnusedExceptions(r check.Report) string {
	return "no finding matches --ignore " + strings.Join(r.UnusedIgnoreRules, ",")
}

// summaryLines returns the lines that count the checked objects, the findings, and the sources that were not fully
// checked.
func summaryLines(r check.Report) []string {
	otherCounts := " and " + plural.Count(r.Ingresses, "Ingress")
	if r.Gateways+r.Routes > 0 {
		otherCounts = fmt.Sprintf(", %s, %s and %s", plural.Count(r.Ingresses, "Ingress"),
			plural.Count(r.Gateways, "Gateway"),
			plural.Count(r.Routes, "route"))
	}

	otherCounts += model.PrefixIfNotEmpty(" in namespace ", r.Namespace)
	if r.Base != nil {
		otherCounts += "; new"
	}

	lines := []string{fmt.Sprintf("%s%s: %d broken, %s", plural.Count(r.Services, "Service"), otherCounts,
		r.Count(check.Broken), plural.Count(r.Count(check.Doubtful), "warning"))}
	if len(r.Errors) > 0 {
		lines[0] += ", " + plural.Count(len(r.Errors), "error")
	}
	if len(r.Ignored) > 0 {
		lines[0] += fmt.Sprint(", ", len(r.Ignored), " ignored")
	}
	if r.Base != nil {
		lines = append(lines, formatComparison(r.Base))
	}
	if len(r.Roots) > 0 {
		lines = append(lines, "in "+plural.Count(len(r.Roots), "root")+": "+plural.List(r.Roots, 3))
	}

	if r.NumPartlyChecked > 0 {
		lines = append(lines, fmt.Sprint("only in part: ", r.NumPartlyChecked, " of these objects"))
	}
	if r.NumNotRendered > 0 {
		lines = append(lines,
			fmt.Sprint("not rendered: ", r.NumNotRendered, " of the charts, remote bases and other sources"))
	}
	return lines
}
