// Package layout prints labelled lines, such as those of `minato explain`. For a terminal, it wraps them to the width.
// It replaces control characters everywhere, because the output of a pipe often ends on a terminal too.
package layout

import (
	"io"
	"slices"
	"strings"
)

// Layout says how to print a text. A pipe gets the same text as a terminal, but its lines have no limit.
type Layout struct {
	Width   int  // columns of the terminal; 0 for a pipe or a file
	Verbose bool // print everything, instead of summarizing the parts that have no problems
}

// labelGap is the space between the widest label and the texts.
const labelGap = 2

// Lines collects labelled lines, and prints them with their texts in one column.
type Lines struct {
	Layout
	rows []row
}

type row struct {
	label        string
	alternatives []string // versions of the same text, the longest first
	verbatim     bool
}

// Add adds a line for each text. Only the first one has the label. A line with an empty label continues the list
// above it. Text between backticks is never wrapped, so that a command can be copied.
func (l *Lines) Add(label string, texts ...string) {
	for _, text := range texts {
		l.rows = append(l.rows, row{label: label, alternatives: []string{text}})
		label = ""
	}
}

// AddFirstFit adds text as one line. If text would wrap, it uses the first shorter version that fits, or else the last
// one.
func (l *Lines) AddFirstFit(label, text string, shorter ...string) {
	l.rows = append(l.rows, row{label: label, alternatives: append([]string{text}, shorter...)})
}

// AddVerbatim adds text without indentation or wrapping, such as YAML. An empty text gives an empty line.
func (l *Lines) AddVerbatim(text string) {
	l.rows = append(l.rows, row{alternatives: []string{strings.TrimSuffix(text, "\n")}, verbatim: true})
}

// Flush prints the collected lines and forgets them. All texts start in one column, after the widest label. Lines that
// are added later are aligned separately.
func (l *Lines) Flush(w io.Writer) error {
	column := 0
	for _, r := range l.rows {
		column = max(column, Width(r.label)+labelGap)
	}

	var b strings.Builder
	for i, r := range l.rows {
		if r.verbatim {
			b.WriteString(Escape(r.alternatives[0]) + "\n")
			continue
		}

		// In a list, indent wrapped lines further, so that they do not look like the next item.
		indent := column
		if l.continuesList(i) || l.continuesList(i+1) {
			indent += labelGap
		}

		// Only the first line of a text has the label.
		prefix := r.label + strings.Repeat(" ", column-Width(r.label))
		for line := range strings.SplitSeq(Escape(l.firstFit(r.alternatives, column)), "\n") {
			b.WriteString(wrapText(prefix, line, indent, l.Width) + "\n")
			prefix = strings.Repeat(" ", indent)
		}
	}

	l.rows = nil
	_, err := io.WriteString(w, b.String())
	return err
}

// continuesList reports whether row i has no label, and so belongs to the list above it.
func (l *Lines) continuesList(i int) bool {
	return i < len(l.rows) && l.rows[i].label == "" && !l.rows[i].verbatim
}

// firstFit returns the first text that fits on one line, or else the last text.
func (l *Lines) firstFit(texts []string, column int) string {
	fits := func(text string) bool { return l.Width == 0 || column+Width(Escape(text)) <= l.Width }
	if i := slices.IndexFunc(texts, fits); i >= 0 {
		return texts[i]
	}
	return texts[len(texts)-1]
}
