package flows

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"strings"
)

// numColumns is the number of columns before the reason. The reason comes last and needs no width.
const numColumns = 7

type row struct {
	event  string
	cells  [numColumns]string
	reason string
}

var headerRow = row{
	cells:  [numColumns]string{"NODE", "PROTO", "CLIENT", "SERVICE", "BACKEND", "STATE", "LEFT"},
	reason: "REASON",
}

// watchColumnWidths are the initial column widths when watching, where the rows cannot be measured in advance. They fit
// IPv4 addresses and short pod names.
var watchColumnWidths = [numColumns]int{8, 5, 46, 36, 46, 11, 6}

// maxBufferedRows is how many rows a TableWriter buffers to measure the columns before it starts printing. A list may
// have hundreds of thousands of rows.
const maxBufferedRows = 256

// TableWriter prints flows as a table. When listing, it buffers the first rows to measure the columns. When watching,
// it prints each row at once and widens the columns as needed. It is not safe for concurrent use.
type TableWriter struct {
	w             io.Writer
	isWatch       bool
	widths        [numColumns]int
	buffered      []row
	headerPrinted bool
}

// NewTableWriter returns a TableWriter that writes to w.
func NewTableWriter(w io.Writer, watch bool) *TableWriter {
	t := &TableWriter{w: w, isWatch: watch}
	t.widenColumns(headerRow)
	if watch {
		t.widths = watchColumnWidths
	}
	return t
}

// Print prints the flow, or holds it back until Flush.
func (t *TableWriter) Print(f Flow) error {
	r := f.tableRow()
	t.widenColumns(r)
	if !t.headerPrinted {
		t.buffered = append(t.buffered, r)
		if len(t.buffered) < maxBufferedRows {
			return nil
		}
		return t.Flush()
	}
	return t.writeRow(r)
}

// IsEmpty reports whether there were no flows at all.
func (t *TableWriter) IsEmpty() bool { return !t.headerPrinted && len(t.buffered) == 0 }

// Flush prints all rows that are held back, and the header before the first row. A watch calls Flush at its start.
func (t *TableWriter) Flush() error {
	if !t.headerPrinted {
		t.headerPrinted = true
		if err := t.writeRow(headerRow); err != nil {
			return err
		}
	}

	for _, r := range t.buffered {
		if err := t.writeRow(r); err != nil {
			return err
		}
	}
	t.buffered = nil
	return nil
}

func (t *TableWriter) widenColumns(r row) {
	for i, c := range r.cells {
		t.widths[i] = max(t.widths[i], len(c))
	}
}

// writeRow prints a row. The last column (LEFT) is a number, so it is aligned to the right.
func (t *TableWriter) writeRow(r row) error {
	var b strings.Builder
	if t.isWatch {
		fmt.Fprintf(&b, "%-4s", r.event)
	}
	for i, c := range r.cells {
		if i == numColumns-1 {
			fmt.Fprintf(&b, "%*s  ", t.widths[i], c)
		} else {
			fmt.Fprintf(&b, "%-*s  ", t.widths[i], c)
		}
	}
	_, err := io.WriteString(t.w, b.String()+r.reason+"\n")
	return err
}

func (f Flow) tableRow() row {
	reason := f.Reason
	if f.Backend.IsValid() && f.TranslatedClient != f.Client.Addr() {
		reason += "; seen as " + f.TranslatedClient.String()
	}

	return row{
		event: f.Event,
		cells: [numColumns]string{
			f.Node,
			f.Protocol,
			formatPeer(f.Client, f.ClientPod),
			strings.TrimSpace(f.Service + " " + formatPeer(f.Frontend, "")),
			formatPeer(f.Backend, f.BackendPod),
			cmp.Or(f.State, "-"),
			fmt.Sprintf("%ds", f.TTLSeconds),
		},
		reason: reason,
	}
}

// formatPeer returns an address followed by its pod's name. It omits port 0, and returns "-" for an invalid address.
func formatPeer(a netip.AddrPort, pod string) string {
	switch {
	case !a.IsValid():
		return "-"
	case a.Port() == 0:
		return strings.TrimSpace(a.Addr().String() + " " + pod)
	}
	return strings.TrimSpace(a.String() + " " + pod)
}
