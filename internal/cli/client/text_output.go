package client

import (
	"bytes"
	"io"
	"net/url"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"minato/internal/inspect/explain"
	"minato/internal/inspect/explain/check"
	"minato/internal/inspect/explain/printer"
	"minato/internal/sys/controlsocket"
	"minato/internal/text/layout"
)

// textOutput formats the text output of a command. A pipe gets the same text as a terminal, without colors and
// line wrapping.
type textOutput struct{ layout.Layout }

func (t *textOutput) addVerboseFlag(c *cobra.Command, usage string) {
	c.Flags().BoolVarP(&t.Verbose, "verbose", "v", false, usage)
}

// adaptToTerminal records the terminal's width if c writes text to a terminal, and wraps c's output in a colorWriter.
// That writer also escapes control characters, because the tables of -v do not.
func (t *textOutput) adaptToTerminal(c *cobra.Command, output string) {
	if output != controlsocket.OutputText {
		return
	}

	out := c.OutOrStdout()
	t.Width = terminalWidth(out)
	if t.Width > 0 {
		c.SetOut(newColorWriter(out, Colorizer(out)))
	}
}

// addToQuery adds the layout parameters to a request for an instance.
func (t *textOutput) addToQuery(q url.Values) {
	q.Set("width", strconv.Itoa(t.Width))
	q.Set("verbose", strconv.FormatBool(t.Verbose))
}

func (t *textOutput) writeResult(w io.Writer, r explain.Result) error {
	return printer.WriteResult(w, r, t.Layout)
}

func (t *textOutput) writeReport(w io.Writer, r check.Report) error {
	return printer.WriteReport(w, r, t.Layout)
}

// newColorWriter returns a writer that colors important labels and the STATE column of tables.
func newColorWriter(w io.Writer, colorize func(Color, string) string) io.Writer {
	return &colorWriter{out: w, colorize: colorize, stateColumn: -1}
}

// colorWriter colors text line by line. It holds back a line until its newline arrives.
type colorWriter struct {
	out         io.Writer
	colorize    func(Color, string) string
	partialLine []byte
	stateColumn int // byte offset of the STATE column, or -1 outside a table
}

func (w *colorWriter) Write(b []byte) (int, error) {
	w.partialLine = append(w.partialLine, b...)
	for {
		line, rest, complete := bytes.Cut(w.partialLine, []byte("\n"))
		if !complete {
			return len(b), nil
		}

		colored := w.colorLine(layout.Escape(string(line)))
		if _, err := io.WriteString(w.out, colored+"\n"); err != nil {
			return 0, err
		}
		w.partialLine = rest
	}
}

// colorLine colors the STATE column of a table row, or the label of any other line. It recognizes a table by its
// header.
func (w *colorWriter) colorLine(text string) string {
	switch {
	case strings.HasSuffix(text, "   STATE"): // a table's header; STATE is its last column
		w.stateColumn = strings.LastIndex(text, "STATE")
		return text
	case w.stateColumn < 0 || len(text) <= w.stateColumn: // outside a table, or a short line that ends the table
		w.stateColumn = -1
		return w.colorLabel(text)
	}

	state := text[w.stateColumn:]
	color := Red
	switch {
	case state == "ok", state == "up":
		color = Green
	case state == "behind", state == "frozen", strings.HasPrefix(state, "ok; "), strings.HasPrefix(state, "warning: "):
		color = Yellow
	}
	return text[:w.stateColumn] + w.colorize(color, state)
}

// labelColors holds the colors of the line labels that should stand out.
var labelColors = map[string]Color{
	"verdict":   Bold,
	"cause":     Red,
	"fix":       Green,
	"try":       Green,
	"healthy":   Green,
	"unhealthy": Red,
	"problem":   Red,
	"broken":    Red,
	"error":     Red,
	"warning":   Yellow,
}

// colorLabel colors the label at the start of a line if it is in labelColors.
func (w *colorWriter) colorLabel(text string) string {
	label, _, hasLabel := strings.Cut(text, "  ")
	color, ok := labelColors[label]
	if !hasLabel || !ok {
		return text
	}
	return w.colorize(color, label) + text[len(label):]
}
