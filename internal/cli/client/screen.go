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

// screen is the place where the text of explain or status goes: a terminal, or a pipe.
type screen struct{ layout.Layout }

func (s *screen) addFlag(c *cobra.Command, usage string) {
	c.Flags().BoolVarP(&s.Verbose, "verbose", "v", false, usage)
}

// open measures the terminal of c, if text goes to one. It then replaces the output of c by a writer that colours the
// lines. That writer also escapes control characters, because an instance of an older release does not.
func (s *screen) open(c *cobra.Command, output string) {
	if output != controlsocket.OutputText {
		return
	}
	out := c.OutOrStdout()
	s.Width = columns(out)
	if s.IsTerminal() {
		c.SetOut(paintLines(out, Colorizer(out)))
	}
}

// addTo adds the layout to a request for an instance. One of an older release ignores it, and answers as for a pipe.
func (s *screen) addTo(q url.Values) {
	q.Set("width", strconv.Itoa(s.Width))
	q.Set("verbose", strconv.FormatBool(s.Verbose))
}

func (s *screen) result(w io.Writer, r explain.Result) error {
	return printer.WriteResult(w, r, s.Layout)
}
func (s *screen) report(w io.Writer, r check.Report) error {
	return printer.WriteReport(w, r, s.Layout)
}

// paintLines returns a writer that colours the important labels, and the column STATE of tables.
func paintLines(w io.Writer, paint func(Color, string) string) io.Writer {
	return &linePainter{w: w, paint: paint, column: -1}
}

type linePainter struct {
	w      io.Writer
	paint  func(Color, string) string
	rest   []byte // an incomplete line
	column int    // position of the column STATE; -1 outside a table
}

func (p *linePainter) Write(b []byte) (int, error) {
	p.rest = append(p.rest, b...)
	for {
		line, rest, ended := bytes.Cut(p.rest, []byte("\n"))
		if !ended {
			return len(b), nil
		}
		if _, err := io.WriteString(p.w, p.line(layout.Escape(string(line)))+"\n"); err != nil {
			return 0, err
		}
		p.rest = rest
	}
}

func (p *linePainter) line(text string) string {
	switch {
	case strings.HasSuffix(text, "   STATE"):
		p.column = strings.LastIndex(text, "STATE")
		return text
	case p.column < 0 || len(text) <= p.column:
		p.column = -1
		return p.label(text)
	}

	state := text[p.column:]
	c := Red
	switch {
	case state == "ok", state == "up":
		c = Green
	case state == "behind", state == "frozen", strings.HasPrefix(state, "ok; "), strings.HasPrefix(state, "warning: "):
		c = Yellow
	}
	return text[:p.column] + p.paint(c, state)
}

// label colours the label of a line, if it is one that a reader looks for.
func (p *linePainter) label(text string) string {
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
	return p.paint(c, label) + text[len(label):]
}
