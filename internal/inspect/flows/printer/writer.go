package printer

import (
	"encoding/json"
	"fmt"
	"io"

	"minato/internal/inspect/flows"
	"minato/internal/sys/controlsocket"
)

// EventMissed is the event type which reports that a node has lost events.
const EventMissed = "missed"

// Writer writes connections as a table, or as one object per line. It is not safe for concurrent use.
type Writer struct {
	w      io.Writer
	format string
	table  *flows.TableWriter // writes to w; nil if the output is JSON or YAML
}

// NewWriter returns a Writer for one of controlsocket's output formats.
func NewWriter(w io.Writer, output string, watch bool) *Writer {
	out := &Writer{w: w, format: output}
	if output == controlsocket.OutputText {
		out.table = flows.NewTableWriter(w, watch)
	}
	return out
}

// Begin starts a watch by printing the table header, if the format has one.
func (w *Writer) Begin() error {
	if w.table == nil {
		return nil
	}
	return w.table.Flush()
}

func (w *Writer) WriteFlow(f flows.Flow) error {
	if w.table != nil {
		return w.table.Print(f)
	}
	return w.writeObject(f)
}

// WriteMissed reports that events of a node were lost.
func (w *Writer) WriteMissed(node string) error {
	const text = "events were lost; this list is incomplete"
	if w.table != nil {
		_, err := fmt.Fprintf(w.w, "%s: %s\n", node, text)
		return err
	}
	return w.writeObject(map[string]string{"event": EventMissed, "node": node, "reason": text})
}

// End finishes a list. If the table has no rows, it prints emptyMessage instead, or nothing if that is "".
func (w *Writer) End(emptyMessage string) error {
	switch {
	case w.table == nil, w.table.IsEmpty() && emptyMessage == "":
		return nil
	case w.table.IsEmpty():
		_, err := fmt.Fprintln(w.w, emptyMessage)
		return err
	}
	return w.table.Flush()
}

// writeObject writes a value on one line. In YAML, the line is an item of a list.
func (w *Writer) writeObject(v any) error {
	if w.format == controlsocket.OutputYAML {
		if _, err := io.WriteString(w.w, "- "); err != nil {
			return err
		}
	}
	return json.NewEncoder(w.w).Encode(v)
}
