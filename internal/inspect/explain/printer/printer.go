// Package printer formats the results of `minato explain` for people, and the findings of `--all` for CI systems.
package printer

import (
	"fmt"
	"io"
	"slices"

	"minato/internal/inspect/explain"
	"minato/internal/text/layout"
)

// WriteResult prints an explanation: first the verdict with its cause and its fix, then one fact per line in the order
// of the connection's path, then further suggestions.
func WriteResult(w io.Writer, r explain.Result, l layout.Layout) error {
	p := newPrinter(l)
	h := newHeader(r, l)
	p.printHeader(h)
	if mayFail(r) {
		p.AddVerbatim("")
	}

	notes, advice := r.Notes, h.adviceAfterSteps
	if l.Verbose {
		p.printAllSteps(r)
	} else {
		compactPrinter{printer: p, result: r, header: h}.printSteps()
		notes = slices.DeleteFunc(slices.Clone(notes), h.mentions)
	}

	p.addLines("note", notes)
	p.addLines("try", advice)
	p.addLines("not checked", r.NotChecked.Texts())
	if !l.Verbose {
		p.Add("more", "-v shows every step in full")
	}
	if n := r.NetworkPolicies; n != nil && n.SuggestedYAML != "" {
		p.AddVerbatim("\n" + n.SuggestedYAML)
	}
	return p.Flush(w)
}

// printer collects labeled lines, which Flush aligns and writes.
type printer struct{ *layout.Lines }

func newPrinter(l layout.Layout) printer { return printer{&layout.Lines{Layout: l}} }

func (p printer) addf(label, format string, v ...any) {
	p.Add(label, fmt.Sprintf(format, v...))
}

func (p printer) addLines(label string, lines []string) { p.Add(label, lines...) }

// labelIfFirst returns label for the first line of a list, and "" for the following ones.
func labelIfFirst(i int, label string) string {
	if i == 0 {
		return label
	}
	return ""
}
