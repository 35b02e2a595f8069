package http2

import (
	"bytes"
	"net/http"
	"net/textproto"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
	"golang.org/x/net/http2/hpack"

	"minato/internal/proxy/message"
)

// encoder HPACK-encodes the header blocks of one connection. Blocks must be sent in the order in which they were
// encoded, and each is valid only until the next is encoded.
type encoder struct {
	hpack      *hpack.Encoder // writes to block
	block      bytes.Buffer
	fieldCount int // fields written to the current block

	// previousFields holds copies of the fields of the previous header. Fields must be copied, because HPACK retains its
	// strings while a message's buffer is reused. Consecutive responses are similar, so most copies can be used again.
	previousFields []message.Field
	numberBuf      [20]byte
}

// The limits of encoder.previousFields.
const (
	maxPreviousFields    = 24
	maxPreviousFieldSize = 128
)

// encodeHeader encodes a response header. It adds Content-Length if the length is known, and Date if it is missing from
// a final response.
func (e *encoder) encodeHeader(status int, h message.Header, length int64) []byte {
	e.writeNumberField(":status", int64(status))
	hasDate := status < http.StatusOK // a 1xx response needs no Date
	for _, f := range h {
		hasDate = hasDate || f.Is("Date")
		if isValidResponseField(f) {
			e.writeField(f)
		}
	}

	if length >= 0 && message.HasBody(http.MethodGet, status) { // HEAD gets the same Content-Length as GET
		e.writeNumberField("content-length", length)
	}
	if !hasDate {
		e.writeField(message.Field{Name: "date", Value: time.Now().UTC().Format(http.TimeFormat)})
	}
	return e.finishBlock()
}

func (e *encoder) encodeTrailer(h message.Header) []byte {
	e.fieldCount = maxPreviousFields // pretend that e.previousFields is full, so that the trailer does not overwrite it
	for _, f := range h {
		if isValidResponseField(f) {
			e.writeField(f)
		}
	}
	return e.finishBlock()
}

// isValidResponseField reports whether f may be sent in an HTTP/2 response. Fields cannot be trusted, because a route's
// configuration can build them from client input.
func isValidResponseField(f message.Field) bool {
	return httpguts.ValidHeaderFieldName(f.Name) && httpguts.ValidHeaderFieldValue(f.Value) &&
		!message.IsFramingHeader(f.Name) && !connectionHeaders.Has(f.Name)
}

func (e *encoder) writeNumberField(name string, n int64) {
	digits := strconv.AppendInt(e.numberBuf[:0], n, 10)
	e.writeField(message.Field{Name: name, Value: message.UnsafeString(digits)})
}

// writeField adds a field to the current header block.
func (e *encoder) writeField(f message.Field) {
	// HPACK retains the strings, so they must be copied. Keep the copy of a small field for the next response.
	copied := new(message.Field)
	if e.fieldCount < maxPreviousFields && len(f.Name)+len(f.Value) <= maxPreviousFieldSize {
		if e.fieldCount == len(e.previousFields) {
			e.previousFields = append(e.previousFields, message.Field{})
		}
		copied = &e.previousFields[e.fieldCount]
		e.fieldCount++
	}

	// Allocate new strings only if the previous response had a different name or value at this position.
	if !copied.Is(f.Name) {
		copied.Name = strings.Clone(strings.ToLower(f.Name))
	}
	if value := textproto.TrimString(f.Value); copied.Value != value {
		copied.Value = strings.Clone(value)
	}
	_ = e.hpack.WriteField(hpack.HeaderField{Name: copied.Name, Value: copied.Value}) // a bytes.Buffer never fails
}

// finishBlock returns the encoded block and prepares for the next one.
func (e *encoder) finishBlock() []byte {
	block := e.block.Bytes()
	e.block.Reset()
	if e.block.Cap() > headerTableSize {
		e.block = bytes.Buffer{}
	}
	e.fieldCount = 0
	return block
}
