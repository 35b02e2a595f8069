package flows

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"strings"
)

// nColumns is the number of columns before the reason. The reason comes last and needs no width.
const nColumns = 7

type row struct {
	event  string
	cells  [nColumns]string
	reason string
}

// headed is the header row.
var headed = row{
	cells:  [nColumns]string{"NODE", "PROTO", "CLIENT", "SERVICE", "BACKEND", "STATE", "LEFT"},
	reason: "REASON",
}

// usual are column widths for a watch, whose rows are not known in advance. They fit IPv4 addresses and pods of
// Deployments with short names.
var usual = [nColumns]int{8, 5, 46, 36, 46, 11, 6}

// heldRows is the number of rows that Text collects to measure the columns of a list before it prints the first row. A
// list may have hundreds of thousands of rows.
const heldRows = 256

// TableWriter prints flows as a table. In a list, it holds back the first rows to find the widths of the columns. In a
// watch, it prints each row at once, and a wider cell widens its column from there on. Only one goroutine may use it.
type TableWriter struct {
	w      io.Writer
	watch  bool
	widths [nColumns]int
	held   []row
	begun  bool // the header has been printed
}

// NewTableWriter makes a Text that writes to w.
func NewTableWriter(w io.Writer, watch bool) *TableWriter {
	t := &TableWriter{w: w, watch: watch}
	t.widen(headed)
	if watch {
		t.widths = usual
	}
	return t
}

// Print prints the flow, or holds it back until Flush.
func (t *TableWriter) Print(f Flow) error {
	r := f.row()
	t.widen(r)
	if !t.begun {
		t.held = append(t.held, r)
		if len(t.held) < heldRows {
			return nil
		}
		return t.Flush()
	}
	return t.line(r)
}

// IsEmpty reports whether there were no flows at all.
func (t *TableWriter) IsEmpty() bool { return !t.begun && len(t.held) == 0 }

// Flush prints all rows that are held back, and the header before the first row. A watch calls Flush at its start.
func (t *TableWriter) Flush() error {
	if !t.begun {
		t.begun = true
		if err := t.line(headed); err != nil {
			return err
		}
	}
	for _, r := range t.held {
		if err := t.line(r); err != nil {
			return err
		}
	}
	t.held = nil
	return nil
}

func (t *TableWriter) widen(r row) {
	for i, c := range r.cells {
		t.widths[i] = max(t.widths[i], len(c))
	}
}

// line prints a row. LEFT is a number, so it is aligned to the right.
func (t *TableWriter) line(r row) error {
	var b strings.Builder
	if t.watch {
		fmt.Fprintf(&b, "%-4s", r.event)
	}
	for i, c := range r.cells {
		if i == nColumns-1 {
			fmt.Fprintf(&b, "%*s  ", t.widths[i], c)
		} else {
			fmt.Fprintf(&b, "%-*s  ", t.widths[i], c)
		}
	}
	_, err := io.WriteString(t.w, b.String()+r.reason+"\n")
	return err
}

func (f Flow) row() row {
	reason := f.Reason
	if f.Backend.IsValid() && f.SeenAs != f.Client.Addr() {
		reason += "; seen as " + f.SeenAs.String()
	}
	return row{f.Event, [nColumns]string{f.Node, f.Protocol, with(f.Client, f.ClientPod),
		strings.TrimSpace(f.Service + " " + with(f.Frontend, "")),
		with(f.Backend, f.BackendPod), cmp.Or(f.State, "-"), fmt.Sprintf("%ds", f.TTLSeconds)}, reason}
}

func with(a netip.AddrPort, pod string) string {
	switch {
	case !a.IsValid():
		return "-"
	case a.Port() == 0:
		return strings.TrimSpace(a.Addr().String() + " " + pod)
	}
	return strings.TrimSpace(a.String() + " " + pod)
}
