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

func (s *textOutput) addVerboseFlag(c *cobra.Command, usage string) {
	c.Flags().BoolVarP(&s.Verbose, "verbose", "v", false, usage)
}

// attach measures the terminal of c, if text goes to one. It then replaces the output of c by a writer that colours the
// lines. That writer also escapes control characters, because an instance of an older release does not.
func (s *textOutput) attach(c *cobra.Command, output string) {
	if output != controlsocket.OutputText {
		return
	}
	out := c.OutOrStdout()
	s.Width = terminalWidth(out)
	if s.IsTerminal() {
		c.SetOut(newColorWriter(out, Colorizer(out)))
	}
}

// addToQuery adds the layout to a request for an instance. One of an older release ignores it, and answers as for a pipe.
func (s *textOutput) addToQuery(q url.Values) {
	q.Set("width", strconv.Itoa(s.Width))
	q.Set("verbose", strconv.FormatBool(s.Verbose))
}

func (s *textOutput) writeResult(w io.Writer, r explain.Result) error {
	return printer.WriteResult(w, r, s.Layout)
}
func (s *textOutput) writeReport(w io.Writer, r check.Report) error {
	return printer.WriteReport(w, r, s.Layout)
}

// newColorWriter returns a writer that colours the important labels, and the column STATE of tables.
func newColorWriter(w io.Writer, paint func(Color, string) string) io.Writer {
	return &colorWriter{w: w, colorize: paint, stateColumn: -1}
}

type colorWriter struct {
	w           io.Writer
	colorize    func(Color, string) string
	partialLine []byte // an incomplete line
	stateColumn int    // position of the column STATE; -1 outside a table
}

func (p *colorWriter) Write(b []byte) (int, error) {
	p.partialLine = append(p.partialLine, b...)
	for {
		line, rest, complete := bytes.Cut(p.partialLine, []byte("\n"))
		if !complete {
			return len(b), nil
		}
		if _, err := io.WriteString(p.w, p.colorLine(layout.Escape(string(line)))+"\n"); err != nil {
			return 0, err
		}
		p.partialLine = rest
	}
}

func (p *colorWriter) colorLine(text string) string {
	switch {
	case strings.HasSuffix(text, "   STATE"):
		p.stateColumn = strings.LastIndex(text, "STATE")
		return text
	case p.stateColumn < 0 || len(text) <= p.stateColumn:
		p.stateColumn = -1
		return p.colorLabel(text)
	}

	state := text[p.stateColumn:]
	c := Red
	switch {
	case state == "ok", state == "up":
		c = Green
	case state == "behind", state == "frozen", strings.HasPrefix(state, "ok; "), strings.HasPrefix(state, "warning: "):
		c = Yellow
	}
	return text[:p.stateColumn] + p.colorize(c, state)
}

// colorLabel colours the label of a line, if it is one that a reader looks for.
func (p *colorWriter) colorLabel(text string) string {
	label, _, labelled := strings.Cut(text, "  ")
	c, ok := map[string]Color{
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
	return p.colorize(c, label) + text[len(label):]
}
