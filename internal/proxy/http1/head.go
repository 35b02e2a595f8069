// Package http1 is minato's own HTTP/1.1 server and client. One goroutine reads a request, writes it to the backend,
// and forwards the response. A plain request needs no allocation.
//
// Framing is never forwarded: each message is parsed into header fields and a body, and encoded again. Requests are
// parsed at least as strictly as in nginx. Responses may have the quirks of embedded devices, unless these make the
// framing ambiguous.
//
// The files, in reading order:
//
//	server.go      serves client connections, one request after another
//	request.go     reads a request; head.go and body.go hold the parsing shared with responses
//	respond.go     writes the response
//	disconnect.go  detects that a client has disconnected
//	client.go      sends a request to a backend, over a connection from idle.go; upload.go sends its body
//	response.go    reads the backend's response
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

// headBuffer stores the start line and header lines of one message. The parsed strings point into this buffer.
type headBuffer struct {
	text      []byte
	remaining int // bytes that may still be read
}

// reset empties the buffer and sets the size limit for the next message. It zeroes the old text, so that a string
// retained by mistake cannot leak a secret.
func (h *headBuffer) reset(limit int) {
	clear(h.text)
	h.text = h.text[:0]
	h.remaining = limit
	if cap(h.text) > 16<<10 {
		h.text = nil
	}
}

// readLine reads one line and returns it without the line ending. crlf is false if the line ended with a bare LF.
func (h *headBuffer) readLine(r *bufio.Reader) (line string, crlf bool, err error) {
	start := len(h.text)
	// A line that is longer than the reader's buffer arrives in parts. ErrBufferFull means that more follows.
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
		return "", false, eofAsUnexpected(err)
	}

	line, crlf = strings.CutSuffix(message.UnsafeString(h.text[start:len(h.text)-1]), "\r")
	return line, crlf, nil
}

// readUnfoldedLine reads a header line together with the indented lines that continue it. Each fold becomes one space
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
		name, _, _ := strings.Cut(line, ":")
		if message.IsFramingHeader(name) { // another parser might not unfold it, and so get another length
			return "", errMalformed
		}

		// Join the lines inside h.text: replace the line ending by a space, and read the continuation right after it.
		trimmed := strings.TrimRight(line, " \t")
		h.text = append(h.text[:start+len(trimmed)], ' ')
		continuationStart := len(h.text)
		line, _, err = h.readLine(r)
		if err != nil {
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
			return indented, eofAsUnexpected(err)
		}
		_, _ = r.Discard(1) // cannot fail after Peek
		indented = true
	}
	return indented, errHeaderTooLarge
}

// eofAsUnexpected converts io.EOF to io.ErrUnexpectedEOF, for reads in the middle of a message.
func eofAsUnexpected(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// parseField splits a header line into name and value. It trims spaces but not tabs, so that a Content-Length
// surrounded by tabs can be rejected as ambiguous.
func parseField(line string) (f message.Field, ok bool) {
	colon := strings.IndexByte(line, ':')
	if colon < 0 {
		return f, false
	}

	f = message.Field{Name: line[:colon], Value: strings.TrimPrefix(line[colon+1:], " ")}
	if n := len(f.Value); n > 0 && (f.Value[0] == ' ' || f.Value[n-1] == ' ') { // Trim is slow and rarely needed
		f.Value = strings.Trim(f.Value, " ")
	}
	return f, isToken(f.Name) && isValidFieldValue(f.Value)
}

func trimWhitespace(value string) string {
	if n := len(value); n == 0 || (value[0] > ' ' && value[n-1] > ' ') {
		return value
	}
	return strings.Trim(value, " \t")
}

// tokenBytes marks the bytes that are valid in an HTTP token, such as a method or a header name.
var tokenBytes = func() (is [256]bool) {
	for _, c := range "!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ" {
		is[c] = true
	}
	return is
}()

// isToken reports whether s is a non-empty HTTP token. It checks four bytes at a time, because every header name is
// checked both when it is read and when it is written.
func isToken(s string) bool {
	rest := s
	for len(rest) >= 4 && tokenBytes[rest[0]] && tokenBytes[rest[1]] && tokenBytes[rest[2]] && tokenBytes[rest[3]] {
		rest = rest[4:]
	}
	for i := range len(rest) {
		if !tokenBytes[rest[i]] {
			return false
		}
	}
	return s != ""
}

// isValidFieldValue reports whether a value is free of control characters other than the tab.
func isValidFieldValue(s string) bool {
	// noControlBytes tests eight bytes at once, with two subtractions that set the high bit of a bad byte. The first
	// underflows for bytes below space. The second underflows for DEL, which the XOR has turned into zero. "&^ word" then
	// excludes non-ASCII bytes, which are allowed.
	noControlBytes := func(eight string) bool {
		const ones, highs = 0x0101010101010101, 0x8080808080808080
		word := binary.LittleEndian.Uint64([]byte(eight))
		return ((word-' '*ones)|((word^(0x7f*ones))-ones))&^word&highs == 0
	}

	// Fast path: test eight bytes at a time, starting with the last eight. A value with a tab takes the slow path below.
	if len(s) >= 8 && noControlBytes(s[len(s)-8:]) {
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

// declaresFramingTrailer reports whether the Trailer header announces a field that must precede the body (RFC 9110,
// section 6.5.1). net/http rejects such a message if it is chunked.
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
	b = strconv.AppendInt(b, length, 10)
	return append(b, "\r\n"...)
}

// Buffer sizes. Bodies are copied blockSize bytes at a time. Most headers and small bodies fit in smallBlockSize.
const (
	blockSize      = 64 << 10
	smallBlockSize = 4 << 10
)

var blockPool = sync.Pool{New: func() any { return new([blockSize]byte) }}
