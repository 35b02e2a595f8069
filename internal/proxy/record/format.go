package record

import (
	"fmt"
	"strings"
	"sync"

	"minato/internal/model"
)

var lineBufferPool = sync.Pool{New: func() any { return new([1024]byte) }}

// WriteFormat writes an access log line in a class's custom log format. lookup returns a variable's value and whether
// it is set; a set variable may still be empty.
func (l AccessLogger) WriteFormat(log *model.AccessLog, lookup func(name string) (text string, set bool)) {
	buffer := lineBufferPool.Get().(*[1024]byte)
	defer lineBufferPool.Put(buffer)

	line := buffer[:0]
	for _, part := range log.Format {
		if part.Variable == "" {
			line = append(line, part.Literal...)
			continue
		}
		// As in nginx, an unset variable is logged as "-" with the default escaping, and as nothing otherwise.
		if text, set := lookup(part.Variable); set {
			line = appendEscaped(line, text, log.Escape)
		} else if log.Escape == model.EscapeHex {
			line = append(line, '-')
		}
	}
	_, _ = l.Writer.Write(append(line, '\n')) // a full disk must not stop requests
}

// appendEscaped appends text to b, escaped as in nginx logs. Unlike nginx, it escapes line breaks even with EscapeNone,
// so that a client cannot forge a log line.
func appendEscaped(b []byte, text string, mode model.LogEscape) []byte {
	for i := range len(text) {
		c := text[i]
		switch {
		case !needsEscape(c, mode):
			b = append(b, c)
		case mode != model.EscapeJSON:
			b = fmt.Appendf(b, `\x%02X`, c)
		default:
			// JSON has short escapes for these characters. The second string lists their letters in the same order.
			if n := strings.IndexByte("\"\\\n\r\t\b\f", c); n >= 0 {
				b = append(b, '\\', `"\nrtbf`[n])
			} else {
				b = fmt.Appendf(b, `\u%04X`, c)
			}
		}
	}
	return b
}

func needsEscape(c byte, mode model.LogEscape) bool {
	switch mode {
	case model.EscapeNone:
		return c == '\n' || c == '\r'
	case model.EscapeJSON:
		return c < ' ' || c == '"' || c == '\\'
	}
	return c < ' ' || c >= 0x7f || c == '"' || c == '\\'
}
