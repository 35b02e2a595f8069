package nethttp

import (
	"bytes"

	"minato/internal/proxy/message"
)

// framing follows the requests of an HTTP/1 connection from one to the next and refuses those whose end is a matter of
// opinion. net/http repairs some of them before a handler can see them: it ignores Content-Length beside
// Transfer-Encoding, joins folded lines and merges equal lengths. nginx refuses them, and so does this.
type framing struct {
	state   framingState
	line    []byte // the part of a line that has come
	left    int64  // bytes of the body or of the chunk
	http11  bool
	length  bool // Content-Length has come
	chunked bool // Transfer-Encoding has come
}

type framingState uint8

const (
	beforeRequest framingState = iota
	requestLine
	headerLine
	inBody
	chunkSize
	inChunk
	chunkEnd
	trailerLine
)

// maxLine bounds what is remembered of a line. net/http ends connections with longer ones.
const maxLine = 64 << 10

// scan follows the next bytes. It returns how many of them may be read: it takes out empty lines before a request
// (RFC 9112, section 2.2), and stops before the end of a line that is refused.
func (f *framing) scan(p []byte) (int, error) {
	for i := 0; i < len(p); {
		switch f.state {
		case beforeRequest:
			rest := bytes.TrimLeft(p[i:], "\r\n")
			p = p[:i+copy(p[i:], rest)]
			if len(rest) > 0 {
				*f = framing{state: requestLine, line: f.line}
			}
		case inBody, inChunk:
			n := min(f.left, int64(len(p)-i))
			i += int(n)
			f.left -= n
			if f.left > 0 {
				break
			}
			if f.state == inBody {
				f.state = beforeRequest
			} else {
				f.state = chunkEnd
			}
		default:
			n := bytes.IndexByte(p[i:], '\n')
			if n < 0 {
				f.line = append(f.line, p[i:]...)
				if len(f.line) > maxLine {
					return i, message.ErrAmbiguousFraming
				}
				return len(p), nil
			}

			line := p[i : i+n]
			if len(f.line) > 0 {
				line = append(f.line, line...)
			}
			if !f.endLine(line) {
				return i, message.ErrAmbiguousFraming
			}

			f.line = f.line[:0]
			if cap(f.line) > 1<<10 {
				f.line = nil
			}
			i += n + 1
		}
	}
	return len(p), nil
}

// endLine takes a line without its line feed, and reports whether it is good.
func (f *framing) endLine(line []byte) bool {
	text, crlf := bytes.CutSuffix(line, []byte("\r"))
	switch f.state {
	case requestLine:
		f.state = headerLine
		f.http11 = bytes.HasSuffix(text, []byte(" HTTP/1.1"))
	case headerLine:
		if len(text) == 0 {
			f.endHead()
			return true
		}
		return f.header(text)
	case chunkSize:
		size, _, _ := bytes.Cut(text, []byte(";"))
		n, ok := message.ParseNumber(string(bytes.TrimRight(size, " \t")), 16)
		f.left = n
		f.state = inChunk
		if n == 0 {
			f.state = trailerLine
		}
		return ok && crlf && bytes.IndexByte(text, '\r') < 0
	case chunkEnd:
		f.state = chunkSize
		return crlf && len(text) == 0
	case trailerLine:
		if len(text) == 0 {
			f.state = beforeRequest
		}
		return crlf && !folded(text)
	}
	return true
}

// endHead decides what follows the header.
func (f *framing) endHead() {
	switch {
	case f.chunked:
		f.state = chunkSize
	case f.left > 0:
		f.state = inBody
	default:
		f.state = beforeRequest
	}
}

func (f *framing) header(line []byte) bool {
	if folded(line) {
		return false
	}

	name, value, _ := bytes.Cut(line, []byte(":"))
	value = bytes.Trim(value, " ") // a tab is valid too, but nginx and others take it for a part of the value
	switch {
	case bytes.EqualFold(name, []byte("Content-Length")):
		n, ok := message.ParseNumber(string(value), 10)
		if !ok || f.length || f.chunked {
			return false
		}
		f.length = true
		f.left = n
	case bytes.EqualFold(name, []byte("Transfer-Encoding")):
		if f.length || f.chunked || !f.http11 || !bytes.EqualFold(value, []byte("chunked")) {
			return false
		}
		f.chunked = true
	}
	return true
}

func folded(line []byte) bool { return len(line) > 0 && (line[0] == ' ' || line[0] == '\t') }
