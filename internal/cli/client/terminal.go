package client

import (
	"fmt"
	"io"
	"os"

	"golang.org/x/term"
)

// Color is a terminal color or text style, as an SGR parameter of an ANSI escape sequence (ECMA-48 §8.3.117).
type Color string

const (
	Red    Color = "31"
	Green  Color = "32"
	Yellow Color = "33"
	Cyan   Color = "36"
	Bold   Color = "1"
	Dim    Color = "2"
)

// IsTerminal reports whether w is a terminal.
func IsTerminal(w any) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// terminalWidth returns the width of w, or 0 if it is not a terminal.
func terminalWidth(w io.Writer) int {
	if !IsTerminal(w) {
		return 0
	}
	width, _, _ := term.GetSize(int(w.(*os.File).Fd()))
	if width <= 0 { // a serial line has no size
		return 80
	}
	return width
}

// Colorizer returns a function that colors text for w. The function returns text unchanged if w is not a terminal, or
// if the user has disabled colors (https://no-color.org).
func Colorizer(w io.Writer) func(c Color, text string) string {
	if os.Getenv("NO_COLOR") != "" || os.Getenv("TERM") == "dumb" || !IsTerminal(w) {
		return func(_ Color, text string) string { return text }
	}
	return func(c Color, text string) string { return fmt.Sprintf("\x1b[%sm%s\x1b[0m", c, text) }
}
