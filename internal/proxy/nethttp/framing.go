package nethttp

import (
	"bytes"

	"minato/internal/proxy/message"
)

// framingScanner tracks the request boundaries on an HTTP/1 connection, and rejects requests with ambiguous framing, as
// nginx does.
//
// It is needed because net/http repairs some of these requests before a handler sees them. It ignores Content-Length
// next to Transfer-Encoding, joins folded lines, and merges equal lengths.
type framingScanner struct {
	state            framingState
	line             []byte // incomplete line from earlier reads
	remaining        int64  // bytes left in the body or chunk
	isHTTP11         bool
	hasContentLength bool
	chunked          bool // the request has a Transfer-Encoding header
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

// maxLineBytes limits how much of an incomplete line is buffered. net/http also closes connections with longer lines.
const maxLineBytes = 64 << 10

// scan processes the next bytes from the connection, and returns how many of them may be passed to net/http. It removes
// empty lines before a request from p (RFC 9112, section 2.2). If it rejects a line, the count omits that line's end.
func (f *framingScanner) scan(p []byte) (int, error) {
	for i := 0; i < len(p); {
		switch f.state {
		case stateBeforeRequest:
			// Remove empty lines from p. Any other byte starts a new request.
			rest := bytes.TrimLeft(p[i:], "\r\n")
			kept := copy(p[i:], rest)
			p = p[:i+kept]
			if len(rest) > 0 {
				*f = framingScanner{state: stateRequestLine, line: f.line}
			}
		case stateBody, stateChunkData:
			// Skip over the content without looking at it.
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
			// All other states read a line. Keep an incomplete line until a later read completes it.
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

			// Reuse the line buffer, unless it has grown large.
			f.line = f.line[:0]
			if cap(f.line) > 1<<10 {
				f.line = nil
			}
			i += n + 1
		}
	}
	return len(p), nil
}

// scanLine advances the state by one line, given without its LF, and reports whether the line is acceptable.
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
	case stateChunkSize: // a hexadecimal size and optional ";extensions"; size 0 marks the last chunk
		size, _, _ := bytes.Cut(text, []byte(";"))
		n, ok := message.ParseNumber(string(bytes.TrimRight(size, " \t")), 16)
		f.remaining = n
		f.state = stateChunkData
		if n == 0 {
			f.state = stateTrailerLine
		}
		return ok && crlf && bytes.IndexByte(text, '\r') < 0
	case stateChunkEnd: // only a CRLF may follow the chunk's data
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

// startBody chooses the state that follows the end of the header.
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

// scanHeaderLine records a Content-Length or Transfer-Encoding header. It returns false if the line is folded or makes
// the framing ambiguous.
func (f *framingScanner) scanHeaderLine(line []byte) bool {
	if isFoldedLine(line) {
		return false
	}

	name, value, _ := bytes.Cut(line, []byte(":"))
	value = bytes.Trim(value, " ") // tabs are valid too, but nginx and others treat them as part of the value
	switch {
	case bytes.EqualFold(name, []byte("Content-Length")):
		n, ok := message.ParseNumber(string(value), 10)
		if !ok || f.hasContentLength || f.chunked {
			return false
		}
		f.hasContentLength = true
		f.remaining = n
	case bytes.EqualFold(name, []byte("Transfer-Encoding")):
		hasFraming := f.hasContentLength || f.chunked
		if hasFraming || !f.isHTTP11 || !bytes.EqualFold(value, []byte("chunked")) {
			return false
		}
		f.chunked = true
	}
	return true
}

func isFoldedLine(line []byte) bool { return len(line) > 0 && (line[0] == ' ' || line[0] == '\t') }
