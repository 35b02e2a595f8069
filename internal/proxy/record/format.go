package record

import (
	"fmt"
	"strings"
	"sync"

	"minato/internal/model"
)

var lines = sync.Pool{New: func() any { return new([1024]byte) }}

// WriteFormat writes a line in the format of a class. value says whether a variable is set, which it may be although it
// is empty.
func (l AccessLogger) WriteFormat(log *model.AccessLog, value func(name string) (text string, set bool)) {
	buffer := lines.Get().(*[1024]byte)
	defer lines.Put(buffer)
	line := buffer[:0]
	for _, part := range log.Format {
		if part.Variable == "" {
			line = append(line, part.Literal...)
		} else if text, set := value(part.Variable); set {
			line = appendEscaped(line, text, log.Escape)
		} else if log.Escape == model.EscapeHex {
			line = append(line, '-')
		}
	}
	_, _ = l.Writer.Write(append(line, '\n')) // a full disk must not stop requests
}

// appendEscaped escapes as nginx does. Unlike there, a client cannot end the line even with EscapeNone.
func appendEscaped(b []byte, text string, how model.LogEscape) []byte {
	for i := range len(text) {
		switch c := text[i]; {
		case c >= ' ' && c < 0x7f && c != '"' && c != '\\', how == model.EscapeJSON && c >= 0x7f,
			how == model.EscapeNone && c != '\n' && c != '\r':
			b = append(b, c)
		case how != model.EscapeJSON:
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
