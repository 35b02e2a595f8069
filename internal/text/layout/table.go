package layout

import (
	"io"
	"slices"
	"strings"
)

const (
	columnGap      = 3  // spaces between two columns, as in kubectl's tables
	minDetailWidth = 30 // with less room than this, a detail goes below its row
	detailIndent   = "  "
)

// Table prints rows in aligned columns that fit a terminal. It cuts nothing off: a cell that is too wide continues on
// the next line.
type Table struct {
	Width  int      // columns of the terminal; 0 means no limit
	Header []string // the names of the columns
	// DetailHeader names an extra last column for sentences. It is left out if no row has a detail. If there is too
	// little room for it, each detail is printed below its row.
	DetailHeader string

	rows []tableRow
}

type tableRow struct {
	cells  []string
	detail string
}

// AddRowWithDetail adds a row with one cell for each column of the header. detail may be empty.
func (t *Table) AddRowWithDetail(detail string, cells ...string) {
	row := tableRow{detail: escapeCell(detail)}
	for _, cell := range cells {
		row.cells = append(row.cells, escapeCell(cell))
	}
	t.rows = append(t.rows, row)
}

// escapeCell is like Escape, but also escapes line feeds, with which a text could imitate a row.
func escapeCell(text string) string { return strings.ReplaceAll(Escape(text), "\n", `\n`) }

// Print writes the header and the rows.
func (t *Table) Print(w io.Writer) error {
	widths := t.columnWidths()
	detailWidth := t.detailWidth(widths)
	header := tableRow{cells: t.Header}
	if detailWidth > 0 {
		header.detail = t.DetailHeader
		widths = append(widths, detailWidth)
	}

	var b strings.Builder
	for _, row := range append([]tableRow{header}, t.rows...) {
		if detailWidth > 0 {
			writeCells(&b, append(slices.Clip(row.cells), row.detail), widths)
			continue
		}

		writeCells(&b, row.cells, widths)
		if row.detail != "" {
			for _, line := range splitCell(row.detail, t.Width-len(detailIndent)) {
				b.WriteString(detailIndent + line + "\n")
			}
		}
	}

	_, err := io.WriteString(w, b.String())
	return err
}

// columnWidths measures the columns, and then narrows the widest ones until the table fits. A column never gets
// narrower than its name.
func (t *Table) columnWidths() []int {
	widths := make([]int, len(t.Header))
	for i, name := range t.Header {
		widths[i] = Width(name)
		for _, row := range t.rows {
			widths[i] = max(widths[i], Width(row.cells[i]))
		}
	}

	for t.Width > 0 && totalWidth(widths) > t.Width {
		widest := -1
		for i, name := range t.Header {
			canShrink := widths[i] > Width(name)
			if canShrink && (widest < 0 || widths[i] > widths[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			break
		}
		widths[widest]--
	}
	return widths
}

// detailWidth returns the width of the detail column, or 0 if the table has no such column.
func (t *Table) detailWidth(widths []int) int {
	needed := 0
	for _, row := range t.rows {
		needed = max(needed, Width(row.detail))
	}
	if needed == 0 {
		return 0
	}

	needed = max(needed, Width(t.DetailHeader))
	room := t.Width - totalWidth(widths) - columnGap
	switch {
	case t.Width == 0 || needed <= room:
		return needed
	case room >= minDetailWidth:
		return room
	}
	return 0
}

func totalWidth(widths []int) int {
	total := columnGap * (len(widths) - 1)
	for _, w := range widths {
		total += w
	}
	return total
}

// writeCells writes one row, on as many lines as its longest cell needs.
func writeCells(b *strings.Builder, cells []string, widths []int) {
	columns := make([][]string, len(cells))
	height := 1
	for i, cell := range cells {
		columns[i] = splitCell(cell, widths[i])
		height = max(height, len(columns[i]))
	}

	for n := range height {
		line := ""
		for i, lines := range columns {
			text := ""
			if n < len(lines) {
				text = lines[n]
			}
			line += text + strings.Repeat(" ", max(0, widths[i]-Width(text))+columnGap)
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}
}

// splitCell breaks text into lines of at most limit columns.
func splitCell(text string, limit int) (lines []string) {
	for text != "" {
		end := lineEnd(text, limit)
		lines = append(lines, strings.TrimRight(text[:end], " "))
		text = strings.TrimLeft(text[end:], " ")
	}
	return lines
}

// lineEnd returns the length of the first line of text, which has at least one character. It prefers to break between
// words, then between a namespace and a name, and then between the parts of a name.
func lineEnd(text string, limit int) int {
	columns := 0
	for i, r := range text {
		columns += runeWidth(r)
		if columns <= limit || i == 0 {
			continue
		}
		if r == ' ' {
			return i
		}

		for _, separators := range []string{" ,", "/", "-.:"} {
			if last := strings.LastIndexAny(text[:i], separators); last > 0 {
				return last + 1
			}
		}
		return i
	}
	return len(text)
}
