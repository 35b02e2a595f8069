package printer

import (
	"encoding/json"
	"fmt"
	"io"

	"minato/internal/inspect/flows"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/layout"
)

// EventMissed is the event type which reports that a node has lost events.
const EventMissed = "missed"

// Terminal says how to print a list of connections. Its Width is 0 for a pipe.
type Terminal struct {
	layout.Layout
	Namespace string // if set, a text has only the traffic from or to this namespace
	L7        bool   // add HTTP requests and failed names, which a summary always has; Namespace limits them too
}

// TerminalOf returns the Terminal of a request.
func TerminalOf(q controlsocket.Query) Terminal {
	t := Terminal{Layout: layout.Layout{Width: q.TerminalWidth, Verbose: q.Verbose}, L7: q.L7}
	// With a selector, the namespace only completes the name of the Service.
	if q.Selector == "" {
		t.Namespace = q.Namespace
	}
	return t
}

// Writer writes connections as a summary, as a table, or as one object per line. It is not safe for concurrent use.
type Writer struct {
	w        io.Writer
	format   string
	terminal Terminal
	watch    bool
	table    *flows.TableWriter // writes to w; nil if the output is JSON or YAML
	summary  *flows.Summary     // if set, it collects the flows instead of table

	// WriteReports sets these if the output is text.
	l7Counts  []flows.L7Count
	unwatched []string
}

// NewWriter returns a Writer for one of controlsocket's output formats. As text, it summarizes a list unless the user
// has asked for single connections.
func NewWriter(w io.Writer, output string, watch bool, terminal Terminal) *Writer {
	out := &Writer{w: w, format: output, terminal: terminal, watch: watch}
	if output != controlsocket.OutputText {
		return out
	}

	out.table = flows.NewTableWriter(w, watch)
	if !terminal.Verbose && !watch {
		out.summary = new(flows.Summary)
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

// WriteFlow writes a connection, or counts it for the summary.
func (w *Writer) WriteFlow(f flows.Flow) error {
	if w.table == nil {
		return w.writeObject(f)
	}

	observation := f.Observation()
	if w.watch {
		// A watch does not know the pods that start later, so only the Service decides whether the namespace is involved.
		observation.Client = ""
	}
	if !observation.InvolvesNamespace(w.terminal.Namespace) {
		return nil
	}
	if w.summary != nil {
		w.summary.Add(observation)
		return nil
	}
	return w.table.Print(f)
}

// WriteMissed reports that events of a node were lost.
func (w *Writer) WriteMissed(node string) error {
	const text = "events were lost; this list is incomplete"
	if w.table != nil {
		_, err := fmt.Fprintln(w.w, layout.Wrap(node+": ", text, w.terminal.Width))
		return err
	}
	return w.writeObject(map[string]string{"event": EventMissed, "node": node, "reason": text})
}

// End finishes a list. If the table has no rows, it prints emptyMessage instead, or nothing if that is "".
func (w *Writer) End(emptyMessage string) error {
	if emptyMessage != "" && w.terminal.Namespace != "" {
		emptyMessage = "no connection from or to namespace " + w.terminal.Namespace + " is open or remembered"
	}

	var err error
	switch {
	case w.summary != nil:
		err = w.endSummary(emptyMessage)
	case w.table != nil:
		err = w.endTable(emptyMessage)
	}
	if err != nil {
		return err
	}
	return w.printUnwatched()
}

func (w *Writer) endTable(emptyMessage string) (err error) {
	if !w.table.IsEmpty() {
		err = w.table.Flush()
	} else if emptyMessage != "" {
		_, err = fmt.Fprintln(w.w, emptyMessage)
	}
	if err != nil || !w.terminal.L7 {
		return err
	}
	return w.printL7Table()
}

// summaryFooter names the failure that a summary cannot show, so that a table full of "ok" does not mislead.
const summaryFooter = "-v lists single connections. Refused connections are not listed; " +
	"look for their cause with `minato explain --all -A`."

func (w *Writer) endSummary(emptyMessage string) error {
	w.addL7Counts(w.summary)
	if w.summary.IsEmpty() {
		if emptyMessage == "" {
			return nil
		}
		_, err := fmt.Fprintln(w.w, layout.Wrap("", emptyMessage, w.terminal.Width))
		return err
	}

	if err := w.summary.Print(w.w, w.terminal.Width); err != nil {
		return err
	}
	_, err := fmt.Fprintln(w.w, "\n"+layout.Wrap("", summaryFooter, w.terminal.Width))
	return err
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
