package nethttp

import (
	"bytes"

	"minato/internal/proxy/message"
)

// framingScanner follows the requests of an HTTP/1 connection from one to the next and refuses those whose end is a matter of
// opinion. net/http repairs some of them before a handler can see them: it ignores Content-Length beside
// Transfer-Encoding, joins folded lines and merges equal lengths. nginx refuses them, and so does this.
type framingScanner struct {
	state            framingState
	line             []byte // the part of a line that has come
	remaining        int64  // bytes of the body or of the chunk
	isHTTP11         bool
	hasContentLength bool // Content-Length has come
	chunked          bool // Transfer-Encoding has come
}

type framingState uint8

const (
	stateBeforeRequest framingState = iota
	stateRequestLine
	stateHeaderLine
	stateBody
	stateChunkSize
	stateChunkData
	stateChunkEnd
	stateTrailerLine
)

// maxLineBytes bounds what is remembered of a line. net/http ends connections with longer ones.
const maxLineBytes = 64 << 10

// scan follows the next bytes. It returns how many of them may be read: it takes out empty lines before a request
// (RFC 9112, section 2.2), and stops before the end of a line that is refused.
func (f *framingScanner) scan(p []byte) (int, error) {
	for i := 0; i < len(p); {
		switch f.state {
		case stateBeforeRequest:
			rest := bytes.TrimLeft(p[i:], "\r\n")
			p = p[:i+copy(p[i:], rest)]
			if len(rest) > 0 {
				*f = framingScanner{state: stateRequestLine, line: f.line}
			}
		case stateBody, stateChunkData:
			n := min(f.remaining, int64(len(p)-i))
			i += int(n)
			f.remaining -= n
			if f.remaining > 0 {
				break
			}
			if f.state == stateBody {
				f.state = stateBeforeRequest
			} else {
				f.state = stateChunkEnd
			}
		default:
			n := bytes.IndexByte(p[i:], '\n')
			if n < 0 {
				f.line = append(f.line, p[i:]...)
				if len(f.line) > maxLineBytes {
					return i, message.ErrAmbiguousFraming
				}
				return len(p), nil
			}

			line := p[i : i+n]
			if len(f.line) > 0 {
				line = append(f.line, line...)
			}
			if !f.scanLine(line) {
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

// scanLine takes a line without its line feed, and reports whether it is good.
func (f *framingScanner) scanLine(line []byte) bool {
	text, crlf := bytes.CutSuffix(line, []byte("\r"))
	switch f.state {
	case stateRequestLine:
		f.state = stateHeaderLine
		f.isHTTP11 = bytes.HasSuffix(text, []byte(" HTTP/1.1"))
	case stateHeaderLine:
		if len(text) == 0 {
			f.startBody()
			return true
		}
		return f.scanHeaderLine(text)
	case stateChunkSize:
		size, _, _ := bytes.Cut(text, []byte(";"))
		n, ok := message.ParseNumber(string(bytes.TrimRight(size, " \t")), 16)
		f.remaining = n
		f.state = stateChunkData
		if n == 0 {
			f.state = stateTrailerLine
		}
		return ok && crlf && bytes.IndexByte(text, '\r') < 0
	case stateChunkEnd:
		f.state = stateChunkSize
		return crlf && len(text) == 0
	case stateTrailerLine:
		if len(text) == 0 {
			f.state = stateBeforeRequest
		}
		return crlf && !isFoldedLine(text)
	}
	return true
}

// startBody decides what follows the header.
func (f *framingScanner) startBody() {
	switch {
	case f.chunked:
		f.state = stateChunkSize
	case f.remaining > 0:
		f.state = stateBody
	default:
		f.state = stateBeforeRequest
	}
}

func (f *framingScanner) scanHeaderLine(line []byte) bool {
	if isFoldedLine(line) {
		return false
	}

	name, value, _ := bytes.Cut(line, []byte(":"))
	value = bytes.Trim(value, " ") // a tab is valid too, but nginx and others take it for a part of the value
	switch {
	case bytes.EqualFold(name, []byte("Content-Length")):
		n, ok := message.ParseNumber(string(value), 10)
		if !ok || f.hasContentLength || f.chunked {
			return false
		}
		f.hasContentLength = true
		f.remaining = n
	case bytes.EqualFold(name, []byte("Transfer-Encoding")):
		if f.hasContentLength || f.chunked || !f.isHTTP11 || !bytes.EqualFold(value, []byte("chunked")) {
			return false
		}
		f.chunked = true
	}
	return true
}

func isFoldedLine(line []byte) bool { return len(line) > 0 && (line[0] == ' ' || line[0] == '\t') }
