// Package http1 is minato's own engine for HTTP/1.1, as server and as client. One goroutine reads a request, writes it
// to the backend, and passes the response on. A plain request needs no allocation.
//
// It never forwards framing: it reads each message into fields and content, and writes a new one. Requests are read
// at least as strictly as by nginx. Responses may have the habits of small devices, unless their framing is in doubt.
//
// The files, in reading order:
//
//	server.go    the connections of clients, from one request to the next
//	request.go   reads a request; head.go and body.go have what it shares with responses
//	respond.go   writes the response
//	disconnect.go     notices that a client has gone away
//	client.go    sends a request to a backend, over a connection from idle.go; upload.go sends its body
//	response.go  reads the response
package http1

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"strconv"
	"strings"
	"sync"

	"minato/internal/proxy/message"
)

var (
	errHeaderTooLarge = errors.New("the header is too large")
	errMalformed      = errors.New("the message is malformed")
)

// headBuffer has the lines of one message. The strings of the message point into it.
type headBuffer struct {
	text      []byte
	remaining int // bytes that may still be read
}

// reset forgets the message. It erases the text, so that a string that was kept by mistake shows no secret of it.
func (h *headBuffer) reset(limit int) {
	clear(h.text)
	h.text = h.text[:0]
	h.remaining = limit
	if cap(h.text) > 16<<10 {
		h.text = nil
	}
}

// readLine reads a line, and returns it without its end. crlf is false if that was a line feed alone.
func (h *headBuffer) readLine(r *bufio.Reader) (line string, crlf bool, err error) {
	start := len(h.text)
	for err = bufio.ErrBufferFull; err == bufio.ErrBufferFull; {
		var part []byte
		part, err = r.ReadSlice('\n')
		h.remaining -= len(part)
		if h.remaining < 0 {
			return "", false, errHeaderTooLarge
		}
		h.text = append(h.text, part...)
	}

	if err != nil {
		return "", false, noEOF(err)
	}

	line, crlf = strings.CutSuffix(message.UnsafeString(h.text[start:len(h.text)-1]), "\r")
	return line, crlf, nil
}

// readUnfoldedLine reads a line of a header together with the indented lines that continue it. Each fold becomes one space
// (RFC 9112, section 5.2).
func (h *headBuffer) readUnfoldedLine(r *bufio.Reader) (string, error) {
	start := len(h.text)
	line, _, err := h.readLine(r)
	if err != nil || strings.IndexByte(line, ':') < 0 { // only a value can be continued
		return line, err
	}

	for {
		if folded, err := h.skipIndent(r); err != nil || !folded {
			return line, err
		}
		if name, _, _ := strings.Cut(line, ":"); message.IsFramingHeader(name) { // readers disagree about such a value
			return "", errMalformed
		}
		h.text = append(h.text[:start+len(strings.TrimRight(line, " \t"))], ' ')
		continuationStart := len(h.text)
		if line, _, err = h.readLine(r); err != nil {
			return "", err
		}
		line = message.UnsafeString(h.text[start : continuationStart+len(line)])
	}
}

// skipIndent drops the spaces and tabs at the start of a line, and reports whether there were any.
func (h *headBuffer) skipIndent(r *bufio.Reader) (indented bool, err error) {
	for ; h.remaining > 0; h.remaining-- {
		next, err := r.Peek(1)
		if err != nil || (next[0] != ' ' && next[0] != '\t') {
			return indented, noEOF(err)
		}
		_, _ = r.Discard(1) // it is there
		indented = true
	}
	return indented, errHeaderTooLarge
}

// noEOF returns the error for a message that has not ended.
func noEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// parseField divides a line into its name and its value. The value keeps tabs at its ends, because they make a length
// ambiguous.
func parseField(line string) (f message.Field, ok bool) {
	colon := strings.IndexByte(line, ':')
	if colon < 0 {
		return f, false
	}
	f = message.Field{Name: line[:colon], Value: strings.TrimPrefix(line[colon+1:], " ")}
	if n := len(f.Value); n > 0 && (f.Value[0] == ' ' || f.Value[n-1] == ' ') { // rare, and Trim takes long
		f.Value = strings.Trim(f.Value, " ")
	}
	return f, isToken(f.Name) && isFieldValue(f.Value)
}

func trimWhitespace(value string) string {
	if n := len(value); n == 0 || (value[0] > ' ' && value[n-1] > ' ') {
		return value
	}
	return strings.Trim(value, " \t")
}

var tokenBytes = func() (is [256]bool) {
	for _, c := range "!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ" {
		is[c] = true
	}
	return is
}()

func isToken(s string) bool {
	rest := s
	for len(rest) >= 4 && tokenBytes[rest[0]] && tokenBytes[rest[1]] && tokenBytes[rest[2]] && tokenBytes[rest[3]] {
		rest = rest[4:] // four bytes at a time, because each name is checked when it is read and when it is written
	}
	for i := range len(rest) {
		if !tokenBytes[rest[i]] {
			return false
		}
	}
	return s != ""
}

// isFieldValue reports whether a value is free of control characters other than the tab.
func isFieldValue(s string) bool {
	noControlBytes := func(eight string) bool { // no byte is below a space, or DEL
		const ones, highs = 0x0101010101010101, 0x8080808080808080
		word := binary.LittleEndian.Uint64([]byte(eight))
		return ((word-' '*ones)|((word^(0x7f*ones))-ones))&^word&highs == 0
	}
	if len(s) >= 8 && noControlBytes(s[len(s)-8:]) { // the last eight bytes may overlap the others
		for len(s) > 8 && noControlBytes(s[:8]) {
			s = s[8:]
		}
		if len(s) <= 8 {
			return true
		}
	}

	for i := range len(s) {
		if c := s[i]; (c < ' ' && c != '\t') || c == 0x7f {
			return false
		}
	}
	return true
}

// isVisibleText reports whether a part of the request line is free of spaces and control characters.
func isVisibleText(s string) bool {
	for i := range len(s) {
		if s[i] <= ' ' || s[i] == 0x7f {
			return false
		}
	}
	return true
}

// isKeepAlive reports whether the sender of a message keeps its connection open afterwards.
func isKeepAlive(protocol string, h message.Header) bool {
	return !h.HasToken("Connection", "close") && (protocol != http10 || h.HasToken("Connection", "keep-alive"))
}

// declaresFramingTrailer reports whether a header promises a trailer with a field that is needed before the content
// (RFC 9110, section 6.5.1). net/http refuses such a message if it has chunks.
func declaresFramingTrailer(h message.Header) bool {
	return h.HasToken("Trailer", "Content-Length") || h.HasToken("Trailer", "Transfer-Encoding") ||
		h.HasToken("Trailer", "Trailer")
}

const (
	http10 = "HTTP/1.0"
	http11 = "HTTP/1.1"
)

func appendField(b []byte, name, value string) []byte {
	b = append(b, name...)
	b = append(b, ": "...)
	b = append(b, value...)
	return append(b, "\r\n"...)
}

func appendContentLength(b []byte, length int64) []byte {
	b = append(b, "Content-Length: "...)
	return append(strconv.AppendInt(b, length, 10), "\r\n"...)
}

// blockSize is how much of a body is read and written at once. Most heads and small bodies need only a small block.
const (
	blockSize      = 64 << 10
	smallBlockSize = 4 << 10
)

var blockPool = sync.Pool{New: func() any { return new([blockSize]byte) }}
