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

// textOutput is the place where the text of explain or status goes: a terminal, or a pipe.
type textOutput struct{ layout.Layout }

func (t *textOutput) addVerboseFlag(c *cobra.Command, usage string) {
	c.Flags().BoolVarP(&t.Verbose, "verbose", "v", false, usage)
}

// adaptToTerminal measures the terminal of c, if text goes to one. It then replaces the output of c by a writer that colours the
// lines. That writer also escapes control characters, because an instance of an older release does not.
func (t *textOutput) adaptToTerminal(c *cobra.Command, output string) {
	if output != controlsocket.OutputText {
		return
	}
	out := c.OutOrStdout()
	t.Width = terminalWidth(out)
	if t.IsTerminal() {
		c.SetOut(newColorWriter(out, Colorizer(out)))
	}
}

// addToQuery adds the layout to a request for an instance. One of an older release ignores it, and answers as for a pipe.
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

// newColorWriter returns a writer that colours the important labels, and the column STATE of tables.
func newColorWriter(w io.Writer, colorize func(Color, string) string) io.Writer {
	return &colorWriter{out: w, colorize: colorize, stateColumn: -1}
}

type colorWriter struct {
	out         io.Writer
	colorize    func(Color, string) string
	partialLine []byte // an incomplete line
	stateColumn int    // position of the column STATE; -1 outside a table
}

func (w *colorWriter) Write(b []byte) (int, error) {
	w.partialLine = append(w.partialLine, b...)
	for {
		line, rest, complete := bytes.Cut(w.partialLine, []byte("\n"))
		if !complete {
			return len(b), nil
		}
		if _, err := io.WriteString(w.out, w.colorLine(layout.Escape(string(line)))+"\n"); err != nil {
			return 0, err
		}
		w.partialLine = rest
	}
}

func (w *colorWriter) colorLine(text string) string {
	switch {
	case strings.HasSuffix(text, "   STATE"):
		w.stateColumn = strings.LastIndex(text, "STATE")
		return text
	case w.stateColumn < 0 || len(text) <= w.stateColumn:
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

// colorLabel colours the label of a line, if it is one that a reader looks for.
func (w *colorWriter) colorLabel(text string) string {
	label, _, labelled := strings.Cut(text, "  ")
	color, ok := map[string]Color{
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
		"doubtful":  Yellow,
	}[label]
	if !labelled || !ok {
		return text
	}
	return w.colorize(color, label) + text[len(label):]
}
