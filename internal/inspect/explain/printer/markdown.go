package printer

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"minato/internal/inspect/explain/check"
	"minato/internal/text/layout"
	"minato/internal/text/plural"
)

// maxMarkdownBytes keeps a report within GitHub's limit for a comment, which is lower than that for a job's summary.
const maxMarkdownBytes = 60_000

// WriteMarkdown prints a report for the summary of a CI job. All text that may come from a manifest is in code spans,
// where it cannot mention anyone, or become a link or HTML.
func WriteMarkdown(w io.Writer, r check.Report) error {
	var b strings.Builder
	b.WriteString("### minato explain\n\n")

	r.NotChecked = summarizeUnchecked(r.NotChecked, "")
	for _, line := range summaryAndUncheckedLines(r) {
		b.WriteString(codeSpan(line) + "\n\n")
	}

	entries := slices.Concat(r.AllErrors(), r.Findings, r.Notes)
	for i, f := range entries {
		item := formatMarkdownItem(f)
		if b.Len()+len(item) > maxMarkdownBytes {
			fmt.Fprintf(&b, "- and %d more, which the other output formats list\n", len(entries)-i)
			break
		}
		b.WriteString(item)
	}

	_, err := io.WriteString(w, b.String())
	return err
}

func formatMarkdownItem(f check.Entry) string {
	item := fmt.Sprintf("- **%s** %s\n", SeverityLabel(f.Severity), codeSpan(formatEntry(f)))
	if len(f.Roots) > 0 {
		item += "  - in " + codeSpan(plural.List(f.Roots, 3)) + "\n"
	}
	for _, advice := range f.Advice {
		item += "  - try " + codeSpan(advice) + "\n"
	}
	return item
}

// codeSpan returns text as inline code on one line. Its delimiter is longer than any run of backticks in text.
func codeSpan(text string) string {
	text = strings.Join(strings.Fields(layout.Escape(text)), " ")
	delimiter := "`"
	for strings.Contains(text, delimiter) {
		delimiter += "`"
	}
	if delimiter != "`" {
		text = " " + text + " "
	}
	return delimiter + text + delimiter
}
