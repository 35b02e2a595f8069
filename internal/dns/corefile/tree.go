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

// convertLines recursively converts caddytree lines to this package's line type.
func convertLines(from []*caddytree.Line) (out []*line) {
	for _, l := range from {
		out = append(out, &line{
			words:       l.Words,
			block:       convertLines(l.Block),
			closesBlock: l.ClosesBlock,
			file:        l.File,
			number:      l.LineNumber,
		})
	}
	return out
}

// parseCost estimates the work of parsing a line and its block, in words. A CIDR counts once for each reverse zone that
// it expands to. A long word, such as a regular expression, counts as several.
func (l *line) parseCost() (n int) {
	for _, w := range l.words {
		n += 1 + len(w)/16
		if p, err := netip.ParsePrefix(w); err == nil {
			n += 1 << (-p.Bits() & 7) // number of reverse zones, such as 16 for a /12 and 1 for a /16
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

// checkCompiles returns an error with the line number of l if p does not compile. Otherwise the server would reject p
// later, without a line number.
func (l *line) checkCompiles(p directive.Plugin) error {
	if _, err := p.Compile(); err != nil {
		return l.errorf("%v", err)
	}
	return nil
}

// parseNumberArg parses the single argument of a line as a number from 0 to maxValue.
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
