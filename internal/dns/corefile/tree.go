package corefile

import (
	"net/netip"
	"strconv"

	"minato/internal/dns/directive"
	"minato/internal/text/caddytree"
)

// line is a line of a Corefile, with the lines of the block that it opens.
type line struct {
	words       []string // at least one
	block       []*line
	closesBlock bool // the } of the enclosing block is on this line

	file   string
	number int
}

// convertLines converts the lines of a tree.
func convertLines(from []*caddytree.Line) (out []*line) {
	for _, l := range from {
		out = append(out, &line{l.Words, convertLines(l.Block), l.ClosesBlock, l.File, l.LineNumber})
	}
	return out
}

// parseCost is the number of words in a line and its block. A range of addresses counts for all of its zones, and a long
// word, such as an expression, for several.
func (l *line) parseCost() (n int) {
	for _, w := range l.words {
		n += 1 + len(w)/16
		if p, err := netip.ParsePrefix(w); err == nil {
			n += 1 << (-p.Bits() & 7)
		}
	}
	for _, s := range l.block {
		n += s.parseCost()
	}
	return n
}

func (l *line) errorf(format string, v ...any) error {
	return caddytree.Position{File: l.file, LineNumber: l.number}.Errorf(format, v...)
}

// checkCompiles returns the error with which the server would refuse the settings of a line.
func (l *line) checkCompiles(p directive.Plugin) error {
	if _, err := p.Compile(); err != nil {
		return l.errorf("%v", err)
	}
	return nil
}

// parseNumberArg reads the one argument of a line, which may be from 0 to most.
func parseNumberArg(l *line, maxValue int) (int, error) {
	if len(l.words) != 2 {
		return 0, l.errorf("%s needs one number", l.words[0])
	}
	n, err := strconv.Atoi(l.words[1])
	if err != nil || n < 0 || n > maxValue {
		return 0, l.errorf("%s needs a number from 0 to %d, not %q", l.words[0], maxValue, l.words[1])
	}
	return n, nil
}
