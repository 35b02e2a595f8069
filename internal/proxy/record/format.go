package record

import (
	"fmt"
	"strings"
	"sync"

	"minato/internal/model"
)

var lineBufferPool = sync.Pool{New: func() any { return new([1024]byte) }}

// WriteFormat writes a line in the format of a class. value says whether a variable is set, which it may be although it
// is empty.
func (l AccessLogger) WriteFormat(log *model.AccessLog, lookup func(name string) (text string, set bool)) {
	buffer := lineBufferPool.Get().(*[1024]byte)
	defer lineBufferPool.Put(buffer)
	line := buffer[:0]
	for _, part := range log.Format {
		if part.Variable == "" {
			line = append(line, part.Literal...)
		} else if text, set := lookup(part.Variable); set {
			line = appendEscaped(line, text, log.Escape)
		} else if log.Escape == model.EscapeHex {
			line = append(line, '-')
		}
	}
	_, _ = l.Writer.Write(append(line, '\n')) // a full disk must not stop requests
}

// appendEscaped escapes as nginx does. Unlike there, a client cannot end the line even with EscapeNone.
func appendEscaped(b []byte, text string, mode model.LogEscape) []byte {
	for i := range len(text) {
		switch c := text[i]; {
		case c >= ' ' && c < 0x7f && c != '"' && c != '\\', mode == model.EscapeJSON && c >= 0x7f,
			mode == model.EscapeNone && c != '\n' && c != '\r':
			b = append(b, c)
		case mode != model.EscapeJSON:
			b = fmt.Appendf(b, `\x%02X`, c)
		default:
			if n := strings.IndexByte("\"\\\n\r\t\b\f", c); n >= 0 {
				b = append(b, '\\', `"\nrtbf`[n])
			} else {
				b = fmt.Appendf(b, `\u%04X`, c)
			}
		}
	}
	return b
}
